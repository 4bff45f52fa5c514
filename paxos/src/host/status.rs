//! The status of a group on one node: whether that node is in sync, and the gauges that show it.

use std::{string::String, time::Duration, vec::Vec};

use serde::Serialize;

use super::condition::{Condition, Need};
use crate::{
    core::{FetchStatus, Standing, Status},
    metrics::GroupMetrics,
    types::{Ballot, NodeId, Slot, Time},
};

/// The minimum interval between unrequested updates of the gauges.
const REFRESH: Duration = Duration::from_secs(1);

/// The status of a group on this node. It serializes with its field names.
#[derive(Clone, Debug, Serialize)]
pub struct GroupStatus {
    /// The replica's view.
    pub replica: Status,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
    /// The state machine's digest at `applied`, if it has one.
    pub digest: Option<u64>,
    /// The slot of the snapshot that the state machine is being restored from. Applying and reading wait for
    /// the restore, but voting does not.
    pub restoring: Option<Slot>,
    /// Why the log cannot be trimmed and keeps growing: the state machine provides no snapshots, the last one
    /// could not be read back, or the snapshot store has failed permanently or three times in a row.
    pub snapshots_off: Option<String>,
    /// Why the group stopped or halted. If set, the other fields describe its last state before that.
    pub halted: Option<String>,
    /// Why the state machine is [paused](crate::node::PoisonState::Paused) before a poison command.
    pub paused: Option<String>,
    /// Whether the replica serves, and if not, why.
    pub condition: Condition,
}

/// Whether a node is in sync with a group; see [`GroupStatus::in_sync`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InSync {
    /// Whether the node is in sync, which means that there is no `obstacle`.
    pub in_sync: bool,
    /// The most severe reason why the node is not in sync.
    pub obstacle: Option<Obstacle>,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The highest commit index that this node knows of.
    pub known: Slot,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
    /// How far `applied` is behind `known`.
    pub lag_slots: u64,
}

/// Why a node is not in sync with a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The group has stopped or halted on this node, for this reason.
    Halted(String),
    /// The state machine is paused before a poison command, for this reason.
    Paused(String),
    /// Peers have trimmed entries that this node needs, and it has no snapshot store. Holds the slot of their
    /// snapshot.
    Stranded(Slot),
    /// The node is fetching a snapshot from a peer.
    Fetching(FetchStatus),
    /// The state machine is being restored from the snapshot at this slot.
    Restoring(Slot),
    /// The node is not an active member: it has not been admitted yet, or has been removed.
    Standing(Standing),
    /// The node knows no leader.
    NoLeader,
    /// The state machine lags behind the commit index by more than the allowed number of slots, or the node
    /// lacks entries that decide whether it may vote, or it waits for the repair of damaged ones.
    Behind {
        /// How many chosen slots are not applied here yet.
        lag_slots: u64,
    },
    /// The node has lost its state, and is waiting for a peer's snapshot.
    LostState,
    /// The replica is not [ready](Condition::may_be_ready) in this condition.
    Condition(Condition),
    /// The node's log writes do not complete; see [`Group::is_disk_stalled`](crate::Group::is_disk_stalled).
    /// Only [`Group::in_sync`](crate::Group::in_sync) reports this.
    DiskStalled,
    /// The state machine started at this slot, which is not known to be chosen. If it never was, the group halts.
    /// Only [`Group::in_sync`](crate::Group::in_sync) reports this.
    AheadOfLog(Slot),
}

impl GroupStatus {
    /// Reports whether the node leads or follows a leader, and has applied all but at most `max_lag_slots` of
    /// the slots that it knows to be chosen. A node that has lost its disk or its state is not in sync until
    /// it has the state again and may vote.
    ///
    /// A partitioned node can appear to be in sync for up to two election timeouts, until it notices that it
    /// has no leader. Use a linearizable read to be certain.
    pub fn in_sync(&self, max_lag_slots: u64) -> InSync {
        let replica = &self.replica;
        let lag_slots = replica.known.since(self.applied);
        let obstacle = self.obstacle(lag_slots, max_lag_slots);
        InSync {
            in_sync: obstacle.is_none(),
            obstacle,
            leader: replica.leader.map(|ballot| ballot.node),
            known: replica.known,
            applied: self.applied,
            lag_slots,
        }
    }

    fn obstacle(&self, lag_slots: u64, max_lag_slots: u64) -> Option<Obstacle> {
        let replica = &self.replica;
        let takes_part = matches!(replica.standing, Standing::Voter | Standing::Learner);
        // A node with an empty disk starts as a voter of the initial membership, which records no disks. It
        // learns from the log that another disk was recorded for it.
        let may_be_barred = replica.chosen < replica.known
            && replica.membership.voting().any(|voter| voter.storage.is_none());
        // No entry after a damaged one is applied, however small the lag is.
        let awaits_repair = replica.undecided.is_some() || (replica.damaged > 0 && lag_slots > 0);
        let unready = (!self.condition.may_be_ready()).then_some(Obstacle::Condition(self.condition));
        let is_withheld = !self.condition.admits(Need::Any);
        let by_severity = [
            self.halted.clone().map(Obstacle::Halted),
            self.paused.clone().map(Obstacle::Paused),
            replica.stranded.map(Obstacle::Stranded),
            replica.fetch.map(Obstacle::Fetching),
            self.restoring.map(Obstacle::Restoring),
            if is_withheld { unready.clone() } else { replica.lacks_snapshot.then_some(Obstacle::LostState) },
            (!takes_part).then_some(Obstacle::Standing(replica.standing)),
            replica.leader.is_none().then_some(Obstacle::NoLeader),
            (lag_slots > max_lag_slots || may_be_barred || awaits_repair)
                .then_some(Obstacle::Behind { lag_slots }),
            unready,
        ];
        by_severity.into_iter().flatten().next()
    }
}

/// The result of comparing state digests; see [`Group::digest_comparison`](crate::Group::digest_comparison).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DigestComparison {
    /// The slot at which the digests were taken.
    pub slot: Slot,
    /// This replica's digest.
    pub digest: u64,
    /// The peers that reported the same digest.
    pub equal: Vec<NodeId>,
    /// The peers that reported another digest.
    pub different: Vec<NodeId>,
    /// A peer with the same executable or a stable digest differs, and no majority confirms this replica's state.
    pub is_disputed: bool,
}

/// What the node shows of a group's repairs.
#[derive(Clone, Debug, Default)]
pub(crate) struct RepairStatus {
    /// When the last attempt has ended, with the cause of the repair or of the failure.
    pub(crate) last: Option<(Time, Result<String, String>)>,
    /// How many requests to keep or dismiss a state have been handled.
    pub(crate) requests: u64,
}

/// What the node shows of a group's [standby](super::standby).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StandbyStatus {
    pub(crate) do_versions_differ: bool,
    /// The slot at which the group has last changed its version.
    pub(crate) term: Slot,
}

/// The part of the status whose changes reach the gauges at once. A quiesced replica may not run again for
/// hours.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Outline {
    pub(super) leader: Option<Ballot>,
    pub(super) is_quiesced: bool,
    pub(super) condition: Condition,
    /// How many peers have another state, whether this one is disputed, and whether they have another release.
    pub(super) differences: (u64, bool, bool),
    pub(super) is_disk_stalled: bool,
    pub(super) are_snapshots_blocked: bool,
    pub(super) uncovered_voters: usize,
    /// The ballot that the last handover led to.
    pub(super) handover: Option<Ballot>,
}

/// When the gauges were last updated.
#[derive(Default)]
pub(super) struct Gauges(Option<(Time, Outline)>);

impl Gauges {
    pub(super) fn are_outdated(&self, now: Time, outline: Outline) -> bool {
        self.0.is_none_or(|(at, shown)| now >= at.plus(REFRESH) || shown != outline)
    }

    pub(super) fn shown(&self) -> Option<Outline> {
        self.0.map(|(_, outline)| outline)
    }

    pub(super) fn set(
        &mut self,
        now: Time,
        outline: Outline,
        status: &GroupStatus,
        metrics: &GroupMetrics,
        own: NodeId,
    ) {
        self.0 = Some((now, outline));
        metrics.disk_stalled.set(u64::from(outline.is_disk_stalled));
        metrics.uncovered_voters.set(outline.uncovered_voters as u64);
        let replica = &status.replica;
        let leads = replica.leader.is_some_and(|ballot| ballot.node == own);
        metrics.has_leader.set(u64::from(replica.leader.is_some()));
        metrics.is_leader.set(u64::from(leads));
        metrics.resting.set(u64::from(replica.resting));
        metrics.ballot_round.set(replica.promised.round);
        metrics.proposals_pending.set(replica.pending_commands as u64);
        metrics.inflight_bytes.set(replica.pending_bytes as u64);
        metrics.commit_index.set(replica.chosen.0);
        metrics.applied_index.set(status.applied.0);
        metrics.snapshot_index.set(replica.snapshot.0);
        metrics.log_first_index.set(replica.trimmed.next().0);
        metrics.log_last_index.set(replica.last.0);
        metrics.damaged_slots.set(replica.damaged as u64);
        let repaired = metrics.repaired_slots.get();
        metrics.repaired_slots.add(replica.repaired.saturating_sub(repaired));
        metrics.set_peers(replica.peers.clone());
    }
}
