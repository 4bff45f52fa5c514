//! Quiescence of idle groups. When a leader has been idle for a while and all live peers are caught up, it
//! asks them to quiesce. A quiesced replica sends no messages and has no timers, so an idle group uses no CPU
//! or bandwidth.
//!
//! A quiesced group cannot detect the loss of its leader. Instead, nodes monitor each other once per pair,
//! regardless of the number of groups: see [`peers`](crate::peers). The driver reports the results with
//! [`Input::PeerAlive`](crate::core::Input::PeerAlive) and
//! [`Input::PeerSilent`](crate::core::Input::PeerSilent). A replica never quiesces with a peer whose status
//! is unknown, so groups stay active under a driver without a failure detector.
//!
//! The leader quiesces only after every live peer has confirmed that it has quiesced, which implies that the
//! peer knows the commit index. A silent peer counts as down and does not keep the group active. The
//! exception is a silent peer that the driver is connected to: it may not know the membership yet, so the
//! leader must keep sending it. When a peer returns, the leader wakes and brings it up to date. For other
//! wake-up causes, see [`waking`](crate::core::waking).

use super::Leader;
use crate::core::Base;
use crate::planted::{self, Bug};
use crate::types::NodeId;

/// A leader's progress towards quiescence.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Quiescence {
    /// The number of consecutive idle heartbeats.
    heartbeats: u32,
    /// The first round of the current unbroken sequence of `Rest` messages.
    asked_in: Option<u64>,
    is_quiesced: bool,
}

impl Leader {
    pub(crate) const fn is_quiesced(&self) -> bool {
        self.quiescence.is_quiesced
    }

    /// Whether the peers have been asked to quiesce.
    pub(super) const fn is_quiescing(&self) -> bool {
        self.quiescence.asked_in.is_some()
    }

    pub(crate) fn wake(&mut self, base: &Base) {
        if core::mem::take(&mut self.quiescence).is_quiesced {
            self.heartbeats.next_at = base.now;
            for peer in self.peers.iter_mut().filter(|peer| base.nodes.is_alive(peer.node)) {
                peer.contact.at = base.now;
            }
        }
    }

    /// Whether the live nodes form a quorum.
    pub(crate) fn hears_quorum(&self, base: &Base) -> bool {
        self.has_quorum(base, base.log.members(), |peer| base.nodes.is_alive(peer.node))
    }

    /// Whether every peer is either known to be down, or is alive and has reached the commit index.
    fn all_in_step(&self, base: &Base) -> bool {
        self.peers.iter().all(|peer| {
            let in_sync = base.nodes.is_alive(peer.node) && peer.is_in_sync(base.log.chosen());
            base.nodes.is_down(peer.node) || in_sync
        }) || planted::is(Bug::QuiescesWithoutConfirmation)
    }

    /// Sends the periodic heartbeat, or asks the peers to quiesce if the group has been idle for long enough.
    pub(super) fn heartbeat_or_quiesce(&mut self, base: &mut Base) {
        let is_idle = self.is_idle(base)
            && self.hears_quorum(base)
            && !self.policy.is_undecided()
            && self.all_in_step(base)
            && !self.has_disk_to_pin(base);
        let enough = base.config.rest_after_heartbeats;
        if !is_idle || enough == 0 {
            self.quiescence = Quiescence::default();
        } else if self.quiescence.heartbeats < enough {
            self.quiescence.heartbeats += 1;
        } else {
            if self.quiescence.asked_in.is_none() {
                self.quiescence.asked_in = Some(self.heartbeats.round + 1);
                // No later heartbeat will carry it, and a peer that had to catch up may have missed it.
                base.broadcast_evidence();
            }
            self.send_quiesce(base);
            return self.quiesce_if_confirmed(base);
        }
        self.share_evidence(base);
        self.heartbeat(base);
    }

    /// Quiesces if every peer that is not known to be down has confirmed that it has quiesced.
    fn quiesce_if_confirmed(&mut self, base: &Base) {
        let Some(asked_in) = self.quiescence.asked_in else { return };
        let mut awake = self.peers.iter().filter(|peer| peer.contact.quiesced_in < asked_in);
        let all_quiesced = awake.all(|peer| base.nodes.is_down(peer.node));
        if self.is_idle(base) && (all_quiesced || planted::is(Bug::QuiescesWithoutConfirmation)) {
            self.quiescence.is_quiesced = true;
        }
    }

    pub(crate) fn on_quiesced(&mut self, base: &Base, from: NodeId, round: u64) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.contact.quiesced_in = peer.contact.quiesced_in.max(round);
            self.quiesce_if_confirmed(base);
        }
    }
}
