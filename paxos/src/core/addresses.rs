//! The one rule for the addresses that a replica gives its driver.
//!
//! A node's address is that in the newest chosen membership, be it learned or only announced by a peer. An accepted
//! membership may give it another one. That entry may be chosen already, so that the node has moved, or may never be
//! chosen. In every role, the replica therefore rotates through a node's addresses for as long as the node does not
//! reply. This affects only liveness: a moved voter must still promise again.

use alloc::vec::Vec;

use super::{Base, io::Output, message::Message};
use crate::{
    support::SmallMap,
    types::{Member, NodeId, Time},
};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Addresses {
    /// Whether the last [`Output::Peers`] differed from the membership in effect.
    is_overriding: bool,
    /// The nodes that have several addresses.
    rotations: SmallMap<NodeId, Rotation>,
    rotate_at: Option<Time>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Rotation {
    steps: usize,
    has_replied: bool,
}

impl Addresses {
    /// Only a reply shows that the address works: a node that has moved can still send.
    pub(super) fn note_message(&mut self, from: NodeId, message: &Message) {
        if let Some(rotation) = self.rotations.get_mut(&from) {
            rotation.has_replied |= message.is_reply();
        }
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.rotate_at
    }

    #[cfg(feature = "testing")]
    pub(super) fn forget_times(&mut self, later: Time) {
        self.rotate_at = self.rotate_at.and(Some(later));
    }
}

impl Base {
    pub(super) fn poll_addresses(&mut self) {
        let is_due = self.addresses.rotate_at.take_if(|at| *at <= self.now).is_some();
        if is_due {
            for rotation in self.addresses.rotations.values_mut() {
                rotation.steps += usize::from(!core::mem::take(&mut rotation.has_replied));
            }
        }
        if self.log.take_membership_accepted() || is_due {
            self.update_addresses();
        }
    }

    #[cold]
    pub(super) fn update_addresses(&mut self) {
        let mut peers = self.newest_membership().1.clone();
        let accepted: Vec<_> =
            self.log.accepted_memberships().filter(|next| next.version > peers.version).collect();
        let mut known: SmallMap<NodeId, Vec<&Member>> = SmallMap::new();
        for member in [&peers].into_iter().chain(&accepted).flat_map(|it| &it.members) {
            let places = known.entry(member.node).or_default();
            if places.iter().all(|place| place.address != member.address) {
                places.push(member);
            }
        }
        // A leader that is asked to move a node which it does not hear may need that node's vote for the move.
        let leads = self.leads();
        let mut before = core::mem::take(&mut self.addresses.rotations);
        let select = |(node, places): (NodeId, Vec<&Member>)| {
            let first =
                Rotation { steps: usize::from(leads && !self.nodes.is_alive(node)), has_replied: false };
            let rotation = before.remove(&node).unwrap_or(first);
            if places.len() > 1 && node != self.identity.node {
                self.addresses.rotations.insert(node, rotation);
            }
            places[rotation.steps % places.len()].clone()
        };
        peers.members = known.into_iter().map(select).collect();
        if self.addresses.rotations.is_empty() {
            self.addresses.rotate_at = None;
        } else if self.addresses.rotate_at.is_none() {
            // Long enough for an election, and random, so that two nodes do not keep missing each other.
            self.addresses.rotate_at =
                Some(self.random_election_deadline().plus(self.config.election_timeout));
        }
        let is_overriding = peers != *self.log.members();
        if core::mem::replace(&mut self.addresses.is_overriding, is_overriding) || is_overriding {
            self.outputs.push_back(Output::Peers(peers));
        }
    }
}
