//! The public paths of earlier releases, one file per top-level module. They are mounted at their old
//! locations and hidden from the documentation. No other code uses them.

#![allow(deprecated, missing_docs, reason = "the replacements are documented")]

pub(crate) mod backup;
#[deprecated = "use the `kvstore bench` command"]
pub mod bench;
pub(crate) mod cli;
#[deprecated = "use `kvstore::net`"]
pub mod client;
#[deprecated = "use `kvstore::engine`"]
pub mod command;
#[deprecated = "use `kvstore::engine`"]
pub mod commands;
pub mod http;
#[deprecated = "use `kvstore::engine`"]
pub mod machine;
pub(crate) mod server;
#[deprecated = "use `kvstore::engine`"]
pub mod shards;
#[deprecated = "use `kvstore::net`"]
pub mod tls;

#[cfg(test)]
mod tests;
