//! The `kvstore` program: flags, subcommands and their output.

mod archive;
mod backup;
pub(crate) mod bench;
mod config;
pub(crate) mod credentials;
mod demo;
mod export;
mod import;
mod keys;
mod program;
mod redis_conf;
mod request;
mod serve;
mod sharded_backup;
mod values;

use paxos_server::common::{
    cli::{new_file, options, runtime, terminal},
    failure,
};
pub use paxos_server::{Exit, Failure};

pub use self::program::{main, main_with};
#[doc(hidden)]
pub use crate::compat::cli::*;
