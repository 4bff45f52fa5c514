//! What the parts of a running import report.

use std::time::Instant;

use anyhow::{Result, anyhow};
use tokio::sync::mpsc;

use crate::cli::import::{report::Report, url::Url};

/// An event of one shard.
#[derive(Debug)]
pub(super) enum Event {
    /// The link is up, and carries the replication stream with this ID.
    Connected(String),
    Disconnected(anyhow::Error),
    /// The whole snapshot has been decoded.
    Decoded(Report),
    /// The target has applied a batch.
    Applied(Applied),
    Sampled(Sample, Topology),
    /// The stream carries a message that Sentinels exchange through the servers that they monitor.
    SentinelMessage,
    /// The target may differ from the source for this reason, so the cutover must compare them.
    Uncertain(&'static str),
    Warning(String),
    /// The import cannot continue.
    Failed(anyhow::Error),
}

/// What a batch adds to the progress of its shard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Applied {
    /// The number of keys from the snapshot.
    pub(super) keys: u64,
    /// The number of commands from the replication stream.
    pub(super) changes: u64,
    /// How many of `changes` are not of a kind that expiry on the source causes.
    pub(super) updates: u64,
    /// The replication offset up to which the stream is now applied; `None` for a batch from the snapshot.
    pub(super) offset: Option<u64>,
}

/// The state of a source's primary, from one reply to `INFO`.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// When the request was sent.
    pub(super) at: Instant,
    pub(super) replication_id: String,
    pub(super) offset: u64,
    /// The number of changes since the last save, and the time of that save. The pair changes whenever a
    /// client writes. Unlike `offset`, it does not change with heartbeats, Pub/Sub messages or expiry.
    pub(super) writes: (u64, u64),
}

/// The servers around a source's primary.
#[derive(Clone, Debug)]
pub(super) struct Topology {
    /// The primary and its connected replicas.
    pub(super) members: Vec<Url>,
    /// Whether a Sentinel monitors the primary; `None` if the user may not find out.
    pub(super) has_sentinel: Option<bool>,
    /// Whether `min-replicas-to-write` is set on the source.
    pub(super) counts_replicas: bool,
    /// The primary's replication ID, and the one that it had before its promotion.
    pub(super) history: [String; 2],
}

/// Sends the events of one shard from a thread.
#[derive(Clone, Debug)]
pub(super) struct Events {
    pub(super) shard: usize,
    pub(super) sender: mpsc::Sender<(usize, Event)>,
}

impl Events {
    /// Fails once the import has ended, which ends the calling thread.
    pub(super) fn send(&self, event: Event) -> Result<()> {
        self.sender.blocking_send((self.shard, event)).map_err(|_| anyhow!("the import has ended"))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Ends the import if a thread has failed.
    pub(super) fn finish(&self, outcome: Result<()>) {
        if let Err(error) = outcome {
            let _ = self.send(Event::Failed(error));
        }
    }
}
