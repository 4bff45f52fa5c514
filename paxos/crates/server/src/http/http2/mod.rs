//! Serves an HTTP/2 connection.
//!
//! It uses h2 without hyper, which hides the bytes that a handler has not read, and cannot abandon a response
//! that its client does not read. Memory is bounded by the port's budget, so the windows can be large.

mod connection;
mod inbox;
mod socket;
mod stream;

pub(super) use self::connection::{ALPN, serve};
