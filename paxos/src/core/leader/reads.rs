//! Linearizable reads by read index (Ongaro: *Consensus: Bridging Theory and Practice*, section 6.4): the leader takes
//! its watermark, proves by a heartbeat round that it still was leader then, and the read waits until the reading node
//! has applied that far. One round is shared by all reads that wait, and asks as many voters as are needed: quick
//! ones, and all of them if that takes long.

use alloc::vec::Vec;

use super::{
    Leader,
    progress::{Progress, quorum_order},
};
use crate::core::{Base, requests::Asker};
use crate::planted;
use crate::types::{NodeId, Slot, Time};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LeaderReads {
    /// Questions of other nodes; this node's own reads wait elsewhere.
    waiting: Vec<Asker>,
    round: Option<Round>,
}

/// The reads that the same heartbeat serves.
#[derive(Clone, Debug, Hash)]
struct Round {
    /// The heartbeat that proves it.
    heartbeat: u64,
    index: Slot,
    askers: Vec<Asker>,
    /// When everybody is asked, if only some were.
    widen_at: Option<Time>,
}

impl LeaderReads {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.round.as_ref()?.widen_at
    }
}

impl Leader {
    pub(crate) fn on_read_index(&mut self, base: &mut Base, asker: Asker) {
        if self.reads.waiting.len() < base.config.max_pending_reads {
            self.reads.waiting.push(asker);
        } else {
            base.answer_read(asker, None);
        }
    }

    /// Begins a round for the reads that wait, and asks more voters if the open one takes long.
    pub(crate) fn serve_reads(&mut self, base: &mut Base) {
        if let Some(round) = &mut self.reads.round {
            // The voters that were asked have not answered in time: perhaps others do.
            if round.widen_at.take_if(|at| *at <= base.now).is_some() {
                self.heartbeat_to(base, |_| true);
            }
            return;
        }
        let index = base.log.chosen();
        let is_known = index >= self.inherited || planted::is("read_before_inherited");
        if !is_known || (self.reads.waiting.is_empty() && !base.requests.reads.has_waiting()) {
            return;
        }
        let mut askers = core::mem::take(&mut self.reads.waiting);
        askers.extend(base.requests.reads.take_waiting().map(Asker::Own));
        let enough = self.quick_quorum(base);
        let widen_at = enough.as_ref().map(|_| base.now.plus(base.config.heartbeat_interval / 10));
        let heartbeat = self.heartbeats.round + 1;
        self.reads.round = Some(Round { heartbeat, index, askers, widen_at });
        self.heartbeat_to(base, |node| enough.as_ref().is_none_or(|voters| voters.contains(&node)));
        self.confirm_reads(base);
    }

    /// The quickest voters whose answers are enough to prove that this node leads; `None` if there are too few, or if the
    /// voters are about to change.
    fn quick_quorum(&self, base: &Base) -> Option<Vec<NodeId>> {
        if self.reconfiguration.bars_proposals() {
            return None;
        }
        let (members, own, now) = (base.log.members(), base.own(), base.now);
        let needed = members.quorum() - usize::from(members.may_vote(own.0, own.1));
        let counting = members.voting().filter_map(|voter| self.counting_voter(voter));
        let prompt = counting.filter(|peer| peer.sending.is_possible());
        let quickest = prompt.clone().map(|peer| peer.contact.answers_after(now)).min().unwrap_or_default();
        let rank = |peer: &Progress| {
            // Others would first have to be sent the entries that they were left out of.
            let lacks_entries = peer.sending.left_out && peer.sending.next < self.next;
            (
                lacks_entries,
                quorum_order(peer.contact.answers_after(now), quickest, peer.node, own.0),
                peer.node,
            )
        };
        let mut voters: Vec<_> = prompt.map(rank).collect();
        voters.sort_unstable();
        (voters.len() >= needed).then(|| voters.into_iter().take(needed).map(|(.., node)| node).collect())
    }

    /// Answers the reads of the open round if a quorum has answered its heartbeat.
    pub(super) fn confirm_reads(&mut self, base: &mut Base) {
        let Some(Round { heartbeat, .. }) = self.reads.round else { return };
        let has_answered =
            |members| self.has_quorum(base, members, |peer| peer.contact.answered >= heartbeat);
        let is_confirmed = self.reconfiguration.electorates(base.log.members()).all(has_answered);
        let Some(round) = self.reads.round.take_if(|_| is_confirmed || planted::is("read_without_quorum"))
        else {
            return;
        };
        for asker in round.askers {
            if let Asker::Peer { node, .. } = asker {
                self.tell_soon(node);
            }
            base.answer_read(asker, Some(round.index));
        }
    }

    /// This leadership ends: own reads wait for the next leader, peers are told to.
    pub(super) fn give_up_reads(&mut self, base: &mut Base) {
        let LeaderReads { waiting, round } = core::mem::take(&mut self.reads);
        for asker in round.map(|round| round.askers).into_iter().flatten().chain(waiting) {
            base.answer_read(asker, None);
        }
    }
}
