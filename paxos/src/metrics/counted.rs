//! The metrics of groups and nodes.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use super::{Counter, Gauge, Histogram};
use crate::{
    core::{Handover, PeerStatus},
    error::{ProposeError, ReadError},
    types::NodeId,
};

/// The metrics of one group on one node.
#[derive(Debug)]
pub struct GroupMetrics {
    /// 1 if a leader is known, else 0.
    pub has_leader: Gauge,
    /// 1 if this node leads, else 0.
    pub is_leader: Gauge,
    /// The number of leader changes observed.
    pub leader_changes: Counter,
    /// 1 while the group is quiesced, else 0.
    pub resting: Gauge,
    /// The round of the highest ballot promised.
    pub ballot_round: Gauge,
    /// Local commands that are queued or in flight.
    pub proposals_pending: Gauge,
    /// Local commands that were chosen, applied and answered.
    pub proposals_committed: Counter,
    /// Commands applied by the state machine, from any node.
    pub proposals_applied: Counter,
    /// Local commands whose outcome is unknown.
    pub proposals_failed: Counter,
    /// Rejected local commands and reads, by reason.
    pub rejected: RejectedCounters,
    /// The current limit on pending local commands, derived from recent throughput.
    pub proposals_limit: Gauge,
    /// The time that a command or read waits before the group starts to process it.
    pub queue_delay: Histogram,
    /// Bytes of local commands that are queued or in flight.
    pub inflight_bytes: Gauge,
    /// The commit index.
    pub commit_index: Gauge,
    /// The last slot that the state machine has applied.
    pub applied_index: Gauge,
    /// The first slot that the log still holds.
    pub log_first_index: Gauge,
    /// The last slot that holds an entry.
    pub log_last_index: Gauge,
    /// The latency of a proposal, from call to reply.
    pub commit_duration: Histogram,
    /// The duration of one call to the state machine's `apply`.
    pub apply_duration: Histogram,
    /// The latency of a linearizable read, from call to answer.
    pub read_index_duration: Histogram,
    /// Reads served under a lease.
    pub lease_reads: Counter,
    /// Lease reads that fell back to a read index.
    pub lease_fallbacks: Counter,
    /// Bounded-staleness reads that needed no round trip.
    pub bounded_reads: Counter,
    /// Bounded-staleness reads that fell back to a read index.
    pub bounded_fallbacks: Counter,
    /// The number of commands per applied entry, excluding empty entries.
    pub batch_entries: Histogram,
    /// The slot of the newest durable snapshot.
    pub snapshot_index: Gauge,
    /// The time from freezing the state machine until the snapshot is durable.
    pub snapshot_save_duration: Histogram,
    /// The time to restore the state machine from a peer's snapshot.
    pub snapshot_install_duration: Histogram,
    /// Bytes of snapshots sent to peers.
    pub snapshot_sent_bytes: Counter,
    /// Bytes of snapshots received from peers.
    pub snapshot_received_bytes: Counter,
    /// Snapshots that could not be saved, read, or stored, or were found damaged.
    pub snapshot_failures: Counter,
    /// Incoming messages dropped because the group was overloaded.
    pub dropped_messages: Counter,
    /// Messages that the transport refused to send.
    pub refused_sends: Counter,
    /// Storage reads that found damaged records.
    pub damaged_reads: Counter,
    /// Slots of the log that are damaged on this node's disk and not repaired yet.
    pub damaged_slots: Gauge,
    /// Damaged slots that were repaired from peers, from memory, or by a snapshot.
    pub repaired_slots: Counter,
    /// 1 while the [disk is stalled](crate::Group::is_disk_stalled), else 0.
    pub disk_stalled: Gauge,
    /// On a witness, the voters with data that may need entries that it has trimmed.
    pub uncovered_voters: Gauge,
    /// The [alarms](crate::alarm) that were raised for faults, as opposed to routine or external causes.
    pub alarms: Counter,
    /// 1 if the group has halted, else 0.
    pub halted: Gauge,
    /// 1 if this node's replica is quarantined ([`Quarantine`](crate::Quarantine)), else 0.
    pub quarantined: Gauge,
    /// State digests computed for comparison with the peers.
    pub digests: Counter,
    /// The number of peers whose state digest differed from this replica's at the last comparison.
    pub digest_mismatches: Gauge,
    /// 1 while the state is wrong, and awaits a repair.
    pub state_withheld: Gauge,
    /// How often a peer's state has replaced a wrong one.
    pub state_repairs: Counter,
    pub(crate) keys: KeyMetrics,
    peers: Mutex<BTreeMap<NodeId, PeerStatus>>,
    pub(crate) last_handover: Mutex<Option<Handover>>,
}

impl Default for GroupMetrics {
    fn default() -> Self {
        Self {
            has_leader: Gauge::default(),
            is_leader: Gauge::default(),
            leader_changes: Counter::default(),
            resting: Gauge::default(),
            ballot_round: Gauge::default(),
            proposals_pending: Gauge::default(),
            proposals_committed: Counter::default(),
            proposals_applied: Counter::default(),
            proposals_failed: Counter::default(),
            rejected: RejectedCounters::default(),
            proposals_limit: Gauge::default(),
            inflight_bytes: Gauge::default(),
            queue_delay: Histogram::of_durations(),
            commit_index: Gauge::default(),
            applied_index: Gauge::default(),
            log_first_index: Gauge::default(),
            log_last_index: Gauge::default(),
            commit_duration: Histogram::of_durations(),
            apply_duration: Histogram::of_durations(),
            read_index_duration: Histogram::of_durations(),
            lease_reads: Counter::default(),
            lease_fallbacks: Counter::default(),
            bounded_reads: Counter::default(),
            bounded_fallbacks: Counter::default(),
            batch_entries: Histogram::of_counts(),
            snapshot_index: Gauge::default(),
            snapshot_save_duration: Histogram::of_durations(),
            snapshot_install_duration: Histogram::of_durations(),
            snapshot_sent_bytes: Counter::default(),
            snapshot_received_bytes: Counter::default(),
            snapshot_failures: Counter::default(),
            dropped_messages: Counter::default(),
            refused_sends: Counter::default(),
            damaged_reads: Counter::default(),
            damaged_slots: Gauge::default(),
            repaired_slots: Counter::default(),
            disk_stalled: Gauge::default(),
            uncovered_voters: Gauge::default(),
            alarms: Counter::default(),
            halted: Gauge::default(),
            quarantined: Gauge::default(),
            digests: Counter::default(),
            digest_mismatches: Gauge::default(),
            state_withheld: Gauge::default(),
            state_repairs: Counter::default(),
            keys: KeyMetrics::default(),
            peers: Mutex::default(),
            last_handover: Mutex::default(),
        }
    }
}

impl GroupMetrics {
    /// The leader's recent view of its peers. Empty on other nodes.
    pub fn peers(&self) -> BTreeMap<NodeId, PeerStatus> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_peers(&self, peers: BTreeMap<NodeId, PeerStatus>) {
        *self.peers.lock().unwrap_or_else(PoisonError::into_inner) = peers;
    }
}

/// A service's table of idempotency keys.
#[derive(Debug, Default)]
pub(crate) struct KeyMetrics {
    pub(crate) bytes: Gauge,
    /// Zero unless the group runs a service.
    pub(crate) limit_bytes: Gauge,
    pub(crate) refused: Counter,
}

/// Rejected commands and reads, by reason.
#[derive(Debug, Default)]
pub struct RejectedCounters {
    /// This node is not the leader, and forwarding is disabled.
    pub not_leader: Counter,
    /// The hard limit on pending commands or reads was reached.
    pub queue_full: Counter,
    /// The hard limit on pending bytes was reached.
    pub bytes: Counter,
    /// The adaptive limit on pending requests, which bounds queueing delay, was reached.
    pub delay: Counter,
    /// The request was not expected to complete before its deadline.
    pub deadline: Counter,
    /// The command was too large.
    pub too_large: Counter,
    /// The deadline passed before anything was sent, or before a read was answered.
    pub expired: Counter,
    /// This node is being removed from the group, or has been.
    pub leaving: Counter,
    /// The node or the group was stopping or had halted.
    pub stopped: Counter,
    /// The state machine could not answer a read.
    pub failed: Counter,
}

impl RejectedCounters {
    /// All counters, each with its `reason` label.
    pub fn by_reason(&self) -> [(&'static str, &Counter); 10] {
        [
            ("not_leader", &self.not_leader),
            ("queue_full", &self.queue_full),
            ("bytes", &self.bytes),
            ("delay", &self.delay),
            ("deadline", &self.deadline),
            ("too_large", &self.too_large),
            ("expired", &self.expired),
            ("leaving", &self.leaving),
            ("stopped", &self.stopped),
            ("failed", &self.failed),
        ]
    }

    /// The counter for a proposal's error, or `None` if the error is not a rejection by this node.
    pub(crate) const fn of_proposal(&self, error: &ProposeError) -> Option<&Counter> {
        match error {
            ProposeError::NotLeader { .. } => Some(&self.not_leader),
            ProposeError::Overloaded { .. } => Some(&self.queue_full),
            ProposeError::TooLarge { .. } => Some(&self.too_large),
            ProposeError::Expired => Some(&self.expired),
            ProposeError::Leaving => Some(&self.leaving),
            ProposeError::Stopped(_) => Some(&self.stopped),
            _ => None,
        }
    }

    pub(crate) const fn of_read(&self, error: &ReadError) -> &Counter {
        match error {
            ReadError::NotLeader { .. } => &self.not_leader,
            ReadError::Overloaded { .. } => &self.queue_full,
            ReadError::Expired | ReadError::ReadersBusy => &self.expired,
            ReadError::Stopped(_) => &self.stopped,
            _ => &self.failed,
        }
    }
}

/// The metrics of a node that span all of its groups.
#[derive(Debug)]
pub struct NodeMetrics {
    /// The duration of one synced storage write, which may cover many groups.
    pub log_sync_duration: Histogram,
    /// The number of group writes merged into each synced storage write.
    pub log_sync_writes: Histogram,
    /// Bytes of entries written to the store.
    pub log_written_bytes: Counter,
    /// Bytes of entries and key-value states read by the scrubber, which checks them for damage.
    pub scrubbed_bytes: Counter,
    /// Damaged slots found by the scrubber. A slot counts each time it is found.
    pub scrub_damaged_slots: Counter,
    /// Completed scrubs of all logs.
    pub scrubs: Counter,
    /// Frames that could not be decoded.
    pub malformed_frames: Counter,
    /// Frames from another cluster, or from a sender that claims this node's id.
    pub stranger_frames: Counter,
    /// Frames for groups that this node does not host.
    pub unknown_group_frames: Counter,
    /// 1 while writes are waiting for free disk space, else 0.
    pub log_waits_for_room: Gauge,
    /// 1 if the node has halted, else 0.
    pub halted: Gauge,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        Self {
            log_sync_duration: Histogram::of_durations(),
            log_sync_writes: Histogram::of_counts(),
            log_written_bytes: Counter::default(),
            scrubbed_bytes: Counter::default(),
            scrub_damaged_slots: Counter::default(),
            scrubs: Counter::default(),
            malformed_frames: Counter::default(),
            stranger_frames: Counter::default(),
            unknown_group_frames: Counter::default(),
            log_waits_for_room: Gauge::default(),
            halted: Gauge::default(),
        }
    }
}
