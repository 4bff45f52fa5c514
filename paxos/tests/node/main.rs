//! Tests of the tokio driver with real replicas, on disks and a network with fault injection.
//!
//! Unless they need several threads, tests run on a paused clock: timeouts take no real time, and results do
//! not depend on the speed of the machine.

mod announcements;
mod bounded_reads;
mod broadcasts;
mod cluster;
mod defective_storage;
mod digests;
mod discovery;
mod disk_full;
mod doubles;
mod failures;
mod groups;
mod identity;
mod leadership;
mod list;
mod long_work;
mod machines;
mod maintenance;
mod membership;
mod overload;
mod persistent;
mod poison;
mod proposals;
mod queries;
mod relays;
mod router;
mod running;
#[cfg(unix)]
mod session_client;
mod snapshot_stores;
mod snapshots;
mod storm;
mod tombstones;
mod versions;
mod witnesses;
