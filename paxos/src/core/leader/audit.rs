//! The leader looks whether its peers are sound: whether they have applied the same ([`audit`](crate::core::audit)), and
//! still have what they said to have ([`rollback`](super::rollback)).

use super::Leader;
use crate::core::{
    Base,
    alarm::Alarm,
    message::Message,
    next::Next,
    report::{Checkpoint, Life},
};
use crate::planted;
use crate::types::{Member, NodeId, Quarantine};

impl Leader {
    /// What a heartbeat asks to be compared: as new as may be, but such that every living peer has applied it,
    /// as far as the leader remembers so far back.
    pub(super) fn checkpoint_to_compare(&self, base: &Base) -> Checkpoint {
        let history = &base.applying.history;
        let latest = history.latest();
        let (now, timeout) = (base.now, base.config.election_timeout);
        let peers = self.peers.values().filter(|peer| peer.contact.is_alive(now, timeout));
        let reached = peers.filter_map(|peer| history.newest_upto(peer.known_chosen.min(latest.slot)));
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
        if self.peers.values().any(|peer| own.differs(peer.compared)) {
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
                self.voter_satisfies(voter, base.own(), |peer| peer.compared == wanted, || own == wanted)
            };
            base.log.members().is_quorum(agrees) != planted::is("majority_is_quarantined")
        };
        let is_right = |compared: &Checkpoint| compared.slot == own.slot && has_quorum(compared.hash);
        let compared = self.peers.values().map(|peer| peer.compared);
        let Some(right) = core::iter::once(own).chain(compared).find(is_right) else {
            return Next::Stay;
        };
        if right != own {
            return Next::Quarantine(Quarantine::Diverged { slot: own.slot });
        }
        let wrong = self.peers.iter().filter(|(_, peer)| peer.compared.differs(own));
        let wrong = wrong.map(|(node, _)| *node).collect();
        base.send_all(wrong, Message::Diverged { ballot: self.ballot, right });
        Next::Stay
    }

    /// A peer has answered the heartbeat of this round. False if its disk has gone back, so that nothing that it says
    /// counts.
    pub(super) fn disk_is_sound(
        &mut self,
        base: &mut Base,
        peer: NodeId,
        round: u64,
        sent: u64,
        life: Life,
    ) -> bool {
        let Some(progress) = self.peers.get_mut(peer) else {
            return false;
        };
        if !progress.may_vote(peer, base.log.members()) {
            return true;
        }
        let was_known = progress.reported.lost().is_some();
        let Some(lost) = progress.reported.take(life, round, sent) else {
            return true;
        };
        let incarnation = progress.reported.incarnation();
        if !planted::is("rolled_back_counts") {
            // Nobody knows which life has told it.
            self.reconfiguration.promises.forget(peer);
        }
        if !was_known {
            base.alarm(Alarm::RolledBack { peer, slot: lost.slot });
        }
        base.send(peer, Message::RolledBack { ballot: self.ballot, incarnation, lost });
        planted::is("rolled_back_counts")
    }
}
