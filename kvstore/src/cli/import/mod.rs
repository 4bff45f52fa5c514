//! `kvstore import`: copies keys from a running Redis, a Redis Cluster or a file.
//!
//! A blocking thread reads the source and hands every key to a [`sink::Sink`], which batches them for the
//! [`target::Target`]. Whatever the source holds that does not reach the target is recorded in the
//! [`report::Report`], and makes the exit code non-zero. With `--follow`, [`follow`] takes over.

mod aof;
mod cluster;
mod command;
mod command_reader;
mod connection;
mod file;
mod follow;
mod manifest;
mod report;
mod rewrite;
mod scan;
mod scratch;
mod server;
mod sink;
mod target;
mod url;

pub(super) use self::command::{ImportOptions, run};
