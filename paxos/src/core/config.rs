//! Limits and timeouts of a replica.

use core::time::Duration;

use super::lease::Lease;

/// Limits and timeouts of one replica: the field `replica` of a node's `Config`. Every limit applies per group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// The interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// A follower starts a pre-vote after hearing nothing from its leader for a random time between one and
    /// two election timeouts. A leader that has not heard from a quorum for one election timeout steps down
    /// at its next heartbeat.
    pub election_timeout: Duration,
    /// The number of consecutive idle heartbeats after which a group quiesces: it sends nothing until there
    /// is work. Requires a driver that monitors peer nodes ([`Input::PeerAlive`](super::Input::PeerAlive)). 0
    /// disables quiescence.
    pub rest_after_heartbeats: u32,
    /// Maximum number of slots in flight above the commit index. The slots that a new leader inherits may
    /// exceed it.
    pub max_window_entries: usize,
    /// Maximum bytes of entries in flight above the commit index. This node also stops accepting entries
    /// while this many bytes are waiting to be written to its disk.
    pub max_window_bytes: usize,
    /// Maximum number of commands in one entry. A pack of a service's calls counts as one, and holds at most as many.
    pub max_batch_commands: usize,
    /// Maximum bytes of commands in one entry. A larger command gets an entry of its own.
    pub max_batch_bytes: usize,
    /// Maximum size of a command, in bytes.
    pub max_command_bytes: usize,
    /// Maximum number of local commands that are queued or in flight.
    pub max_pending_commands: usize,
    /// Maximum bytes of local commands that are queued or in flight.
    pub max_pending_bytes: usize,
    /// Maximum number of pending local reads.
    pub max_pending_reads: usize,
    /// Maximum bytes of entries in one message. A larger entry gets a message of its own.
    pub max_message_bytes: usize,
    /// Maximum bytes of unacknowledged entries sent to one peer. A transfer to a peer that is catching up has at
    /// most half as many in flight.
    pub max_peer_inflight_bytes: usize,
    /// Maximum bytes of chosen entries cached in memory for peers that lag slightly.
    pub max_cache_bytes: usize,
    /// How long the leader waits to piggyback a new commit index on another message before sending it
    /// separately. Nodes whose clients are waiting for it are notified immediately, and every heartbeat
    /// carries it.
    pub max_watermark_delay: Duration,
    /// How long the leader may delay entries for peers outside the quorum. They are sent with the next
    /// heartbeat at the latest. Entries go immediately to a quorum of fast voters and to nodes whose clients
    /// are waiting for them. The other peers receive them in batches, which saves CPU time and syncs. Zero
    /// sends every entry to all peers immediately.
    pub max_copy_delay: Duration,
    /// How long the leader waits for the selected quorum to choose an entry before it sends to all peers.
    /// This is the one-time latency added when a selected voter turns out to be slow. Zero sends every entry
    /// to all peers immediately.
    pub max_vote_delay: Duration,
    /// Whether the driver stores snapshots. If false, the replica takes no snapshots, never trims its log,
    /// and cannot catch up from peers that have trimmed the entries it needs. A node sets this when it is
    /// given a snapshot store.
    pub snapshots: bool,
    /// The number of applied entries that triggers a snapshot; 0 disables this trigger. After a large
    /// snapshot, both triggers are delayed ([`Input::SnapshotGap`](super::Input::SnapshotGap)).
    pub snapshot_entries: u64,
    /// The bytes of applied entries that trigger a snapshot; 0 disables this trigger.
    pub snapshot_bytes: u64,
    /// Maximum number of entries retained below the newest snapshot, so that peers can catch up from a short
    /// outage without a snapshot.
    pub keep_entries: u64,
    /// Maximum bytes of entries retained below the newest snapshot, accurate to about 3%.
    pub keep_bytes: u64,
    /// Maximum number of additional entries retained for live peers that still need them. A peer that lags
    /// further gets a snapshot. A new snapshot is also postponed by up to this many entries while a peer
    /// fetches the current one.
    pub max_laggard_entries: u64,
    /// Maximum bytes of a snapshot in one message.
    pub snapshot_chunk_bytes: usize,
    /// Whether to spread leadership of the groups over the voters that are equally suited to lead; see
    /// `paxos/book/internals/protocol.md#leader-placement`. Off by default.
    pub balance_leaders: bool,
    /// Enables leader leases, which allow reads without a heartbeat round ([`Input::ReadByLease`]). Off by
    /// default. Leases rely on the clock assumptions described at [`Lease`], and a disconnected leader cannot
    /// be replaced until its lease expires.
    ///
    /// [`Input::ReadByLease`]: super::Input::ReadByLease
    pub lease: Option<Lease>,
    /// Whether a follower forwards commands and reads to the leader, instead of rejecting them with a leader
    /// hint. A deposed leader always forwards the commands that it has already admitted.
    pub forward: bool,
    /// Whether the leader records each member's storage id in the membership, so that a lost disk is
    /// detected. A node that returns with a different disk cannot vote until it is readmitted.
    pub pin_storages: bool,
    /// Whether the leader readmits a member with a new disk once it has caught up.
    pub readmit: bool,
    /// Whether the leader promotes learners to voters once they have caught up.
    pub promote_learners: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(500),
            rest_after_heartbeats: 5,
            max_window_entries: 1_024,
            max_window_bytes: 32 << 20,
            max_batch_commands: 1_024,
            max_batch_bytes: 1 << 20,
            max_command_bytes: 16 << 20,
            max_pending_commands: 16_384,
            max_pending_bytes: 64 << 20,
            max_pending_reads: 65_536,
            max_message_bytes: 1 << 20,
            max_peer_inflight_bytes: 16 << 20,
            max_cache_bytes: 16 << 20,
            max_watermark_delay: Duration::from_millis(200),
            max_copy_delay: Duration::from_millis(200),
            max_vote_delay: Duration::from_millis(5),
            snapshots: false,
            snapshot_entries: 100_000,
            snapshot_bytes: 256 << 20,
            keep_entries: 10_000,
            keep_bytes: 64 << 20,
            max_laggard_entries: 100_000,
            snapshot_chunk_bytes: 1 << 20,
            balance_leaders: false,
            lease: None,
            forward: true,
            pin_storages: true,
            readmit: true,
            promote_learners: false,
        }
    }
}

/// An invalid configuration value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} must be {expected}")]
pub struct ConfigError {
    /// The name of the invalid [`Config`] field.
    pub field: &'static str,
    /// The requirement that the value violates.
    pub expected: &'static str,
}

impl Config {
    /// The maximum bytes of commands, entries or snapshot data in one message.
    pub fn max_frame_bytes(&self) -> usize {
        // A message always admits one entry, and a batch one command, regardless of size.
        self.max_message_bytes
            .max(self.max_batch_bytes)
            .max(self.max_command_bytes)
            .max(self.snapshot_chunk_bytes)
    }

    /// Validates the configuration.
    pub fn check(&self) -> Result<(), ConfigError> {
        let bounds = [
            ("max_window_entries", self.max_window_entries),
            ("max_window_bytes", self.max_window_bytes),
            ("max_batch_commands", self.max_batch_commands),
            ("max_batch_bytes", self.max_batch_bytes),
            ("max_command_bytes", self.max_command_bytes),
            ("max_pending_commands", self.max_pending_commands),
            ("max_pending_bytes", self.max_pending_bytes),
            ("max_pending_reads", self.max_pending_reads),
            ("max_message_bytes", self.max_message_bytes),
            ("max_peer_inflight_bytes", self.max_peer_inflight_bytes),
            ("snapshot_chunk_bytes", self.snapshot_chunk_bytes),
        ];
        if let Some((field, _)) = bounds.into_iter().find(|(_, bound)| *bound == 0) {
            return Err(ConfigError { field, expected: "at least 1" });
        }
        let require =
            |holds: bool, field, expected| if holds { Ok(()) } else { Err(ConfigError { field, expected }) };
        let two_beats = self.heartbeat_interval * 2;
        let timeout = self.election_timeout;
        require(!two_beats.is_zero(), "heartbeat_interval", "greater than zero")?;
        require(timeout >= two_beats, "election_timeout", "at least twice heartbeat_interval")?;
        let Some(lease) = self.lease else { return Ok(()) };
        let range = "at least twice heartbeat_interval and at most election_timeout";
        require((two_beats..=timeout).contains(&lease.duration), "lease.duration", range)?;
        require(lease.max_drift_permille < 1_000, "lease.max_drift_permille", "less than 1000")
    }
}
