//! A cluster of three nodes for a service's tests.
//!
//! ```
//! use paxos_server::testing::Cluster;
//! # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(i64);
//! # impl paxos::typed::TypedStateMachine for Counter {
//! #     type Command = i64; type Reply = i64; type Query = (); type Answer = i64;
//! #     fn apply(&mut self, add: i64) -> i64 { self.0 = self.0.saturating_add(add); self.0 }
//! #     fn query(&self, (): ()) -> i64 { self.0 }
//! # }
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), paxos::service::Error> {
//!
//! let mut cluster = Cluster::start(Counter::default()).await;
//! let counter = cluster.handle();
//! assert_eq!(counter.call(&5).await?, 5);
//!
//! let leader = cluster.leader().await;
//! cluster.kill(leader).await;
//! assert_eq!(counter.call(&2).await?, 7);
//! cluster.restart(leader).await;
//! assert_eq!(cluster.replica(leader).handle().query(&()).await?, 7);
//! # Ok(())
//! # }
//! ```
//!
//! The nodes run the production code with the default timeouts, on disks and a network in memory. They take snapshots every few commands, so a
//! node that has missed 100 catches up from one. For a service in memory, use `#[tokio::test(start_paused = true)]`:
//! elections and timers then take no real time, because [`service::now`](paxos::service::now) follows tokio's clock.
//! [`Cluster::start_on`] runs the
//! nodes on plug-ins instead.
//!
//! Dropping the cluster panics if its replicas have differed, or if a replay of its log through snapshots gives another state or
//! reply (`paxos/book/operations/divergence.md#in-tests`).

mod cluster;
mod final_check;
mod hardware;
mod nodes;
mod ports;
#[cfg(feature = "sql")]
mod sql_workload;
mod upgrade;
mod workload;

#[cfg(feature = "sql")]
pub use self::sql_workload::SqlWorkload;
pub use self::{
    cluster::Cluster,
    upgrade::{Release, check_upgrade},
    workload::DiskWorkload,
};
