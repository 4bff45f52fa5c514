//! The leader's check that its peers have applied the same entries: see [`audit`](crate::core::audit).

use super::Leader;
use crate::core::{Base, alarm::Alarm, message::Message, report::LogHash, transition::Transition};
use crate::planted::{self, Bug};
use crate::types::{Member, NodeId, Quarantine};

impl Leader {
    /// The running hash to send in a heartbeat: the newest retained hash at a slot that every live peer has
    /// reached.
    pub(super) fn hash_to_compare(&self, base: &Base) -> LogHash {
        let history = &base.applying.history;
        let peers = self.peers.iter().filter(|peer| peer.contact.is_alive(base));
        let reached = peers.filter_map(|peer| history.newest_upto(peer.known_chosen));
        let common = reached.min_by_key(|checkpoint| checkpoint.slot);
        common.filter(|common| common.is_known()).unwrap_or_default()
    }

    /// Handles the running hash in a peer's heartbeat reply.
    pub(super) fn compare_with_peer(&mut self, base: &mut Base, peer: NodeId, theirs: LogHash) -> Transition {
        let own = base.applying.history.at(theirs.slot);
        let Some(progress) = self.peers.get_mut(peer) else {
            return Transition::Stay;
        };
        if !theirs.is_known() || theirs.slot < progress.compared.slot || planted::is(Bug::HashMismatchIgnored)
        {
            return Transition::Stay;
        }
        progress.compared = theirs;
        if own.differs(theirs) && !progress.differs {
            progress.differs = true;
            base.alarm(Alarm::HashesDiffer { slot: own.slot, peer });
        }
        if self.peers.iter().any(|peer| own.differs(peer.compared)) {
            self.resolve_mismatch(base, own)
        } else {
            Transition::Stay
        }
    }

    /// Resolves a hash mismatch at the slot of `own`, if one of the hashes has a quorum.
    fn resolve_mismatch(&self, base: &mut Base, own: LogHash) -> Transition {
        let has_quorum = |hash: u64| {
            let wanted = LogHash { hash, ..own };
            let agrees = |voter: &Member| {
                self.voter_satisfies(base, voter, |peer| peer.compared == wanted, own == wanted)
            };
            base.log.members().is_quorum(agrees) != planted::is(Bug::MajorityIsQuarantined)
        };
        let is_right = |compared: &LogHash| compared.slot == own.slot && has_quorum(compared.hash);
        let compared = self.peers.iter().map(|peer| peer.compared);
        let Some(right) = core::iter::once(own).chain(compared).find(is_right) else {
            return Transition::Stay;
        };
        if right != own {
            return Transition::Quarantine(Quarantine::Diverged { slot: own.slot });
        }
        let wrong =
            self.peers.iter().filter(|peer| peer.compared.differs(own)).map(|peer| peer.node).collect();
        base.send_all(wrong, Message::Diverged { ballot: self.ballot, right });
        Transition::Stay
    }
}
