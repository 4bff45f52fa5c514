//! The `kvstore` program: flags, subcommands and their output.

mod admin;
mod backup;
pub(crate) mod bench;
#[cfg(feature = "tls")]
mod certs;
mod config;
pub(crate) mod credentials;
mod demo;
mod export;
mod failure;
mod import;
mod keys;
mod member;
mod new_file;
pub(crate) mod options;
mod program;
mod redis_conf;
mod request;
mod restart;
mod runtime;
mod serve;
mod skip;
mod status;
mod systemd;
mod terminal;
mod values;

pub use self::{
    failure::{Exit, Failure},
    program::main,
};
#[doc(hidden)]
pub use crate::compat::cli::*;
