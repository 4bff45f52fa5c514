//! Leadership transfer (Ongaro, *Consensus: Bridging Theory and Practice*, section 3.10). The leader waits
//! until its successor holds the whole log durably, then tells it to start phase 1 immediately, without a
//! pre-vote.
//!
//! Proposals continue while the successor catches up. They pause only for the final step, which usually takes
//! two round trips and two disk writes. No timeout is involved unless the transfer fails, in which case the
//! leader abandons it after one election timeout and continues to lead.

use core::time::Duration;

use super::Leader;
use crate::core::{
    Base,
    io::Token,
    message::Message,
    placement::{HandoverReason, Signal},
    rejection::TransferRejection,
    transition::Transition,
};
use crate::types::{NodeId, Role, Slot, Time};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct TransferState {
    open: Option<Transfer>,
    /// `TakeOver` has been sent, so this ballot can never hold a lease again.
    is_released: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Transfer {
    to: NodeId,
    reason: HandoverReason,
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
        self.is_released
    }

    pub(super) fn deadline(&self, base: &Base) -> Option<Time> {
        let transfer = self.open?;
        let again_at = transfer.take_over_sent_at.map(|sent_at| sent_at.plus(base.config.heartbeat_interval));
        Some(again_at.map_or(transfer.give_up_at, |again_at| again_at.min(transfer.give_up_at)))
    }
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
        match self.begin_transfer(base, to) {
            Ok(to) => base.await_transfer(token, to),
            Err(reason) => base.end_transfer(token, Err(reason)),
        }
    }

    /// Handles a peer's request to make `to` the leader.
    pub(crate) fn on_transfer_request(&mut self, base: &mut Base, from: NodeId, request: u64, to: NodeId) {
        match self.begin_transfer(base, Some(to)) {
            Err(reason) => base.send(from, Message::TransferRefused { request, reason }),
            Ok(leader) if leader == base.identity.node => base.send(from, Message::LeadsOn { request }),
            // The requester observes success as a leader change.
            Ok(_) => {}
        }
    }

    /// Starts a client's transfer to `to`, or to the best successor if it is `None`, and returns the target.
    fn begin_transfer(&mut self, base: &Base, to: Option<NodeId>) -> Result<NodeId, TransferRejection> {
        if let Some(open) = &mut self.transfer.open {
            if to.is_some_and(|to| to != open.to) {
                return Err(TransferRejection::UnderWay { to: open.to });
            }
            if to.is_some() {
                open.reason = HandoverReason::Requested;
            }
            return Ok(open.to);
        }
        let reason = if to.is_some() { HandoverReason::Requested } else { HandoverReason::Retired };
        let to = match to {
            Some(node) if node == base.identity.node => {
                self.keep_leading(base);
                return Ok(node);
            }
            Some(node) => self.may_succeed(base, node).map(|_| node)?,
            None => self.best_successor(base).ok_or(TransferRejection::NobodyElse)?,
        };
        self.open_transfer(base, to, reason);
        Ok(to)
    }

    pub(super) fn open_transfer(&mut self, base: &Base, to: NodeId, reason: HandoverReason) {
        let timeout = base.config.election_timeout;
        // A slow leader's messages are late, and so is the news of its successor.
        let round_trip = match reason {
            HandoverReason::Latency { before, .. } => before.min(timeout * 4),
            _ => Duration::ZERO,
        };
        self.transfer.open = Some(Transfer {
            to,
            reason,
            target_slot: self.next.previous(),
            commands_wait: false,
            take_over_sent_at: None,
            give_up_at: base.now.plus(timeout + round_trip * 3),
        });
    }

    /// The last slot that `node` holds, or the reason why it cannot take over.
    pub(super) fn may_succeed(&self, base: &Base, node: NodeId) -> Result<Slot, TransferRejection> {
        let voter = base.log.members().member(node).filter(|member| member.role == Role::Voter);
        let voter = voter.ok_or(TransferRejection::NotVoter { node })?;
        if voter.is_witness() {
            return Err(TransferRejection::Witness { node });
        }
        match self.peers.get(node).filter(|peer| peer.contact.is_alive(base)) {
            None => Err(TransferRejection::NotAlive { node }),
            Some(peer) if !peer.contact.is_ready || !peer.is_admitted_as(voter) => {
                Err(TransferRejection::NotReady { node })
            }
            Some(peer) => Ok(peer.holds()),
        }
    }

    /// Prepares for stepping down without waiting for a successor. The heartbeat ends the followers' quiescence.
    pub(crate) fn hand_over_at_once(&mut self, base: &mut Base) {
        self.wake(base);
        self.heartbeat(base);
        if let Some(to) = self.best_successor(base).filter(|_| !self.reconfiguration.bars_proposals()) {
            self.send_take_over(base, to, HandoverReason::Retired);
        }
    }

    pub(super) fn send_take_over(&mut self, base: &mut Base, to: NodeId, reason: HandoverReason) {
        self.transfer.is_released = true;
        let ballot = self.ballot;
        let start = self.start;
        let chosen = base.log.chosen();
        base.on_handover_announced(ballot, to, reason);
        base.send_all(
            base.other_members().collect(),
            Signal::Handover { round: ballot.round, to, reason }.into(),
        );
        base.send(
            to,
            Message::TakeOver { ballot, start, chosen, by_hand: reason == HandoverReason::Requested },
        );
    }

    /// Advances the transfer in progress. Called after all inputs of a cycle have been processed.
    pub(crate) fn poll_transfer(&mut self, base: &mut Base) -> Transition {
        let Some(transfer) = &mut self.transfer.open else {
            return Transition::Stay;
        };
        if base.now >= transfer.give_up_at {
            return self.give_up_transfer(base);
        }
        let holds = self.peers.get(transfer.to).map_or(Slot::ZERO, |peer| match transfer.reason {
            // Each acknowledgement would cost a slow round trip, and `TakeOver` queues behind the entries anyway.
            HandoverReason::Latency { .. } => peer.sending.next.previous().max(peer.holds()),
            _ => peer.holds(),
        });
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
            let Transfer { to, reason, .. } = *transfer;
            self.send_take_over(base, to, reason);
        }
        Transition::Stay
    }

    /// Abandons a transfer that has timed out.
    fn give_up_transfer(&mut self, base: &mut Base) -> Transition {
        // Paused proposals can resume.
        base.needs_flush = true;
        if let Some(transfer) = self.transfer.open.take() {
            base.on_handover_failed(transfer.to);
        }
        base.transfer_failed(self.ballot);
        if !self.transfer.is_released || base.config.lease.is_none() {
            return Transition::Stay;
        }
        // The successor may still take over, so this ballot can never hold a lease again. Move to a new
        // ballot.
        if base.could_lead() {
            Transition::Campaign { released: Some(self.ballot), by_hand: self.policy.is_pinned() }
        } else {
            Transition::StepDown
        }
    }
}
