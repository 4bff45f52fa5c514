//! Draining: a node that a change of the membership takes out first ends what its users have under way, so that none of
//! them is left in doubt. Once it is out, nobody would tell it what became of a command that it had sent to the leader.
//!
//! A leader that is asked for such a change tells the nodes that leave, itself included, to take no more commands. From
//! then on they reject what is proposed there and what waits to be sent to the leader: that certainly does not happen.
//! What may be on its way they let end. When all have said that nothing is open, or an election timeout is over, the
//! change is checked again and proposed. Nodes that the leader does not hear are not waited for.
//!
//! They are told again with each heartbeat, until the membership is chosen. A node that hears the leader's heartbeats
//! and is told nothing any more takes commands again, and so does one that follows another leader, or none. A node that
//! is out hears no more heartbeats, so it is drained until it knows.

use alloc::collections::BTreeMap;

use crate::core::{Base, message::Message};
use crate::types::{Ballot, NodeId, Time};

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

    /// This node has nothing open.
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
