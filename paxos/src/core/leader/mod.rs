//! The leader: phase 2 of Paxos. It assigns slots to commands, replicates the entries and counts the votes.
//!
//! | module | responsibility |
//! |---|---|
//! | [`proposing`] | batches local and forwarded commands into entries |
//! | [`replication`] | decides when each peer is sent entries and the commit index |
//! | [`heartbeats`] | heartbeats, the quorum check and the lease |
//! | [`reads`] | confirms leadership for linearizable reads |
//! | [`reconfigure`], [`stage`], [`changes`] | membership changes |
//! | [`placement`], [`transfer`] | whether to transfer leadership, and how |
//! | [`waiting`] | yields after a wait without progress |
//! | [`quiescence`] | quiesces an idle group |
//! | [`audit`], [`rollback`] | detects diverged peers and disk rollbacks |
//! | [`progress`] | per-peer replication state |

mod audit;
mod changes;
mod heartbeats;
mod placement;
mod progress;
mod proposing;
mod quiescence;
mod reads;
mod reconfigure;
mod replication;
mod reported;
mod rollback;
mod stage;
mod transfer;
mod waiting;

use alloc::{collections::BTreeMap, vec::Vec};

pub(super) use self::stage::ChangeRequest;
use self::{
    heartbeats::Heartbeats,
    progress::{Progress, ProgressTable},
    proposing::Intake,
    quiescence::Quiescence,
    reads::LeaderReads,
    replication::Delays,
    stage::Reconfiguration,
    transfer::TransferState,
    waiting::Wait,
};
use super::{
    Base,
    log::NewlyChosen,
    placement::Policy,
    promises::Promises,
    report::{AcceptorId, HeartbeatState, LogHash},
    snapshots::Laggard,
    status::PeerStatus,
    transition::Transition,
};
use crate::planted::{self, Bug};
use crate::types::{Accepted, Ballot, Entry, Member, Membership, NodeId, Slot, Time};

/// The state that only a leader has. Invariant: `start <= chosen + 1 <= next`.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Leader {
    ballot: Ballot,
    /// When this leadership began.
    since: Time,
    /// The first slot of this leadership. All lower slots were chosen when it began.
    start: Slot,
    /// The next slot to assign.
    next: Slot,
    /// The last slot inherited from earlier leaders. Reads wait until it is chosen.
    inherited: Slot,
    peers: ProgressTable,
    /// The slot up to which this node has durably accepted its own entries.
    own_matched: Slot,
    /// Bytes of proposed entries above the commit index.
    in_flight_bytes: usize,
    intake: Intake,
    delays: Delays,
    heartbeats: Heartbeats,
    reads: LeaderReads,
    reconfiguration: Reconfiguration,
    policy: Policy,
    transfer: TransferState,
    quiescence: Quiescence,
    wait: Option<Wait>,
}

/// Lifecycle and timers.
impl Leader {
    /// Becomes leader after phase 1: re-proposes the inherited entries and sends a heartbeat. `by_hand` means
    /// that a client explicitly asked for this node to lead.
    pub(super) fn begin(base: &mut Base, ballot: Ballot, mut promises: Promises, by_hand: bool) -> Self {
        let chosen = base.log.chosen();
        let now = base.now;
        let start = chosen.next();
        promises.add_own(base.log.from(start));
        let mut leader = Self {
            ballot,
            since: now,
            start,
            next: start,
            // Includes damaged slots, which re-proposing repairs.
            inherited: promises.last().max(chosen),
            own_matched: chosen,
            reconfiguration: Reconfiguration { promises, ..Reconfiguration::default() },
            ..Self::default()
        };
        leader.add_peers(base, base.log.members());
        if by_hand {
            leader.keep_leading(base);
        }
        base.log.begin_to_follow(ballot, start);
        base.set_leader(Some(ballot));
        leader.adopt(base);
        leader.heartbeat(base);
        leader
    }

    /// Ends this leadership, and completes or requeues the requests that were waiting for it.
    pub(super) fn end(mut self, base: &mut Base) {
        self.give_up_change(base);
        self.give_up_reads(base);
        base.applying.take_awaited().for_each(drop);
    }

    pub(super) const fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(super) fn on_time(&mut self, base: &mut Base) -> Transition {
        if self.is_quiesced() || base.now < self.heartbeats.next_at {
            return Transition::Stay;
        }
        if !self.was_followed(base) {
            return Transition::StepDown;
        }
        if self.has_waited_too_long(base) {
            return Transition::Yield;
        }
        if let Some(next) = self.own_change(base) {
            self.propose_membership(base, &next, None);
        }
        self.overwrite_stale_tails(base);

        self.send_keepalives(base);
        let due = self.heartbeats.next_at;
        self.heartbeat_or_quiesce(base);
        self.review_placement(base, due);
        Transition::Stay
    }

    pub(super) fn deadline(&self, base: &Base) -> Option<Time> {
        let heartbeat_at = (!self.is_quiesced()).then_some(self.heartbeats.next_at);
        let times = [heartbeat_at, self.reconfiguration.deadline(), self.reads_deadline(base)];
        let times = times.into_iter().chain(self.delays.deadlines()).chain([self.transfer.deadline(base)]);
        times.flatten().min()
    }
}

/// The leader's view of its peers.
impl Leader {
    /// Whether `voter`'s vote counts and it satisfies a condition: `of_self` if it is this node, otherwise
    /// `of_peer`.
    fn voter_satisfies(
        &self,
        base: &Base,
        voter: &Member,
        of_peer: impl Fn(&Progress) -> bool,
        of_self: bool,
    ) -> bool {
        if voter.node == base.identity.node {
            return voter.admits(base.identity.storage) && of_self;
        }
        self.counting_voter(voter).is_some_and(of_peer)
    }

    /// Whether a quorum of `members` satisfies `holds`. This node always satisfies it.
    fn has_quorum(&self, base: &Base, members: &Membership, holds: impl Fn(&Progress) -> bool) -> bool {
        members.is_quorum(|voter| self.voter_satisfies(base, voter, &holds, true))
    }

    /// The progress of a voter whose vote counts: it runs on the disk that the membership admits for it.
    fn counting_voter(&self, voter: &Member) -> Option<&Progress> {
        self.peers.get(voter.node).filter(|peer| peer.is_admitted_as(voter))
    }

    fn is_alive(&self, base: &Base, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.contact.is_alive(base))
    }

    /// Each peer's log position, for deciding how far to trim.
    pub(super) fn laggards(&self, base: &Base) -> Vec<Laggard> {
        let laggard = |peer: &Progress| Laggard {
            node: peer.node,
            has: peer.contact.is_heard.then_some(peer.known_chosen),
            is_alive: !peer.contact.is_overdue(base),
        };
        self.peers.iter().map(laggard).collect()
    }

    pub(super) fn peers_status(&self, base: &Base, now: Time) -> BTreeMap<NodeId, PeerStatus> {
        let status = |peer: &Progress| {
            let heard_before = peer.contact.is_heard.then(|| now.since(peer.contact.at));
            // A quiesced group sends no heartbeats, so use the node-level failure detector.
            let alive = heard_before.is_some_and(|ago| {
                if self.is_quiesced() {
                    base.nodes.is_alive(peer.node)
                } else {
                    ago < base.config.election_timeout
                }
            });
            (peer.node, PeerStatus { matched: peer.holds(), alive, heard_before })
        };
        self.peers.iter().map(status).collect()
    }

    pub(super) fn window_entries(&self, base: &Base) -> usize {
        self.next.previous().since(base.log.chosen()) as usize
    }
}

/// Slot assignment and vote counting.
impl Leader {
    /// Assigns the next slot to `entry`. The leader's own vote counts only once the write is durable.
    fn assign(&mut self, base: &mut Base, entry: Entry) {
        self.in_flight_bytes += entry.size();
        self.delays.copy_bytes += entry.size();
        base.log.put(self.next, Accepted { ballot: self.ballot, entry });
        self.next = self.next.next();
    }

    /// Handles a peer's acknowledgement of all slots up to `upto`.
    pub(super) fn on_accepted(&mut self, base: &mut Base, sender: AcceptorId, upto: Slot, chosen: Slot) {
        let Some(peer) = self.peers.sender(sender) else { return };
        peer.acknowledged(upto, chosen, base.now);
        self.count_votes(base);
        base.log.note_commit_index(sender.0, chosen);
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        base: &mut Base,
        sender: AcceptorId,
        pulse: HeartbeatState,
    ) -> Transition {
        let (from, storage) = sender;
        let Some(peer) = self.peers.get_mut(from) else {
            return Transition::Stay;
        };
        // Only a reply to a newer heartbeat proves that the disk has changed. An older reply may be stale.
        if *peer.storage.get_or_insert(storage) != storage {
            if pulse.round <= peer.contact.answered {
                return Transition::Stay;
            }
            let storage = Some(storage);
            let missed = base.log.chosen();
            *peer = Progress { storage, missed, ..Progress::new(from, self.start, 0, base.now) };
        }
        if pulse.round > peer.contact.answered && !planted::is(Bug::RestartedVoterIsIgnored) {
            peer.note_incarnation(&pulse);
        }
        // A heartbeat whose send time is no longer retained is too old to extend the lease.
        let granted = self.heartbeats.sent_at(pulse.round).filter(|_| pulse.leased);
        let now = base.now;
        peer.acknowledged(pulse.accepted, pulse.chosen, now);
        let is_behind =
            peer.heartbeat_answered(pulse.round, pulse.received, now) || peer.sending.learning.is_some();
        let contact = &mut peer.contact;
        contact.granted = contact.granted.max(granted);
        if pulse.leased && planted::is(Bug::LeaseFromArrival) {
            contact.granted = Some(now);
        }
        if pulse.round >= contact.answered {
            contact.answered = pulse.round;
            contact.is_ready = pulse.ready;
            // Until it has learned the membership, a new disk may take itself for an initial voter.
            let current = base.log.membership();
            let member = current.membership.member(from);
            let is_new_disk = member.zip(peer.storage).is_some_and(|(member, disk)| !member.admits(disk));
            peer.has_state =
                pulse.checkpoint != LogHash::NO_STATE && (!is_new_disk || pulse.chosen >= current.at);
            peer.last_stored = pulse.life.holds.slot;
            peer.is_syncing = pulse.received > pulse.accepted.max(pulse.chosen);
        }
        if is_behind {
            self.review_backlog(base, from);
        }
        self.count_votes(base);
        base.log.note_commit_index(from, pulse.chosen);
        self.time_quorum(base);
        self.confirm_reads(base);
        self.compare_with_peer(base, from, pulse.checkpoint)
    }

    /// This node's own accepts up to `upto` are durable.
    pub(super) fn on_own_accepted(&mut self, base: &mut Base, upto: Slot) {
        self.own_matched = self.own_matched.max(upto);
        self.count_votes(base);
    }

    /// Advances the commit index slot by slot, while a quorum of the membership in effect at that slot has
    /// accepted it.
    fn count_votes(&mut self, base: &mut Base) {
        while self.is_next_chosen(base, base.log.chosen() < self.own_matched) {
            let newly = base.advance_chosen();
            self.on_chosen(base, newly);
        }
    }

    /// Whether the slot after the commit index is proposed and has a quorum. `own_voted` says whether to
    /// count this node's vote.
    pub(super) fn is_next_chosen(&self, base: &Base, own_voted: bool) -> bool {
        let slot = base.log.chosen().next();
        if slot >= self.next {
            return false;
        }
        // An earlier incarnation applied this slot, so phase 1 found the chosen value. Votes may never come: a voter
        // may first need a snapshot, and none can be taken while the database is ahead of the commit index.
        if own_voted && slot <= base.applying.applied_earlier.min(self.inherited) {
            return true;
        }
        base.log
            .electorate()
            .is_quorum(|voter| self.voter_satisfies(base, voter, |peer| peer.voted(slot), own_voted))
    }

    /// Updates the window after the commit index advanced by one slot, and schedules notifying the peers.
    fn on_chosen(&mut self, base: &mut Base, newly: NewlyChosen) {
        let NewlyChosen { slot, bytes, changes_members } = newly;
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        self.delays.on_chosen(base, slot.next() < self.next);
        if changes_members {
            self.on_change_chosen(base);
            self.delays.end(base.now);
        }
    }

    /// Handles entries that were learned from a peer instead of being chosen by this leader's own vote count.
    pub(super) fn on_learned(
        &mut self,
        base: &mut Base,
        newly: &[NewlyChosen],
        is_other: bool,
    ) -> Transition {
        if is_other || newly.iter().any(|newly| newly.changes_members) {
            // A leader with a higher ballot exists and may be far ahead.
            return Transition::Follow(None);
        }
        if newly.last().is_some_and(|newly| newly.slot >= self.next) {
            // Replication would send the entry at this ballot, without the promises that a proposal needs.
            return Transition::Follow(None);
        }
        for newly in newly {
            self.on_chosen(base, *newly);
        }
        Transition::Stay
    }

    /// Whether every entry that may have been chosen under an earlier leader has been re-proposed, and
    /// nothing blocks proposals.
    pub(super) fn has_adopted(&self) -> bool {
        !self.reconfiguration.bars_proposals() && self.next > self.inherited
    }

    /// Whether every inherited entry is chosen and nothing blocks proposals.
    fn is_established(&self, base: &Base) -> bool {
        self.has_adopted() && base.log.chosen() >= self.inherited
    }

    /// Whether a membership change or leadership transfer is in progress, or the leader is waiting for more
    /// promises.
    const fn is_in_transition(&self) -> bool {
        !self.reconfiguration.is_steady() || self.transfer.is_open()
    }

    /// Pauses replication to `peer` until it answers a later heartbeat.
    pub(super) fn pause(&mut self, peer: NodeId) {
        if let Some(progress) = self.peers.get_mut(peer) {
            progress.sending.pause(self.heartbeats.round);
            // Another voter must replace it in the quorum.
            self.delays.ask_all_now();
        }
    }

    /// Whether every proposed entry is chosen and no request or notification is pending.
    fn is_idle(&self, base: &Base) -> bool {
        base.has_nothing_to_do()
            && self.next.previous() == base.log.chosen()
            && self.intake.is_empty()
            && self.delays.are_over()
            && self.reads.is_idle()
            && !self.is_in_transition()
    }
}
