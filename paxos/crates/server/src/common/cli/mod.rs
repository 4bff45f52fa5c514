//! Flags, subcommands and their output.
//!
//! The flags here call the program `{program}`, and its variables `PROGRAM_*`; see [`command_line::adapt`].

pub mod archive;
pub mod backup;
mod bootstrap;
#[cfg(feature = "tls")]
pub mod certs;
pub mod command_line;
pub mod config;
pub mod credentials;
pub mod demo;
pub mod input;
mod leader;
mod member;
pub mod new_file;
pub mod node_options;
pub mod options;
pub mod placement;
mod restart;
pub mod runtime;
pub mod serve;
mod skip;
mod status;
mod subcommands;
mod systemd;
pub mod terminal;

pub use self::subcommands::{AboutCommand, AdminCommand};
