//! The `kvstore` program: flags, subcommands and their output.

mod archive;
mod bench;
mod credentials;
mod demo;
mod export;
mod import;
mod keys;
mod lines;
mod program;
mod redis_conf;
mod request;
mod serve;
mod unlock;
mod values;

pub use paxos_server::{Exit, Failure};

pub use self::program::{main, main_with};
