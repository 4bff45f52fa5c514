//! The Redis serialization protocol: RESP2 and RESP3.
//!
//! [`parse`] parses client requests. [`mod@write`] encodes replies, always as RESP3, and translates them for
//! RESP2 connections. [`value`] parses replies for the `kvstore` client.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]

mod args;
mod inline;
pub mod number;
pub mod parse;
pub mod value;
pub mod write;

pub use args::{Args, MAX_EXCERPT_BYTES, excerpt, is};
pub use parse::{Limits, Parser, ProtocolError};
pub use value::Value;
