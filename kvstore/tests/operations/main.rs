//! What operators use: the command line, backup and import, TLS, monitoring, and the manual.

mod admin;
mod alarms;
mod archiving;
mod backup;
mod bench;
#[cfg(feature = "tls")]
mod certificates;
mod client_limit;
mod command_line;
mod demo;
mod embedding;
mod import;
mod login;
#[cfg(all(target_os = "linux", feature = "tls"))]
mod manual;
mod monitoring;
mod ports;
#[rustfmt::skip]
mod resources;
mod scripting;
mod startup;
mod strangers;
#[cfg(feature = "tls")]
mod tls;
