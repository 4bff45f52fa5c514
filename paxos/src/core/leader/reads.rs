//! Linearizable reads by read index (Ongaro, *Consensus: Bridging Theory and Practice*, section 6.4). The
//! leader records its commit index and confirms with a heartbeat round that it was still leader at that
//! point. The read then waits until the reading node has applied that index.
//!
//! All queued reads share one round, and [rounds may overlap](ReadRounds). A round goes to a quorum of fast
//! voters, and to all peers if that quorum is slow to reply. A follower's read needs no round if its
//! [`Endorsement`] completes a quorum. For the safety argument, see `paxos/book/internals/protocol.md#reads`.
//!
//! That argument also covers these cases:
//!
//! | case | why the argument holds |
//! |---|---|
//! | A message is delayed, duplicated or retransmitted. | An endorsement names its ballot and its request, whose reads are fixed before it is first sent. Request ids are not reused after a restart. |
//! | A promise is not durable yet. | It already stops the voter from confirming lower ballots. If a crash loses it, nobody has counted it. |
//! | The follower is a learner, has a disk that is not admitted, or is excluded. | The leader decides by its own membership and evidence whether the sender counts, as for a vote. A quarantined replica sends nothing. |
//! | A membership change is pending. | Both the old and the new voters must confirm. From when it is chosen until the new voters have promised, no read gets a commit index, by (1). |
//! | A disk is lost before its storage id is recorded, or is rolled back unnoticed. | It does not hold: the voter has forgotten its promise, which endangers writes too. |

use alloc::vec::Vec;
use core::{mem, time::Duration};

use bytes::Bytes;

use super::{
    Leader,
    progress::{Progress, quorum_order},
    stage::Stage,
};
use crate::core::{
    Base,
    io::Receivers,
    report::AcceptorId,
    requests::{Endorsement, ReadRounds, Requester},
};
use crate::types::{Slot, Time};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LeaderReads {
    /// `ReadIndex` requests from peers. Local reads are queued in `requests`.
    waiting: Vec<Requester>,
    /// Each is numbered with its heartbeat round. A quorum must answer that round or a later one.
    rounds: ReadRounds<Round>,
    /// The latest endorsement. One is enough, because its request arrives right behind it; a request that
    /// misses its endorsement joins a round.
    endorsed: Option<(AcceptorId, Endorsement)>,
}

/// The reads that one heartbeat round confirms.
#[derive(Clone, Debug, Hash)]
struct Round {
    index: Slot,
    requesters: Vec<Requester>,
    /// When to send a heartbeat to all peers, if this one went only to a quorum.
    widen_at: Option<Time>,
}

impl LeaderReads {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty()
    }

    fn widen_at(&self) -> Option<Time> {
        self.rounds.oldest()?.1.widen_at
    }
}

impl Leader {
    pub(crate) fn on_endorsement(&mut self, sender: AcceptorId, payload: &[Bytes]) {
        self.reads.endorsed = Endorsement::decode(payload).map(|endorsement| (sender, endorsement));
    }

    pub(crate) fn on_read_index(&mut self, base: &mut Base, sender: AcceptorId, request: u64) {
        let (node, storage) = sender;
        let requester = Requester::Peer { node, number: request };
        let is_endorsed =
            self.reads.endorsed.take() == Some((sender, Endorsement { ballot: self.ballot, request }));
        let is_sender = |peer: &Progress| peer.node == node && peer.storage == Some(storage);
        if is_endorsed && self.knows_read_index(base) && self.is_confirmed(base, is_sender) {
            self.grant_read(base, requester, base.log.chosen());
        } else if self.reads.waiting.len() < base.config.max_pending_reads {
            self.reads.waiting.push(requester);
        } else {
            base.answer_read(requester, None);
        }
    }

    /// Whether the commit index covers everything that was chosen at lower ballots. An earlier leader may have
    /// continued after an inherited membership, which only the promises of the new voters reveal.
    fn knows_read_index(&self, base: &Base) -> bool {
        let lacks_promises =
            matches!(self.reconfiguration.stage, Stage::Chosen { .. } | Stage::Leaving { .. });
        base.log.chosen() >= self.inherited && !lacks_promises
    }

    /// Whether this node and the peers that satisfy `confirms` are a quorum of every membership in play.
    fn is_confirmed(&self, base: &Base, confirms: impl Fn(&Progress) -> bool) -> bool {
        let mut electorates = self.reconfiguration.electorates(base.log.members());
        electorates.all(|members| self.has_quorum(base, members, &confirms))
    }

    /// When to start a round for the queued reads, if there are any.
    fn next_round_at(&self, base: &Base) -> Option<Time> {
        let has_waiting = !self.reads.waiting.is_empty() || base.requests.reads.has_waiting();
        if has_waiting && self.knows_read_index(base) {
            self.reads.rounds.next_at(&base.config)
        } else {
            None
        }
    }

    pub(super) fn reads_deadline(&self, base: &Base) -> Option<Time> {
        // Without a round in flight, a read that can be served never waits.
        let (_, oldest) = self.reads.rounds.oldest()?;
        oldest.widen_at.into_iter().chain(self.next_round_at(base)).min()
    }

    /// Starts a round for the queued reads, and asks all peers if the selected voters have not replied in time.
    pub(crate) fn serve_reads(&mut self, base: &mut Base) {
        if self.next_round_at(base).is_some_and(|at| at <= base.now) {
            self.start_round(base);
        }
        if self.reads.widen_at().is_some_and(|at| at <= base.now) {
            self.reads.rounds.iter_mut().for_each(|round| round.widen_at = None);
            self.heartbeat_to(base, |_| true);
        }
    }

    fn start_round(&mut self, base: &mut Base) {
        let mut requesters = mem::take(&mut self.reads.waiting);
        requesters.extend(base.requests.reads.take_waiting().map(Requester::Own));
        let quorum = self.quick_quorum(base);
        let interval = base.config.heartbeat_interval;
        let widen_at = quorum.as_ref().map(|(_, round_trip)| {
            base.now.plus(round_trip.saturating_add(*round_trip / 2).clamp(interval / 10, interval))
        });
        let round = Round { index: base.log.chosen(), requesters, widen_at };
        self.reads.rounds.start(self.heartbeats.round + 1, base.now, round);
        self.heartbeat_to(base, |node| quorum.as_ref().is_none_or(|(voters, _)| voters.contains(&node)));
        self.confirm_reads(base);
    }

    /// The fastest peers that form a quorum with this node, and the round-trip time of the slowest of them.
    /// Returns `None` if too few are available or the membership is changing.
    fn quick_quorum(&self, base: &Base) -> Option<(Receivers, Duration)> {
        if self.reconfiguration.bars_proposals() {
            return None;
        }
        let members = base.log.members();
        let own = base.own();
        let now = base.now;
        let needed = members.quorum() - usize::from(members.may_vote(own.0, own.1));
        let counting = members.voting().filter_map(|voter| self.counting_voter(voter));
        let prompt = counting.filter(|peer| peer.sending.is_possible());
        let quickest = prompt.clone().map(|peer| peer.contact.answers_after(now)).min().unwrap_or_default();
        let rank = |peer: &Progress| {
            let round_trip = peer.contact.answers_after(now);
            let (lateness, place) = quorum_order(round_trip, quickest, peer.node, own.0);
            // Avoid peers with delayed entries, which would have to be sent before the heartbeat.
            let lacks_entries = peer.sending.left_out && peer.sending.next < self.next;
            (lateness, lacks_entries, place, peer.node, round_trip)
        };
        let mut voters: Vec<_> = prompt.map(rank).collect();
        voters.sort_unstable();
        let selected = voters.get(..needed)?.iter();
        let slowest = selected.clone().map(|(.., round_trip)| *round_trip).max().unwrap_or_default();
        Some((selected.map(|(.., node, _)| *node).collect(), slowest))
    }

    /// Completes the rounds that a quorum has answered.
    pub(super) fn confirm_reads(&mut self, base: &mut Base) {
        while let Some((heartbeat, _)) = self.reads.rounds.oldest()
            && self.is_confirmed(base, |peer| peer.contact.answered >= heartbeat)
            && let Some(Round { index, requesters, .. }) = self.reads.rounds.end_oldest()
        {
            // The current voters cannot tell what another leader has had chosen up to their membership entry.
            let floor = base.log.membership().at;
            for requester in requesters {
                self.grant_read(base, requester, index.max(floor));
            }
        }
    }

    fn grant_read(&mut self, base: &mut Base, requester: Requester, index: Slot) {
        if let Requester::Peer { node, .. } = requester {
            self.notify_commit(node);
        }
        base.answer_read(requester, Some(index));
    }

    /// Fails all pending read index requests when the leadership ends. Each requester retries with the next
    /// leader.
    pub(super) fn give_up_reads(&mut self, base: &mut Base) {
        let LeaderReads { waiting, mut rounds, .. } = mem::take(&mut self.reads);
        for requester in rounds.end_upto(u64::MAX).flat_map(|round| round.requesters).chain(waiting) {
            base.answer_read(requester, None);
        }
    }
}
