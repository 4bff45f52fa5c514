//! The stages of a leader that changes the members, or waits at a slot that too few voters can report on. What it does
//! at each stage: [`reconfigure`](super::reconfigure).
//!
//! ```text
//!           a change takes nodes out                          its entry is chosen
//! Steady ──────────────────────────> Draining ──> Proposed ──────────────────────> Chosen ──> Steady
//!    │ └──────── any other change, or one that is adopted ──────^          └─> Leaving, if this node is no voter in it
//!    └──> Undecided ──> Steady
//! ```
//!
//! # Draining
//!
//! A node that a change takes out first finishes what its users have under way, so that none of them is left in doubt. Once
//! it is out, nobody would tell it what became of a command that it had sent to the leader.
//!
//! The leader tells the nodes that leave, itself included, to take no more commands. From then on they reject what is
//! proposed there and what waits to be sent to the leader: that certainly does not happen. They wait for the commands that
//! may be on their way. When all have said that nothing is open, or an election timeout is over, the change is checked again
//! and proposed. Nodes that the leader does not hear are not waited for.
//!
//! They are told again with each heartbeat, until the membership is chosen. A node that hears the leader's heartbeats
//! and is no longer told to drain takes commands again, and so does one that follows another leader, or none. A node that
//! is out hears no more heartbeats, so it keeps draining until it learns that it is out.

use alloc::{collections::BTreeMap, vec::Vec};

use crate::core::{Base, message::Message, promises::Promises, requests::Asker};
use crate::types::{Ballot, Change, Membership, NodeId, Time};

#[derive(Clone, Debug, Hash)]
pub(crate) struct ChangeRequest {
    /// The version of the membership that it is for.
    pub(crate) expected: u64,
    pub(crate) changes: Vec<Change>,
    pub(crate) force: bool,
}

/// Where the leader stands in a change of the members, or at a slot that it cannot decide yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) enum Stage {
    /// Nothing is under way: it proposes whatever comes.
    #[default]
    Steady,
    /// The nodes that a change takes out end what their users have under way. Then it is proposed; until then the leader goes
    /// on.
    Draining(Drain, ChangeRequest),
    /// The last slot that it proposed for holds a membership, which is not chosen yet. Nodes that it takes out are told so
    /// with each heartbeat.
    Proposed(Membership, Option<Drain>),
    /// The membership is chosen; promises of its voters are being collected, and asked for again at this time. The
    /// membership before it counts too until then.
    Chosen { before: Membership, ask_at: Time },
    /// The next slot may hold something that earlier leaders got chosen, and too few voters can tell, because records are
    /// damaged: promises of others are asked for at this time. It has been so since then.
    Undecided { since: Time, ask_at: Time },
    /// By the membership, which is chosen, this node is no voter: it leads until a quorum of the voters know that.
    Leaving { before: Membership },
}

/// The leader's state for changing the members and for adopting inherited entries.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reconfiguration {
    pub(super) stage: Stage,
    /// What has been promised at this leader's ballot, with what is still to be adopted.
    pub(super) promises: Promises,
    /// Who waits for the change.
    pub(super) asker: Option<Asker>,
    /// How often this leadership has drained nodes.
    pub(super) drains: u64,
}

impl Reconfiguration {
    pub(super) const fn is_steady(&self) -> bool {
        matches!(self.stage, Stage::Steady)
    }

    pub(super) const fn bars_proposals(&self) -> bool {
        !matches!(self.stage, Stage::Steady | Stage::Draining(..))
    }

    /// The drain of the nodes that a change takes out, until that change is chosen.
    pub(super) const fn drain(&self) -> Option<&Drain> {
        match &self.stage {
            Stage::Draining(drain, _) | Stage::Proposed(_, Some(drain)) => Some(drain),
            _ => None,
        }
    }

    /// The memberships of which the leader needs a quorum each in order to know that it leads.
    pub(super) fn electorates<'a>(&'a self, current: &'a Membership) -> impl Iterator<Item = &'a Membership> {
        let other = match &self.stage {
            Stage::Steady | Stage::Draining(..) | Stage::Undecided { .. } => None,
            Stage::Proposed(next, _) => Some(next),
            Stage::Chosen { before, .. } | Stage::Leaving { before } => Some(before),
        };
        core::iter::once(current).chain(other)
    }

    /// When the leader asks again for the promises that it waits for.
    pub(super) const fn deadline(&self) -> Option<Time> {
        match &self.stage {
            Stage::Chosen { ask_at, .. } | Stage::Undecided { ask_at, .. } => Some(*ask_at),
            _ => None,
        }
    }
}

/// The nodes that a change takes out.
#[derive(Clone, Debug, Hash)]
pub(super) struct Drain {
    /// Names it among those of this leadership.
    number: u64,
    /// The other nodes that leave, and whether they have said that nothing is open there.
    told: BTreeMap<NodeId, bool>,
    give_up_at: Time,
}

impl Drain {
    /// Tells these nodes to drain.
    pub(super) fn begin(base: &mut Base, ballot: Ballot, number: u64, leaving: &[NodeId]) -> Self {
        let own = base.identity.node;
        if leaving.contains(&own) {
            base.requests.drain_own(number);
        }
        let others = leaving.iter().filter(|node| **node != own);
        let told = others.map(|node| (*node, false)).collect();
        let drain = Self { number, told, give_up_at: base.now.plus(base.config.election_timeout) };
        drain.tell(base, ballot, leaving);
        drain
    }

    /// Tells those of these nodes that leave to drain.
    pub(super) fn tell(&self, base: &mut Base, ballot: Ballot, among: &[NodeId]) {
        let to = among.iter().copied().filter(|node| self.told.contains_key(node)).collect();
        base.send_all(to, Message::Drain { ballot, number: self.number });
    }

    pub(super) fn note_drained(&mut self, node: NodeId, number: u64) {
        if self.number == number
            && let Some(is_drained) = self.told.get_mut(&node)
        {
            *is_drained = true;
        }
    }

    /// Whether nothing is open any more at those who leave, or they have had their time.
    pub(super) fn is_over(&self, base: &Base) -> bool {
        let own_open = base.requests.is_draining() && base.requests.proposals.has_numbered();
        let is_open = own_open || self.told.values().any(|is_drained| !is_drained);
        !is_open || base.now >= self.give_up_at
    }
}
