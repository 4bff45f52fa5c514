//! The Redis serialization protocol: RESP2 and RESP3.
//!
//! ```
//! use kvstore_resp::{Parser, write};
//!
//! let mut request = b"*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n".to_vec();
//! let mut parser = Parser::default();
//! parser.parse(&mut request)?;
//!
//! let mut reply = bytes::BytesMut::new();
//! write::bulk(&mut reply, parser.command(0, &request).get(1));
//! assert_eq!(reply, "$5\r\nhello\r\n");
//! # Ok::<(), kvstore_resp::ProtocolError>(())
//! ```
//!
//! This crate is a part of `kvstore`, and exports what that needs. Only the items in this page's example, and the types
//! that `kvstore`'s own API uses, are stable. Any release may change the others.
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
