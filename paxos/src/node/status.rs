//! What a group is on one node, and whether that node is in step with it.

use std::string::String;

use serde::Serialize;

use crate::{
    core::{FetchStatus, Standing, Status},
    types::{NodeId, Slot},
};

/// What a group's state is now. `serde` writes it by the names of its fields.
#[derive(Clone, Debug, Serialize)]
pub struct GroupStatus {
    /// The replica's view.
    pub replica: Status,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
    /// The state machine's digest at `applied`, if it has one.
    pub digest: Option<u64>,
    /// The snapshot, by its slot, that the state machine is being restored from. Applying and reading wait for it; voting
    /// does not.
    pub restoring: Option<Slot>,
    /// Why the log cannot be trimmed, and grows: the state machine has no snapshots to give, the last one could not be read
    /// back, or the snapshot store has failed for good. Not for a disk that is full: that passes.
    pub snapshots_off: Option<String>,
    /// Why the group stopped or halted, if it did; then the rest tells of the last moment before.
    pub halted: Option<String>,
}

/// Whether a node is in step with a group; see [`GroupStatus::in_sync`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InSync {
    /// Nothing is in the way.
    pub in_sync: bool,
    /// What is in the way, the gravest if it is more than one thing.
    pub obstacle: Option<Obstacle>,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The highest chosen watermark that this node has heard of.
    pub known: Slot,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
    /// How many slots lie between the two.
    pub lag_slots: u64,
}

/// Why a node is not in step with a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The group has stopped or halted on this node, for this reason.
    Halted(String),
    /// Peers have trimmed what this node lacks, and it has no place for a snapshot: as of which slot theirs is.
    Stranded(Slot),
    /// The node fetches a snapshot from a peer.
    Fetching(FetchStatus),
    /// The state machine is being restored from the snapshot as of this slot.
    Restoring(Slot),
    /// The node is no member with a part in the group: not yet, or not any more.
    Standing(Standing),
    /// The node knows no leader.
    NoLeader,
    /// So many slots are known to be chosen and not applied yet: more than the bound.
    Behind {
        /// How many chosen slots are not applied here yet.
        lag_slots: u64,
    },
}

impl GroupStatus {
    /// Whether the node follows (or is) the group's leader and has applied all that it knows to be chosen, but for
    /// `max_lag_slots` at the most. What a node that is cut off has not heard of, it cannot know: it says so by knowing no
    /// leader, up to two election timeouts later. A linearizable read is the way to be sure.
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
        let by_severity = [
            self.halted.clone().map(Obstacle::Halted),
            replica.stranded.map(Obstacle::Stranded),
            replica.fetch.map(Obstacle::Fetching),
            self.restoring.map(Obstacle::Restoring),
            (!takes_part).then_some(Obstacle::Standing(replica.standing)),
            replica.leader.is_none().then_some(Obstacle::NoLeader),
            (lag_slots > max_lag_slots).then_some(Obstacle::Behind { lag_slots }),
        ];
        by_severity.into_iter().flatten().next()
    }
}
