//! The stages of a leader that is changing the membership or is blocked at an undecided slot. The transitions
//! are in [`reconfigure`](super::reconfigure).
//!
//! ```text
//!           change removes nodes                              entry is chosen
//! Steady ──────────────────────────> Draining ──> Proposed ──────────────────────> Chosen ──> Steady
//!    │ └──────── other change, or inherited membership ─────────^          └─> Leaving (not a voter)
//!    └──> Undecided ──> Steady
//! ```
//!
//! # Draining
//!
//! A node finishes its pending commands before it is removed. Once removed, it would never learn the outcome
//! of the commands that it had forwarded.
//!
//! The leader sends `Drain` to the nodes being removed, and drains itself if it is one of them. A draining
//! node rejects new and unsent commands, which are guaranteed not to take effect, and waits for those that
//! may be in flight. When all have replied `Drained`, or after one election timeout, the leader validates the
//! change again and proposes it. It does not wait for nodes that are down.
//!
//! `Drain` is repeated with each heartbeat until the membership is chosen. A node stops draining when
//! heartbeats keep arriving without `Drain`, or when its leader changes. A removed node receives no more
//! heartbeats, so it keeps draining until it learns of its removal.

use alloc::vec::Vec;

use crate::types::{Ballot, Change, Membership, NodeId, Time};
use crate::{
    core::{Base, message::Message, promises::Promises, requests::Requester},
    support::SmallMap,
};

#[derive(Clone, Debug, Hash)]
pub(crate) struct ChangeRequest {
    /// The membership version to which the changes apply.
    pub(crate) expected: u64,
    pub(crate) changes: Vec<Change>,
    pub(crate) force: bool,
}

/// The leader's stage in a membership change or at an undecided slot.
#[derive(Clone, Debug, Default, Hash)]
pub(super) enum Stage {
    /// No change is in progress.
    #[default]
    Steady,
    /// The nodes being removed are finishing their pending commands. Other proposals continue.
    Draining(Drain, ChangeRequest),
    /// The last proposed slot holds a membership that is not chosen yet. Any drain continues until it is.
    Proposed(Membership, Option<Drain>),
    /// The membership is chosen, and the leader is collecting promises from its voters, retrying at `ask_at`.
    /// Until it has them, reads also need a quorum of `before`.
    Chosen { before: Membership, ask_at: Time },
    /// A value may have been chosen in the next slot, and too few voters have an intact record of it. The
    /// leader has been blocked since `since`, and asks for promises again at `ask_at`.
    Undecided { since: Time, ask_at: Time },
    /// The chosen membership excludes this node from the voters. This node leads until a quorum of the new
    /// voters knows that membership.
    Leaving { before: Membership },
}

/// The leader's state for changing the membership and adopting inherited entries.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reconfiguration {
    pub(super) stage: Stage,
    /// The promises at this leader's ballot, including the entries not yet adopted.
    pub(super) promises: Promises,
    /// The requester of the pending change.
    pub(super) requester: Option<Requester>,
    /// The number of drains started by this leader.
    pub(super) drains: u64,
}

impl Reconfiguration {
    pub(super) const fn is_steady(&self) -> bool {
        matches!(self.stage, Stage::Steady)
    }

    pub(super) const fn bars_proposals(&self) -> bool {
        !matches!(self.stage, Stage::Steady | Stage::Draining(..))
    }

    /// The current drain, which lasts until its membership change is chosen.
    pub(super) const fn drain(&self) -> Option<&Drain> {
        match &self.stage {
            Stage::Draining(drain, _) | Stage::Proposed(_, Some(drain)) => Some(drain),
            _ => None,
        }
    }

    /// The memberships that must each provide a quorum to confirm leadership.
    pub(super) fn electorates<'a>(&'a self, current: &'a Membership) -> impl Iterator<Item = &'a Membership> {
        let other = match &self.stage {
            Stage::Steady | Stage::Draining(..) | Stage::Undecided { .. } => None,
            Stage::Proposed(next, _) => Some(next),
            Stage::Chosen { before, .. } | Stage::Leaving { before } => Some(before),
        };
        core::iter::once(current).chain(other)
    }

    /// When to retry the outstanding `Prepare` requests.
    pub(super) const fn deadline(&self) -> Option<Time> {
        match &self.stage {
            Stage::Chosen { ask_at, .. } | Stage::Undecided { ask_at, .. } => Some(*ask_at),
            _ => None,
        }
    }
}

/// A drain of the nodes that a change removes.
#[derive(Clone, Debug, Hash)]
pub(super) struct Drain {
    /// Identifies the drain within this leadership.
    number: u64,
    /// The peers being removed, and whether each has replied `Drained`.
    drained: SmallMap<NodeId, bool>,
    give_up_at: Time,
}

impl Drain {
    /// Starts draining the nodes in `leaving`.
    pub(super) fn begin(base: &mut Base, ballot: Ballot, number: u64, leaving: &[NodeId]) -> Self {
        let own = base.identity.node;
        if leaving.contains(&own) {
            base.requests.drain_own(number);
        }
        let others = leaving.iter().filter(|node| **node != own);
        let drained = others.map(|node| (*node, false)).collect();
        let drain = Self { number, drained, give_up_at: base.now.plus(base.config.election_timeout) };
        drain.send_to(base, ballot, leaving);
        drain
    }

    /// Sends `Drain` to the nodes in `among` that are being removed.
    pub(super) fn send_to(&self, base: &mut Base, ballot: Ballot, among: &[NodeId]) {
        let to = among.iter().copied().filter(|node| self.drained.contains_key(node)).collect();
        base.send_all(to, Message::Drain { ballot, number: self.number });
    }

    pub(super) fn note_drained(&mut self, node: NodeId, number: u64) {
        if self.number == number
            && let Some(is_drained) = self.drained.get_mut(&node)
        {
            *is_drained = true;
        }
    }

    /// Whether all nodes have drained or the drain has timed out.
    pub(super) fn is_over(&self, base: &Base) -> bool {
        let own_open = base.requests.is_draining() && base.requests.proposals.has_numbered();
        let is_open = own_open || self.drained.values().any(|is_drained| !is_drained);
        !is_open || base.now >= self.give_up_at
    }
}
