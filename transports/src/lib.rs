//! Transports for the `paxos` crate, each behind a cargo feature.
//!
//! `paxos-server` connects its nodes by itself. A process outside the cluster calls `client::connect` (feature `tcp`),
//! which returns the same `paxos::service::Handle` that a node has:
//!
//! ```
//! # #[cfg(feature = "tcp")] mod example {
//! use paxos::{ClusterId, GroupId, typed::Service};
//! use paxos_transports::client::{self, ClientConfig};
//!
//! /// `S` is the state machine of the program `counter`.
//! async fn call<S: Service>(command: &S::Command) -> Result<S::Reply, Box<dyn std::error::Error>> {
//!     let peers = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"];
//!     let config = ClientConfig::new(ClusterId::from_name("counter"), GroupId(1), peers);
//!     let counter = client::connect::<S>(config).await?; // keep it for further calls
//!     Ok(counter.call(command).await?)
//! }
//! # }
//! ```
//!
//! | feature | type | for |
//! |---|---|---|
//! | `in-process` (default) | [`in_process::Network`] | tests and embedding: all nodes in one process, with partitions, and [loss and delay](in_process::Faults) on request |
//! | `tcp` | [`tcp::Tcp`] | nodes on different machines |
//! | `tcp` | [`client::Client`] | processes outside the cluster |
//! | `tcp`, `tls` | [`tcp::Security`] | TCP with a password; with mutual TLS |
//! | `tls` | [`tls::Credentials`] | the certificates for that, which can be reloaded while in use |
//!
//! `Client` is for state machines that are not services, which a node offers with [`client::Server::serve`] or
//! [`serve_untyped`](client::Server::serve_untyped).
//!
//! Both transports pass `paxos::testing::transport`, the conformance suite of the `Transport` trait.

#![forbid(unsafe_code)]

#[cfg(feature = "tcp")]
pub mod client;
#[cfg(feature = "in-process")]
pub mod in_process;
#[cfg(feature = "tcp")]
#[doc(hidden)]
pub mod internal;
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
