//! `kvstore import`: copies keys from a running Redis, a Redis Cluster or a file.
//!
//! A blocking thread reads the [`input`] and hands every key to a [`sink::Sink`]. The [`writer`] turns the
//! keys into commands for the [`target::Target`], or for the [`rehearsal`] of `--dry-run`; with `--verify`,
//! [`verify`] compares them instead. Whatever the source holds that does not reach the target is recorded in
//! the [`report::Report`], and makes the exit code non-zero. With `--follow`, [`follow`] takes over.

mod aof;
mod cluster;
mod command;
mod command_reader;
mod connection;
mod file;
mod follow;
mod info;
mod input;
mod inspect;
mod manifest;
mod rehearsal;
mod report;
mod rewrite;
mod scan;
mod scratch;
mod server;
mod sink;
mod staging;
mod target;
mod url;
mod verify;
mod writer;

pub(super) use self::command::{ImportOptions, run};
