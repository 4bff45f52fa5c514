//! The leader checks that its peers are sound: whether they have applied the same ([`audit`](crate::core::audit)), and
//! still hold what they reported ([`rollback`](super::rollback)).

use super::{Leader, progress::Progress};
use crate::core::{
    Base,
    alarm::Alarm,
    message::Message,
    next::Next,
    report::{Checkpoint, Pulse},
};
use crate::planted;
use crate::types::{Ballot, Member, NodeId, Quarantine};

impl Leader {
    /// The checkpoint that a heartbeat asks the peers to compare: the newest one that every live peer has reached, among
    /// those that the leader remembers.
    pub(super) fn checkpoint_to_compare(&self, base: &Base) -> Checkpoint {
        let history = &base.applying.history;
        let peers = self.peers.iter().filter(|peer| peer.contact.is_alive(base));
        let reached = peers.filter_map(|peer| history.newest_upto(peer.known_chosen));
        let common = reached.min_by_key(|checkpoint| checkpoint.slot);
        common.filter(|common| common.is_known()).unwrap_or_default()
    }

    /// A peer has answered with its hash.
    pub(super) fn compare_with_peer(&mut self, base: &mut Base, peer: NodeId, theirs: Checkpoint) -> Next {
        let own = base.applying.history.at(theirs.slot);
        let Some(progress) = self.peers.get_mut(peer) else {
            return Next::Stay;
        };
        if !theirs.is_known() || theirs.slot < progress.compared.slot || planted::is("hash_mismatch_ignored")
        {
            return Next::Stay;
        }
        progress.compared = theirs;
        if own.differs(theirs) && !progress.differs {
            progress.differs = true;
            base.alarm(Alarm::HashesDiffer { slot: own.slot, peer });
        }
        if self.peers.iter().any(|peer| own.differs(peer.compared)) {
            self.decide_who_is_right(base, own)
        } else {
            Next::Stay
        }
    }

    /// This leader and some peer have different hashes at the slot of `own`.
    fn decide_who_is_right(&self, base: &mut Base, own: Checkpoint) -> Next {
        let has_quorum = |hash: u64| {
            let wanted = Checkpoint { hash, ..own };
            let agrees = |voter: &Member| {
                self.voter_satisfies(base, voter, |peer| peer.compared == wanted, own == wanted)
            };
            base.log.members().is_quorum(agrees) != planted::is("majority_is_quarantined")
        };
        let is_right = |compared: &Checkpoint| compared.slot == own.slot && has_quorum(compared.hash);
        let compared = self.peers.iter().map(|peer| peer.compared);
        let Some(right) = core::iter::once(own).chain(compared).find(is_right) else {
            return Next::Stay;
        };
        if right != own {
            return Next::Quarantine(Quarantine::Diverged { slot: own.slot });
        }
        let wrong =
            self.peers.iter().filter(|peer| peer.compared.differs(own)).map(|peer| peer.node).collect();
        base.send_all(wrong, Message::Diverged { ballot: self.ballot, right });
        Next::Stay
    }
}

impl Progress {
    /// This peer has answered a heartbeat; `sent` is the last round sent. True if its disk was set back, so that nothing
    /// that it says counts: then it is told so.
    pub(super) fn has_rolled_back(
        &mut self,
        base: &mut Base,
        ballot: Ballot,
        pulse: &Pulse,
        sent: u64,
    ) -> bool {
        if !self.may_vote(base.log.members()) {
            return false;
        }
        let (peer, was_known) = (self.node, self.reported.lost.is_some());
        let Some(lost) = self.reported.take(pulse.life, pulse.round, sent) else {
            return false;
        };
        if !was_known {
            base.alarm(Alarm::RolledBack { peer, slot: lost.slot });
        }
        base.send(peer, Message::RolledBack { ballot, incarnation: self.reported.life.incarnation, lost });
        !planted::is("rolled_back_counts")
    }
}
