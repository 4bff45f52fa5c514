//! The commands, with one module for each command group in Redis' documentation.
//!
//! A handler parses its operands, uses a data type through the context, and writes its reply. Families share
//! code through `common` and `types`, and never import each other. A new operation takes the next free opcode
//! from 700 on, which makes it require cluster version 5.

#![allow(clippy::unnecessary_wraps, reason = "all handlers have the same type")]

pub(crate) mod bitmap;
pub(crate) mod clock;
pub(crate) mod common;
pub(crate) mod eviction;
pub(crate) mod function;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod internal;
pub(crate) mod list;
pub(crate) mod prelude;
pub(crate) mod pubsub;
pub(crate) mod server;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
