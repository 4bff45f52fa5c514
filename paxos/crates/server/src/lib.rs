//! Runs a [service](paxos::service) on the storage backends and transports of this project.
//!
//! | feature | enables |
//! |---|---|
//! | `testing` | [`testing::Cluster`], three nodes in one process |
//! | `sql` | services whose state is a SQLite database |

#![forbid(unsafe_code)]

#[cfg(feature = "testing")]
pub mod testing;

/// Runs the examples in the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../../README.md")]
pub struct Readme;

/// Runs the examples in the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../book/library/service.md")]
pub struct Manual;
