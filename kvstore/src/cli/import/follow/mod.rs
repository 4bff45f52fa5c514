//! `kvstore import --follow`: replicates a running server into the cluster until the operator cuts over.
//!
//! Each shard of the source has three threads. The [`link`] acts as a replica and copies all that it receives
//! to a [`spool`] on disk, so that a slow target never fills the source's output buffer. The [`decoder`]
//! turns the snapshot and the commands after it into batches. The [`monitor`] polls the source's offset.
//!
//! One [`applier`] sends the batches of all shards to the target with `KV.IMPORT`, which executes each
//! command once, and suspends expiry, eviction and other writes. If the target is a full [`cache`], the
//! importer evicts keys itself.
//!
//! All parts report [`event`]s to the [`supervisor`]. From them, [`progress`] derives the lag and decides
//! when the target has all writes. The cutover then compares the target with the [`source`], and rules out a
//! [`failover`].

mod applier;
mod cache;
mod commands;
mod decoder;
mod event;
mod failover;
mod link;
mod monitor;
mod progress;
mod run;
mod source;
mod spool;
mod supervisor;

pub(super) use self::run::{Options, rehearse, run};
