//! The parts from which both [`Server`](crate::Server) and `kvstore` are assembled.
//!
//! This module is not part of the API: it may change in any release, and `kvstore` depends on one exact version
//! of this crate. Types that either crate re-exports are stable.

pub mod admin;
pub mod archive;
pub mod cli;
pub mod failure;
pub mod http;
pub mod net;
pub mod node;
pub mod output;
pub mod platform;
pub mod process;
mod program;
pub mod restore;
pub mod witness;

pub use self::program::Program;
