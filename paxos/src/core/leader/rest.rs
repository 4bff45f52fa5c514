//! Quiet groups: a leader that has had nothing to do for a while, and whose living peers all have everything, asks them
//! to rest. A replica that rests sends nothing and has no timer, so an idle group costs nothing.
//!
//! Nobody in a resting group notices that the leader is gone, so the nodes watch each other instead, once per pair of
//! nodes whatever the number of groups: see [`peers`](crate::core::peers). The driver tells its replicas what it finds, by
//! [`Input::PeerAlive`](crate::core::Input::PeerAlive) and [`Input::PeerSilent`](crate::core::Input::PeerSilent). A replica
//! that has been told nothing of a peer takes no rest with it, so a driver that watches nobody has groups that never rest.
//!
//! The leader falls silent only when every peer that is alive has confirmed that it rests: by then it knows all that is
//! chosen. Peers whose nodes are silent do not keep a group awake, unless the driver can reach them: then they may not
//! know the members yet, and are told by whoever leads. When a node is heard again, its leaders wake and bring it up to
//! date. What else wakes a replica: see [`waking`](crate::core::waking).

use super::Leader;
use crate::core::Base;
use crate::planted;
use crate::types::NodeId;

/// A leader on its way to rest.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Rest {
    /// Heartbeats since there was something to do.
    heartbeats: u32,
    /// The round in which the peers were first asked to rest; none of the later ones was a plain heartbeat.
    asked_in: Option<u64>,
    is_resting: bool,
}

impl Leader {
    pub(crate) const fn is_resting(&self) -> bool {
        self.rest.is_resting
    }

    pub(crate) fn wake(&mut self, base: &Base) {
        if core::mem::take(&mut self.rest).is_resting {
            self.heartbeats.next_at = base.now;
            for peer in self.peers.iter_mut().filter(|peer| base.nodes.is_alive(peer.node)) {
                peer.contact.at = base.now;
            }
        }
    }

    /// Whether the nodes that are alive are enough to lead on.
    pub(crate) fn hears_quorum(&self, base: &Base) -> bool {
        self.has_quorum(base, base.log.members(), |peer| base.nodes.is_alive(peer.node))
    }

    /// Whether every peer has everything that is chosen and knows it, but for those whose nodes are silent.
    fn all_in_step(&self, base: &Base) -> bool {
        self.peers.iter().all(|peer| {
            let in_step = base.nodes.is_alive(peer.node) && peer.is_in_step(base.log.chosen());
            base.nodes.is_excused(peer.node) || in_step
        }) || planted::is("rests_before_its_peers_know")
    }

    /// The next heartbeat is due.
    pub(super) fn heartbeat_or_rest(&mut self, base: &mut Base) {
        let is_idle = self.is_idle(base)
            && self.hears_quorum(base)
            && self.preferred_leader(base).is_none_or(|node| node == base.identity.node)
            && self.all_in_step(base);
        let enough = base.config.rest_after_heartbeats;
        if !is_idle || enough == 0 {
            self.rest = Rest::default();
        } else if self.rest.heartbeats < enough {
            self.rest.heartbeats += 1;
        } else {
            self.rest.asked_in.get_or_insert(self.heartbeats.round + 1);
            self.ask_to_rest(base);
            return self.rest_if_all_do(base);
        }
        self.heartbeat(base);
    }

    /// Falls silent if every peer whose node is alive has confirmed that it rests.
    fn rest_if_all_do(&mut self, base: &Base) {
        let Some(asked_in) = self.rest.asked_in else { return };
        let mut awake = self.peers.iter().filter(|peer| peer.contact.rests_in < asked_in);
        let all_rest = awake.all(|peer| base.nodes.is_excused(peer.node));
        if self.is_idle(base) && (all_rest || planted::is("rests_before_its_peers_know")) {
            self.rest.is_resting = true;
        }
    }

    pub(crate) fn on_rests(&mut self, base: &Base, from: NodeId, round: u64) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.contact.rests_in = peer.contact.rests_in.max(round);
            self.rest_if_all_do(base);
        }
    }
}
