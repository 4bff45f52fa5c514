//! The commands that this node answers itself, one module per family.
//!
//! All other commands are executed by the group that owns their keys. A handler here takes precedence over an
//! engine command of the same name: it covers all groups, while the engine's version serves transactions and
//! scripts.

#![allow(clippy::unnecessary_wraps, reason = "all handlers have the same type")]

mod acl;
mod admin;
pub(super) mod blocking;
mod changes;
mod client;
mod client_admin;
mod client_filter;
mod cluster;
mod command;
mod config;
mod connection;
mod consistency;
mod databases;
mod diagnostics;
mod functions;
mod import;
mod info;
mod keyspace;
pub(super) mod peer;
mod pubsub;
mod reply;
pub(super) mod scripting;
mod sentinel;
mod server;
mod slots;
mod table;
mod tracking;
pub(super) mod transaction;

pub(crate) use self::table::TABLE;
#[cfg(test)]
pub(crate) use self::table::catalog;
