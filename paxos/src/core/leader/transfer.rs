//! Leadership transfer (Ongaro, *Consensus: Bridging Theory and Practice*, section 3.10). The leader waits
//! until its successor holds the whole log durably, then tells it to start phase 1 immediately, without a
//! pre-vote.
//!
//! Proposals continue while the successor catches up. They pause only for the final step, which usually takes
//! two round trips and two disk writes. No timeout is involved unless the transfer fails, in which case the
//! leader abandons it after one election timeout and continues to lead.
//!
//! # Preferred leader
//!
//! A node that a client has explicitly named is preferred for as long as it leads and the voters and their
//! priorities do not change. Otherwise a voter with the highest priority is preferred; with
//! `balance_leaders`, groups are spread over those voters. A leader whose disk is stalled hands over
//! regardless.

use alloc::vec::Vec;

use super::{Leader, progress::Progress};
use crate::core::{Base, io::Token, message::Message, rejection::TransferRejection, transition::Transition};
use crate::planted;
use crate::types::{Member, Membership, NodeId, Role, Slot, Time};

/// How many election timeouts another node must remain preferred before leadership is transferred to it.
const PREFERENCE_TIMEOUTS: u32 = 4;
/// The wait of `PREFERENCE_TIMEOUTS` doubles after each failed transfer to a node, at most this many times.
const MAX_DOUBLINGS: u32 = 6;

/// The state of leadership transfer and leader preference.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct TransferState {
    open: Option<Transfer>,
    /// `TakeOver` has been sent, so this ballot can never hold a lease again.
    is_released: bool,
    /// Set when a client has explicitly asked for this node to lead: the voters and their priorities at that
    /// time.
    pinned_among: Option<Vec<(NodeId, u8)>>,
    /// The other node that is preferred as leader, if any.
    preferred: Option<NodeId>,
    preferred_since: Time,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Transfer {
    to: NodeId,
    /// A client explicitly named the successor.
    by_hand: bool,
    /// The last slot when the transfer began. Proposals pause once the successor holds it.
    target_slot: Slot,
    commands_wait: bool,
    /// When `TakeOver` was last sent. After the first one, the successor may take over at any time.
    take_over_sent_at: Option<Time>,
    give_up_at: Time,
}

impl TransferState {
    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn commands_wait(&self) -> bool {
        self.open.is_some_and(|transfer| transfer.commands_wait)
    }

    pub(super) fn has_released_lease(&self) -> bool {
        self.is_released && !planted::is("take_over_keeps_lease")
    }

    pub(super) fn deadline(&self, base: &Base) -> Option<Time> {
        let transfer = self.open?;
        let again_at = transfer.take_over_sent_at.map(|sent_at| sent_at.plus(base.config.heartbeat_interval));
        Some(again_at.map_or(transfer.give_up_at, |again_at| again_at.min(transfer.give_up_at)))
    }
}

fn priorities(members: &Membership) -> Vec<(NodeId, u8)> {
    members.voting().map(|member| (member.node, member.priority)).collect()
}

impl Leader {
    /// Handles a local request to transfer leadership, or to keep it on this node.
    pub(crate) fn transfer_for_user(&mut self, base: &mut Base, token: Token, to: Option<NodeId>) {
        let own = base.identity.node;
        if to == Some(own) {
            self.keep_leading(base);
            return base.end_transfer(token, Ok(own));
        }
        if !base.can_await_transfer(token) {
            return;
        }
        match self.begin_transfer(base, to, to.is_some()) {
            Ok(to) => base.await_transfer(token, to),
            Err(reason) => base.end_transfer(token, Err(reason)),
        }
    }

    /// Handles a peer's request to make `to` the leader.
    pub(crate) fn on_transfer_request(&mut self, base: &mut Base, from: NodeId, request: u64, to: NodeId) {
        match self.begin_transfer(base, Some(to), true) {
            Err(reason) => base.send(from, Message::TransferRefused { request, reason }),
            Ok(leader) if leader == base.identity.node => base.send(from, Message::LeadsOn { request }),
            // The requester observes success as a leader change.
            Ok(_) => {}
        }
    }

    /// Starts a transfer to `to`, or to the best successor if it is `None`, and returns the target. `by_hand`
    /// means that a client named the target.
    fn begin_transfer(
        &mut self,
        base: &Base,
        to: Option<NodeId>,
        by_hand: bool,
    ) -> Result<NodeId, TransferRejection> {
        if let Some(open) = &mut self.transfer.open {
            if to.is_some_and(|to| to != open.to) {
                return Err(TransferRejection::UnderWay { to: open.to });
            }
            open.by_hand |= by_hand;
            return Ok(open.to);
        }
        let to = match to {
            Some(node) if node == base.identity.node => {
                self.keep_leading(base);
                return Ok(node);
            }
            Some(node) => self.may_succeed(base, node).map(|_| node)?,
            None => self.best_successor(base).ok_or(TransferRejection::NobodyElse)?,
        };
        self.transfer.open = Some(Transfer {
            to,
            by_hand,
            target_slot: self.next.previous(),
            commands_wait: false,
            take_over_sent_at: None,
            give_up_at: base.now.plus(base.config.election_timeout),
        });
        Ok(to)
    }

    /// The last slot that `node` holds, or the reason why it cannot take over.
    fn may_succeed(&self, base: &Base, node: NodeId) -> Result<Slot, TransferRejection> {
        let voter = base.log.members().member(node).filter(|member| member.role == Role::Voter);
        let voter = voter.ok_or(TransferRejection::NotVoter { node })?;
        match self.peers.get(node).filter(|peer| peer.contact.is_alive(base) && peer.is_admitted_as(voter)) {
            None => Err(TransferRejection::NotAlive { node }),
            Some(peer) if !peer.contact.is_ready => Err(TransferRejection::NotReady { node }),
            Some(peer) => Ok(peer.holds()),
        }
    }

    /// The eligible voter with the highest priority. Ties go to the longest log.
    pub(super) fn best_successor(&self, base: &Base) -> Option<NodeId> {
        let members = base.log.members().members.iter();
        let fit = members.filter_map(|member| {
            let holds = self.may_succeed(base, member.node).ok()?;
            Some((member.priority, holds, member.node))
        });
        fit.max().map(|(.., node)| node)
    }

    pub(super) fn send_take_over(&mut self, base: &mut Base, to: NodeId, by_hand: bool) {
        self.transfer.is_released = true;
        let (ballot, start, chosen) = (self.ballot, self.start, base.log.chosen());
        base.send(to, Message::TakeOver { ballot, start, chosen, by_hand });
    }

    /// Advances the transfer in progress. Called after all inputs of a cycle have been processed.
    pub(crate) fn poll_transfer(&mut self, base: &mut Base) -> Transition {
        let Some(transfer) = &mut self.transfer.open else {
            return Transition::Stay;
        };
        if base.now >= transfer.give_up_at {
            return self.give_up_transfer(base);
        }
        let holds = self.peers.get(transfer.to).map_or(Slot::ZERO, Progress::holds);
        transfer.commands_wait |= holds >= transfer.target_slot;
        let has_all = holds >= self.next.previous();
        // While a membership is pending, it is not known which nodes may lead.
        if !transfer.commands_wait || !has_all || self.reconfiguration.bars_proposals() {
            // The successor may have lost its disk since `TakeOver` was sent.
            transfer.take_over_sent_at = None;
            return Transition::Stay;
        }
        if transfer
            .take_over_sent_at
            .is_none_or(|sent_at| base.now >= sent_at.plus(base.config.heartbeat_interval))
        {
            transfer.take_over_sent_at = Some(base.now);
            let Transfer { to, by_hand, .. } = *transfer;
            self.send_take_over(base, to, by_hand);
        }
        Transition::Stay
    }

    /// Abandons a transfer that has timed out.
    fn give_up_transfer(&mut self, base: &mut Base) -> Transition {
        // Paused proposals can resume.
        base.needs_flush = true;
        if let Some(transfer) = self.transfer.open.take() {
            base.nodes.on_transfer_failed(transfer.to, base.log.members());
        }
        base.transfer_failed(self.ballot);
        if !self.transfer.is_released || base.config.lease.is_none() {
            return Transition::Stay;
        }
        // The successor may still take over, so this ballot can never hold a lease again. Move to a new
        // ballot.
        if base.could_lead() {
            Transition::Campaign {
                released: Some(self.ballot),
                by_hand: self.transfer.pinned_among.is_some(),
            }
        } else {
            Transition::StepDown
        }
    }

    /// Starts a transfer if another node has been preferred for long enough. Called on every heartbeat.
    pub(super) fn follow_preference(&mut self, base: &Base) {
        if base.is_disk_stalled() {
            if self.others_have_working_quorum(base) {
                // An error means that a transfer is already in progress.
                let _ = self.begin_transfer(base, None, false);
            }
            return;
        }
        if self.reconfiguration.drain().is_some() {
            // A transfer would cause the pending membership change to be rejected.
            return;
        }
        let preferred = self.preferred_leader(base).filter(|node| *node != base.identity.node);
        if self.transfer.preferred != preferred {
            self.transfer.preferred = preferred;
            self.transfer.preferred_since = base.now;
        }
        let Some(node) = preferred else {
            return;
        };
        let doublings = base.nodes.failed_transfers(node).min(MAX_DOUBLINGS);
        let timeout = base.config.election_timeout * (PREFERENCE_TIMEOUTS << doublings);
        if base.now.since(self.transfer.preferred_since) >= timeout {
            self.transfer.preferred_since = base.now;
            // An error means that the node is no longer eligible or that a transfer is already in progress.
            let _ = self.begin_transfer(base, preferred, false);
        }
    }

    /// Whether the other voters can elect a leader without this node's disk: a quorum of them is ready, and has
    /// stored the first entry that this disk has not.
    fn others_have_working_quorum(&self, base: &Base) -> bool {
        let stuck = self.own_matched.next().min(self.next.previous());
        let works = |voter: &Member| self.may_succeed(base, voter.node).is_ok_and(|holds| holds >= stuck);
        base.log.members().is_quorum(works)
    }

    /// Records a client's request for this node to remain leader.
    pub(super) fn keep_leading(&mut self, base: &Base) {
        self.transfer.pinned_among = Some(priorities(base.log.members()));
    }

    /// The voter that should lead. This is the local node if a client asked for it and the voters have not
    /// changed since. Otherwise it is an eligible voter of the highest priority: the local node if possible
    /// or, with `balance_leaders`, the one selected by the group id. Ineligible voters take part in that
    /// selection and are then skipped, so that one voter's outage does not move the other voters' groups.
    pub(super) fn preferred_leader(&self, base: &Base) -> Option<NodeId> {
        let (own, members) = (base.identity.node, base.log.members());
        if self.transfer.pinned_among.as_ref().is_some_and(|voters| *voters == priorities(members)) {
            return Some(own);
        }
        let max_lag = base.config.max_window_entries as u64;
        let is_in_sync =
            |node| self.may_succeed(base, node).is_ok_and(|holds| base.log.chosen().since(holds) <= max_lag);
        let fit = |member: &&Member| member.node == own || is_in_sync(member.node);
        let highest = members.voting().filter(fit).map(|member| member.priority).max()?;
        let mut drawn: Vec<&Member> = members.voting().filter(|member| member.priority == highest).collect();
        if !base.config.balance_leaders && drawn.iter().any(|member| member.node == own) {
            return Some(own);
        }
        let mut ticket = base.log.group().0 as usize;
        while !drawn.is_empty() {
            let place = ticket % drawn.len();
            ticket /= drawn.len();
            let member = drawn.remove(place);
            if fit(&member) {
                return Some(member.node);
            }
        }
        None
    }
}
