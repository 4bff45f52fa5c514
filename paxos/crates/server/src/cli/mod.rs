//! The command line of a server program.
//!
//! [`Server::main`](crate::Server::main) is all that a service needs. A program with its own protocol, login or
//! settings implements [`CommandLine`] and calls [`main`]: it keeps the standard subcommands, configuration files,
//! logging, signals and systemd.
//!
//! In any flag, `{program}` in the help and in the default stands for the program's name, and `PROGRAM_` in the name
//! of its environment variable for the program's prefix.

mod archive;
mod backup;
mod bootstrap;
#[cfg(feature = "tls")]
mod certs;
mod command_line;
mod config_file;
mod credentials;
mod demo;
mod divergence;
mod embedded;
mod help;
mod leader;
mod main;
mod member;
pub(crate) mod node_options;
pub(crate) mod options;
pub(crate) mod parsing;
mod placement;
mod restart;
mod serve;
mod service;
mod settings;
mod skip;
mod status;
mod step_time;
mod subcommands;
mod systemd;
mod trust;

pub use self::{
    command_line::CommandLine,
    credentials::{read_monitor_password, read_password},
    demo::{Demo, DemoOptions},
    main::{command, main},
    settings::Settings,
};
