//! The leader's part in detecting a [rolled-back voter](crate::core::evidence): it collects the evidence from
//! heartbeat replies.

use super::{Leader, progress::Progress};
use crate::core::{
    Base,
    report::{AcceptorId, DurableState, HeartbeatState, LogHash},
    transition::Transition,
};
use crate::types::NodeId;

impl Leader {
    /// Adds a voter's heartbeat reply to the evidence. Returns whether that reveals a rollback.
    pub(crate) fn observe_reply(
        &mut self,
        base: &mut Base,
        from: AcceptorId,
        pulse: &HeartbeatState,
    ) -> bool {
        // It may have left in a membership that this node has not learned, and have rejoined at a fence.
        let may_have_rejoined = pulse.chosen > base.log.chosen() && pulse.checkpoint == LogHash::NO_STATE;
        let votes = base.log.members().may_vote(from.0, from.1) && !may_have_rejoined;
        let peer = self.peers.sender(from).map(|peer| &mut peer.reported);
        let Some(reported) = peer.filter(|reported| votes && pulse.round > reported.since) else {
            return false;
        };
        let is_revealed = base.observe(from, pulse.life, reported.lost_in(pulse.life, pulse.round));
        reported.note(base.observer.reported_by(from), pulse.round, self.heartbeats.round);
        is_revealed
    }

    /// Sends the evidence ahead of a periodic heartbeat: to all peers if a change is due, and otherwise to those
    /// that are absent, which may return from the other side of a fork.
    pub(super) fn share_evidence(&self, base: &mut Base) {
        let is_due = base.observer.take_change(base.now, base.config.election_timeout);
        for peer in self.peers.iter() {
            if is_due || !peer.contact.is_alive(base) {
                base.send_evidence(peer.node);
            }
        }
    }

    /// Forgets the votes and the promise of an excluded peer. `lost` is what it lost, if it was rolled back.
    pub(crate) fn on_excluded(
        &mut self,
        base: &Base,
        node: NodeId,
        lost: Option<DurableState>,
    ) -> Transition {
        let promises = &mut self.reconfiguration.promises;
        if promises.has(node) && lost.is_some_and(|lost| lost.promised < self.ballot) {
            // It may have promised after the rollback, and then omitted entries that it had accepted.
            return Transition::StepDown;
        }
        promises.keep(|voter| voter != node);
        if let Some(peer) = self.peers.get_mut(node) {
            *peer = Progress::new(node, self.start, self.heartbeats.round, base.now);
        }
        Transition::Stay
    }
}
