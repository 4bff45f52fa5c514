//! The one rule for sending `Members`.
//!
//! A peer that lacks the membership may not know this node's address, may ignore its disk, and may not know that it
//! is a voter itself. A replica therefore *introduces* itself to every peer that it needs and that may lack the
//! membership: one that is silent, is catching up or has yet to confirm a change, and all voters while there is no
//! leader. It does so at most once per retry interval, connection and membership.
//!
//! A peer that has the membership already answers with its commit index, once the membership is durable there. That
//! answer is its *confirmation*.

use alloc::vec::Vec;

use super::{Base, io::Receivers, log::Deferred, message::Message, promises::is_quorum, report::AcceptorId};
use crate::{
    support::{SmallMap, SmallSet},
    types::{ChosenMembership, MAX_MEMBERS, NodeId, Slot, StorageId, Time},
};

/// Enough for all current and former members. Further peers retry.
const MAX_PEERS: usize = 2 * MAX_MEMBERS;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Introductions {
    /// The peers that were sent the latest membership recently, each with the earliest time to repeat that.
    sent: SmallMap<NodeId, Time>,
    /// The members that have stored the latest membership as chosen. Includes this node once it has.
    confirmed: SmallMap<NodeId, StorageId>,
    /// The peers that wait for this node's confirmation.
    unanswered: SmallSet<NodeId>,
}

impl Introductions {
    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.sent.remove(&peer);
    }

    #[cfg(feature = "testing")]
    pub(super) fn forget_times(&mut self) {
        self.sent.clear();
    }
}

impl Base {
    pub(super) fn introduce(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        let mut to = Receivers::default();
        for peer in peers {
            let again_at = self.retry_at();
            let sent = &mut self.introductions.sent;
            sent.retain(|_, again_at| self.now < *again_at);
            if peer != self.identity.node && sent.len() < MAX_PEERS && !sent.contains_key(&peer) {
                sent.insert(peer, again_at);
                to.push(peer);
            }
        }
        let ChosenMembership { at, membership, .. } = self.log.membership();
        // Any peer that can talk to a leader has the initial membership, or will get a later one.
        if !to.is_empty() && membership.version > 0 && (*at > Slot::ZERO || self.leader().is_none()) {
            self.send_all(to, Message::Members { at: *at, membership: membership.clone() });
        }
    }

    /// Called at each election timeout. A former member needs the voters only until they have confirmed.
    pub(super) fn introduce_to_voters(&mut self) {
        if self.is_reported_removed() {
            return;
        }
        if self.log.members().member(self.identity.node).is_none() {
            self.ask_for_confirmations();
        } else {
            self.introduce(self.log.members().voters().collect::<Vec<_>>());
        }
    }
}

/// Confirmations.
impl Base {
    /// Starts over for a membership that has just been written, or recovered.
    pub(super) fn restart_introductions(&mut self) {
        self.introductions.sent.clear();
        self.introductions.confirmed.clear();
        let at = self.log.membership().at;
        if self.log.gate.after(Deferred::MembershipStored { at }).is_some() {
            self.on_membership_stored(at);
        }
    }

    pub(super) fn on_membership_stored(&mut self, at: Slot) {
        if at == self.log.membership().at {
            self.introductions.confirmed.insert(self.identity.node, self.identity.storage);
            core::mem::take(&mut self.introductions.unanswered)
                .into_iter()
                .for_each(|peer| self.confirm_to(peer));
        }
    }

    /// Sends a peer the commit index, which also prompts it to catch up.
    pub(super) fn confirm_to(&mut self, peer: NodeId) {
        let Introductions { confirmed, unanswered, .. } = &mut self.introductions;
        if confirmed.contains_key(&self.identity.node) {
            // Only the confirmation of an empty log starts at slot 1.
            let held = if self.log.chosen() == Slot::ZERO { self.log.last() } else { self.log.chosen() };
            self.send_learned(peer, held.next(), Vec::new());
        } else if unanswered.len() < MAX_PEERS {
            unanswered.insert(peer);
        }
    }

    /// Handles a `Learned`. Only a confirmation starts above its sender's commit index.
    pub(super) fn note_confirmation(&mut self, (node, storage): AcceptorId, first: Slot, chosen: Slot) {
        if first > chosen && chosen >= self.log.membership().at && self.log.members().member(node).is_some() {
            self.introductions.confirmed.insert(node, storage);
            if first == Slot(1) {
                self.note_empty_log(node);
            }
        }
    }

    pub(super) fn ask_for_confirmations(&mut self) {
        let voters = self.log.members().voters();
        self.introduce(
            voters.filter(|voter| !self.introductions.confirmed.contains_key(voter)).collect::<Vec<_>>(),
        );
    }

    /// Whether the voters could elect a leader without any former member, even after they have all restarted.
    pub(super) fn is_membership_confirmed(&self) -> bool {
        self.log.membership().at == Slot::ZERO
            || is_quorum(self.log.members(), |node| self.introductions.confirmed.get(&node).copied())
    }
}
