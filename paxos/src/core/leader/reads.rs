//! Linearizable reads by read index (Ongaro, *Consensus: Bridging Theory and Practice*, section 6.4). The
//! leader records its commit index and confirms with a heartbeat round that it was still leader at that
//! point. The read then waits until the reading node has applied that index. All queued reads share one
//! round, which goes to a quorum of fast voters, and to all peers if that quorum is slow to reply.

use alloc::vec::Vec;

use super::{
    Leader,
    progress::{Progress, quorum_order},
};
use crate::core::{Base, requests::Requester};
use crate::planted;
use crate::types::{NodeId, Slot, Time};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LeaderReads {
    /// `ReadIndex` requests from peers. Local reads are queued in `requests`.
    waiting: Vec<Requester>,
    round: Option<Round>,
}

/// The reads that one heartbeat round confirms.
#[derive(Clone, Debug, Hash)]
struct Round {
    /// A quorum must answer this heartbeat round or a later one.
    heartbeat: u64,
    index: Slot,
    requesters: Vec<Requester>,
    /// When to send the heartbeat to all peers, if it went only to a quorum.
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
    pub(crate) fn on_read_index(&mut self, base: &mut Base, requester: Requester) {
        if self.reads.waiting.len() < base.config.max_pending_reads {
            self.reads.waiting.push(requester);
        } else {
            base.answer_read(requester, None);
        }
    }

    /// Starts a round for the queued reads, or extends the current round to all peers if it is overdue.
    pub(crate) fn serve_reads(&mut self, base: &mut Base) {
        if let Some(round) = &mut self.reads.round {
            // The selected voters have not replied in time, so ask all peers.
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
        let mut requesters = core::mem::take(&mut self.reads.waiting);
        requesters.extend(base.requests.reads.take_waiting().map(Requester::Own));
        let enough = self.quick_quorum(base);
        let widen_at = enough.as_ref().map(|_| base.now.plus(base.config.heartbeat_interval / 10));
        let heartbeat = self.heartbeats.round + 1;
        self.reads.round = Some(Round { heartbeat, index, requesters, widen_at });
        self.heartbeat_to(base, |node| enough.as_ref().is_none_or(|voters| voters.contains(&node)));
        self.confirm_reads(base);
    }

    /// The fastest peers that form a quorum with this node. Returns `None` if too few are available or the
    /// membership is changing.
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
            // Avoid peers with delayed entries, which would have to be sent before the heartbeat.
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

    /// Completes the current round if a quorum has answered its heartbeat.
    pub(super) fn confirm_reads(&mut self, base: &mut Base) {
        let Some(Round { heartbeat, .. }) = self.reads.round else { return };
        let has_answered =
            |members| self.has_quorum(base, members, |peer| peer.contact.answered >= heartbeat);
        let is_confirmed = self.reconfiguration.electorates(base.log.members()).all(has_answered);
        let Some(round) = self.reads.round.take_if(|_| is_confirmed || planted::is("read_without_quorum"))
        else {
            return;
        };
        for requester in round.requesters {
            if let Requester::Peer { node, .. } = requester {
                self.notify_commit(node);
            }
            base.answer_read(requester, Some(round.index));
        }
    }

    /// Fails all pending read index requests when the leadership ends. Each requester retries with the next
    /// leader.
    pub(super) fn give_up_reads(&mut self, base: &mut Base) {
        let LeaderReads { waiting, round } = core::mem::take(&mut self.reads);
        for requester in round.map(|round| round.requesters).into_iter().flatten().chain(waiting) {
            base.answer_read(requester, None);
        }
    }
}
