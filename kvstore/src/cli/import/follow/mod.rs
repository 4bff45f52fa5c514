//! `kvstore import --follow`: replicates a running server into the cluster until the operator cuts over.
//!
//! Each shard of the source has three threads. The [`link`] acts as a replica and copies all that it receives
//! to a [`spool`] on disk, so that a slow target never fills the source's output buffer. The [`decoder`]
//! turns the snapshot and the commands after it into batches. The [`monitor`] polls the source's offset.
//!
//! One [`applier`] sends the batches of all shards to the target with `KV.IMPORT`, which executes each
//! command once and suspends expiry. All parts report [`event`]s, from which [`progress`] derives the lag and
//! decides when the cutover is complete.

mod applier;
mod decoder;
mod event;
mod link;
mod monitor;
mod progress;
mod run;
mod spool;

pub(super) use self::run::run;
