//! The record of the last handover. The leader announces each one, so that every member can report its reason
//! and apply the same [penalties](super::penalties::Penalties).

use core::{fmt, time::Duration};

use super::penalties::Offense;
use crate::core::Base;
use crate::planted::{self, Bug};
use crate::types::{Ballot, NodeId, Time};

/// An announcement explains only a leader change within this many election timeouts.
const VALID_TIMEOUTS: u32 = 4;

/// A completed transfer of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Handover {
    /// The node that gave up leadership.
    pub from: NodeId,
    /// The ballot of its successor.
    pub to: Ballot,
    /// Why it did so.
    pub reason: HandoverReason,
}

/// Why a leader transferred leadership; see `paxos/book/internals/protocol.md#leader-placement`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum HandoverReason {
    /// A client named the successor.
    Requested,
    /// A client asked for any successor, as a graceful shutdown does.
    Retired,
    /// The leader was removed from the voters.
    Removed,
    /// The leader's disk completed no writes.
    DiskStalled,
    /// The successor has a higher priority.
    Priority,
    /// The successor reaches a quorum faster.
    #[non_exhaustive]
    Latency {
        /// The old leader's round-trip time to a quorum.
        before: Duration,
        /// The successor's.
        after: Duration,
    },
    /// The successor is the group's leader when leaders are spread evenly.
    Balance,
}

impl HandoverReason {
    /// A short name for logs and status reports.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Retired => "retired",
            Self::Removed => "removed",
            Self::DiskStalled => "disk_stalled",
            Self::Priority => "priority",
            Self::Latency { .. } => "latency",
            Self::Balance => "balance",
        }
    }
}

impl fmt::Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.from;
        let to = self.to.node;
        write!(f, "node {from} handed over to node {to} ")?;
        match self.reason {
            HandoverReason::Requested => write!(f, "on request"),
            HandoverReason::Retired => write!(f, "because it was stopping or was asked to step down"),
            HandoverReason::Removed => write!(f, "because it was no longer a voter"),
            HandoverReason::DiskStalled => write!(f, "because its disk completed no writes"),
            HandoverReason::Priority => write!(f, "because node {to} has a higher priority"),
            HandoverReason::Latency { before, after } => {
                let before = before.as_millis();
                let after = after.as_millis();
                write!(f, "because it took {before} ms to reach a quorum, and node {to} took {after} ms")
            }
            HandoverReason::Balance => write!(f, "to balance the leaders"),
        }
    }
}

#[derive(Clone, Copy, Debug, Hash)]
struct Announced {
    by: Ballot,
    to: NodeId,
    reason: HandoverReason,
    at: Time,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Handovers {
    announced: Option<Announced>,
    /// The last completed handover, and when this replica learned of it.
    last: Option<(Handover, Time)>,
}

impl Handovers {
    pub(super) const fn last(&self) -> Option<&(Handover, Time)> {
        self.last.as_ref()
    }
}

impl Base {
    pub(crate) fn on_handover_announced(&mut self, by: Ballot, to: NodeId, reason: HandoverReason) {
        let announced = Announced { by, to, reason, at: self.now };
        let followed = self.log.followed().ballot;
        if by >= followed {
            self.placement.handovers.announced = Some(announced);
        } else if followed.node == to && followed.round - by.round <= 1 {
            // The successor's first heartbeat has overtaken the announcement.
            self.complete_handover(announced, followed);
        }
    }

    /// Records that the handover to `to` has failed.
    pub(crate) fn on_handover_failed(&mut self, to: NodeId) {
        self.placement.handovers.announced = None;
        self.penalize(to, Offense::FailedTakeover);
    }

    /// Concludes the announced handover, now that `leader` leads.
    pub(crate) fn conclude_handover(&mut self, leader: Ballot) {
        self.placement.penalties.on_leading(leader.node);
        let announced = self.placement.handovers.announced.take_if(|announced| announced.by < leader);
        let is_valid = |it: &Announced| self.now.since(it.at) < self.config.election_timeout * VALID_TIMEOUTS;
        match announced.filter(is_valid) {
            Some(announced) if announced.to == leader.node => self.complete_handover(announced, leader),
            Some(announced) => self.on_handover_failed(announced.to),
            None => {}
        }
    }

    fn complete_handover(&mut self, Announced { by, reason, .. }: Announced, to: Ballot) {
        if self.placement.handovers.last.is_some_and(|(last, _)| last.to >= to) {
            return;
        }
        self.placement.handovers.last = Some((Handover { from: by.node, to, reason }, self.now));
        match reason {
            HandoverReason::DiskStalled => self.penalize(by.node, Offense::Outage),
            HandoverReason::Latency { .. } => self.penalize(by.node, Offense::SlowLeader),
            _ => {}
        }
    }

    /// Penalizes a node that is alive now, if it has been away.
    pub(crate) fn penalize_outage(&mut self, node: NodeId) {
        if self.nodes.take_outage(node) && !planted::is(Bug::FlappingIsForgiven) {
            self.penalize(node, Offense::Outage);
        }
    }

    pub(crate) fn penalize(&mut self, node: NodeId, offense: Offense) {
        self.placement.penalties.keep_members(self.log.members());
        self.placement.penalties.add(node, offense, self.now, self.config.election_timeout);
    }
}
