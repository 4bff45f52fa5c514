//! The tokio driver with real replicas, on disks and a network that do what the test tells them to.
//!
//! All tests but those that need several threads run with a paused clock: timeouts take no time, and nothing depends on
//! the speed of the machine.

#[cfg(feature = "testing")]
mod announcements;
mod cluster;
mod discovery;
mod disk_full;
mod doubles;
mod failures;
mod groups;
mod leadership;
mod letters;
mod list;
mod machines;
mod membership;
mod overload;
mod persistent;
mod proposals;
mod queries;
mod router;
mod running;
#[cfg(unix)]
mod service_example;
#[cfg(feature = "testing")]
mod session_client;
#[cfg(feature = "testing")]
mod snapshot_stores;
mod snapshots;
mod storm;
