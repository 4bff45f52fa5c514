//! Transports for the `paxos` crate, each behind a cargo feature.
//!
//! | feature | type | for |
//! |---|---|---|
//! | `in-process` (default) | [`in_process::Network`] | tests and embedding: all nodes in one process, with partitions, loss and delay on request |
//! | `tcp` | [`tcp::Tcp`] | nodes on different machines |
//! | `tcp` | [`client::Client`] | processes outside the cluster |
//! | `tls` | [`tcp::Security`] | TCP with mutual TLS |
//!
//! Outside the cluster, call `client::connect`, which returns the same `paxos::service::Handle` that a node has.
//! `Client` and `TypedClient` are for state machines that are not services.
//!
//! Both transports pass `paxos::testing::transport`, the conformance suite of the `Transport` trait.

#![forbid(unsafe_code)]

#[cfg(feature = "tcp")]
pub mod client;
#[cfg(feature = "in-process")]
pub mod in_process;
#[cfg(feature = "tcp")]
mod lock;
#[cfg(feature = "tcp")]
mod socket;
#[cfg(feature = "tcp")]
pub mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(all(feature = "tcp", not(feature = "tls")))]
#[path = "no_tls.rs"]
mod tls;

#[cfg(feature = "in-process")]
pub use self::in_process::{InProcess, Network};
#[cfg(feature = "tcp")]
pub use self::tcp::{Tcp, TcpConfig};
