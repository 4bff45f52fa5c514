//! Elections: how a replica asks for votes, and how it answers others who do.
//!
//! Whoever misses a leader first asks all voters whether they *would* promise, before it raises any ballot (the *pre-vote* of
//! Ongaro's dissertation, section 9.6): a node that cannot win disturbs nobody. If a quorum says yes, it stands as
//! [`Candidate`], with a ballot above all that were seen, and collects promises (phase 1 of Paxos). With a quorum of these, and
//! everything that any of those voters knows chosen, it leads.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{
    Base,
    alarm::Alarm,
    io::Output,
    message::Message,
    next::Next,
    promises::{Promises, is_quorum},
    report::{AcceptorId, Reported},
};
use crate::types::{Ballot, NodeId, Slot, StorageId, Time};

/// How far above its watermark a replica may plausibly hold entries, in addition to its window: after a crash the stored
/// watermark lags behind.
const MAX_PLAUSIBLE_TAIL: u64 = 1 << 20;

/// A question to all voters whether a candidacy has a chance.
#[derive(Clone, Debug, Hash)]
pub(super) struct PreVote {
    pub(super) ballot: Ballot,
    /// Who said yes, with which disk.
    granted: BTreeMap<NodeId, StorageId>,
}

impl PreVote {
    /// Asks the voters, if this node may and can lead. `in_vain` means that it has asked before and still nobody leads.
    pub(super) fn begin(base: &mut Base, in_vain: bool) -> Option<Self> {
        if !base.is_voter() {
            base.nudge_voters();
            return None;
        }
        if base.bound_until(None).is_some() {
            base.hasten_election();
            return None;
        }
        if !base.could_lead() {
            return None;
        }
        if in_vain {
            // Whoever was removed, and is not known any more, is answered when it has told where it was.
            base.nudge_voters();
        }
        let ballot = base.next_ballot()?;
        let others = base.log.members().voters().filter(|voter| *voter != base.identity.node).collect();
        base.send_all(others, Message::Canvass { ballot, chosen: base.log.chosen() });
        Some(Self { ballot, granted: BTreeMap::from([base.own()]) })
    }

    pub(super) fn on_granted(&mut self, base: &Base, (from, storage): AcceptorId) -> Next {
        self.granted.insert(from, storage);
        self.conclude(base)
    }

    /// Stands for election if a quorum has said yes.
    pub(super) fn conclude(&self, base: &Base) -> Next {
        if is_quorum(base.log.members(), |node| self.granted.get(&node).copied()) {
            Next::Stand { released: None, by_hand: false }
        } else {
            Next::Stay
        }
    }
}

/// Phase 1.
#[derive(Clone, Debug, Hash)]
pub(super) struct Candidate {
    pub(super) ballot: Ballot,
    /// What each voter has reported so far, this node included once its own promise is durable.
    pub(super) promises: Promises,
    ask_again_at: Time,
    /// The leader that has asked for this candidacy.
    released: Option<Ballot>,
    /// A user wants this node to lead.
    pub(super) by_hand: bool,
    /// The driver was told to reach the voters at the addresses of a membership that is only accepted, and may never be
    /// chosen.
    pub(super) reaches_accepted: bool,
}

impl Candidate {
    /// Begins phase 1 at a new ballot, unless a lease forbids it; `released` is the leader that asks for it, `by_hand` tells
    /// that a user does.
    pub(super) fn stand(base: &mut Base, released: Option<Ballot>, by_hand: bool) -> Option<Self> {
        if base.bound_until(released).is_some() {
            return None;
        }
        base.postpone_election();
        let ballot = base.next_ballot()?;
        base.log.promise_own(ballot);
        // A voter may have moved by a change that is accepted here, and perhaps chosen: its promise comes from there.
        let moved = base.log.accepted_membership().filter(|next| next.version > base.log.members().version);
        let reaches_accepted = moved.is_some();
        base.outputs.extend(moved.map(Output::Peers));
        let from = base.log.chosen().next();
        let voters = base.log.members().voters().map(|voter| (voter, from)).collect();
        base.ask_for_promises(ballot, voters, released);
        let promises = Promises::default();
        let ask_again_at = base.ask_again_at();
        Some(Self { ballot, promises, ask_again_at, released, by_hand, reaches_accepted })
    }

    /// This node's own promise is durable: it reports to itself.
    pub(super) fn on_own_promise(&mut self, base: &mut Base) -> Next {
        let chosen = base.log.chosen();
        let damaged = base.log.damage.lost_from(chosen.next()).collect();
        self.promises.take_own(base.own(), chosen, damaged);
        self.conclude(base)
    }

    pub(super) fn on_promise(
        &mut self,
        base: &mut Base,
        from: AcceptorId,
        chosen: Slot,
        reported: Reported,
        patience: Time,
    ) -> Next {
        if self.promises.take(from, chosen, base.log.chosen(), reported) {
            self.ask_again_at = base.ask_again_at();
            base.wait_until(Some(patience));
        }
        base.log.note_watermark(from.0, chosen);
        self.conclude(base)
    }

    /// Leads once a quorum has reported everything and all that any of them knows chosen is known here.
    pub(super) fn conclude(&self, base: &mut Base) -> Next {
        if !self.promises.are_complete(base.log.members(), base.log.chosen()) {
            return Next::Stay;
        }
        let is_too_low = self.ballot < base.log.membership().ballot || self.ballot.round < base.first_round();
        if is_too_low || !base.is_voter() {
            // The membership became known after the ballot was chosen.
            base.postpone_election();
            base.hasten_election();
            return Next::Follow(None);
        }
        Next::Lead
    }

    /// Asks again for promises, or chunks of them, that did not come; and for votes anew if nothing came for long.
    pub(super) fn on_time(&mut self, base: &mut Base) -> Next {
        if !self.promises.has(base.identity.node) {
            // A new ballot would not become durable any sooner.
            return Next::Stay;
        }
        if base.is_election_due() {
            return Next::PreVote;
        }
        if base.now >= self.ask_again_at {
            self.ask_again_at = base.ask_again_at();
            let missing = self.promises.missing(base.log.members(), base.log.chosen());
            base.ask_for_promises(self.ballot, missing, self.released);
        }
        Next::Stay
    }

    pub(super) fn deadline(&self, base: &Base) -> Option<Time> {
        let waits = self.promises.has(base.identity.node);
        let election_at = base.election_at().unwrap_or(self.ask_again_at);
        waits.then_some(self.ask_again_at.min(election_at))
    }
}

impl Base {
    /// The ballot to stand with: above every ballot seen.
    fn next_ballot(&mut self) -> Option<Ballot> {
        let Some(round) = self.log.highest_ballot().round.checked_add(1) else {
            self.alarm(Alarm::NoBallotLeft);
            return None;
        };
        Some(Ballot { round: round.max(self.first_round()), node: self.identity.node })
    }

    /// The lowest round that this node may use.
    fn first_round(&self) -> u64 {
        let member = self.log.members().member(self.identity.node);
        member.map_or(0, |member| member.first_round)
    }

    /// Asks these voters for promises, each from this slot on.
    pub(super) fn ask_for_promises(
        &mut self,
        ballot: Ballot,
        voters: Vec<(NodeId, Slot)>,
        released: Option<Ballot>,
    ) {
        for (voter, from) in voters {
            if voter != self.identity.node {
                self.send_when_durable(voter, Message::Prepare { ballot, from, released });
            }
        }
    }

    /// Whether an acceptor can hold the slots that it reports; raises an alarm if not.
    pub(super) fn is_plausible(&mut self, from: NodeId, chosen: Slot, reported: &Reported) -> bool {
        let last = chosen.plus(MAX_PLAUSIBLE_TAIL + 4 * self.config.max_window_entries as u64);
        let beyond = reported.slots().find(|slot| *slot > last);
        if let Some(slot) = beyond {
            self.alarm(Alarm::Implausible { from, slot });
        }
        beyond.is_none()
    }

    /// The leader that this node follows wants to be succeeded by it.
    pub(super) fn on_take_over(&mut self, ballot: Ballot, start: Slot, chosen: Slot, by_hand: bool) -> Next {
        // It may have left already, by a membership that this node knows.
        let has_left =
            self.leader().is_none() && self.log.followed().ballot == ballot && self.floor() <= ballot;
        let is_followed = self.leader() == Some(ballot);
        // A leader that is not followed (any more) has nothing to give.
        if !(is_followed || has_left) || !self.could_lead() {
            return Next::Stay;
        }
        if is_followed {
            self.hear_leader(ballot, start);
        }
        self.on_leader_watermark(ballot, chosen);
        Next::Stand { released: Some(ballot), by_hand }
    }
}
