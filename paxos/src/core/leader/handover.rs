//! Handing leadership over on purpose (Ongaro: *Consensus: Bridging Theory and Practice*, section 3.10): the leader
//! waits until its successor holds the whole log, durably, and tells it to stand at once, without a pre-vote.
//!
//! While the successor still catches up, commands go on. They wait only for the last stretch: two message rounds and two
//! disk writes, as a rule. No timer is involved, unless something fails: then the transfer is given up after an election
//! timeout and the leader goes on.
//!
//! # Who should lead
//!
//! The node that a user has named; else one of those with the highest priority, and of many groups each node its share. What a
//! user has said holds while that node leads, and until the voters or their priorities change: then somebody has said
//! something newer.

use alloc::vec::Vec;

use super::{Leader, progress::Progress};
use crate::core::{Base, io::Token, message::Message, next::Next, rejection::TransferRejection};
use crate::planted;
use crate::types::{Member, Membership, NodeId, Role, Slot, Time};

/// For how many election timeouts another node has to be the better one before it is made leader.
const PATIENCE: u32 = 4;
/// How often that is doubled when hand-overs come to nothing.
const MAX_DOUBLINGS: u32 = 6;

/// The state of handing leadership over, and of deciding who should lead.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Handover {
    open: Option<Transfer>,
    /// Another node was told to take over: this ballot holds no lease any more.
    is_released: bool,
    /// Set when a user has asked for this node to lead: the voters and their priorities at that time.
    kept_among: Option<Vec<(NodeId, u8)>>,
    /// The node that this leader would rather see in its place, and since when.
    preferred: Option<NodeId>,
    preferred_since: Time,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Transfer {
    to: NodeId,
    /// A user has named the successor.
    by_hand: bool,
    /// What the log held when the transfer began: once the successor has that, commands wait.
    goal: Slot,
    commands_wait: bool,
    /// When the successor, which holds everything, was last told to take over. From the first time on it may, at any
    /// time.
    told_at: Option<Time>,
    give_up_at: Time,
}

impl Handover {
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
        let again_at = transfer.told_at.map(|told| told.plus(base.config.heartbeat_interval));
        Some(again_at.map_or(transfer.give_up_at, |again_at| again_at.min(transfer.give_up_at)))
    }
}

fn priorities(members: &Membership) -> Vec<(NodeId, u8)> {
    members.voting().map(|member| (member.node, member.priority)).collect()
}

impl Leader {
    /// A user of this node wants another node to lead, or this one to lead on.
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

    /// A user of another node asks for `to` to lead.
    pub(crate) fn on_transfer_request(&mut self, base: &mut Base, from: NodeId, request: u64, to: NodeId) {
        match self.begin_transfer(base, Some(to), true) {
            Err(reason) => base.send(from, Message::TransferRefused { request, reason }),
            Ok(leader) if leader == base.identity.node => base.send(from, Message::LeadsOn { request }),
            // Success shows in the change of leader.
            Ok(_) => {}
        }
    }

    /// Opens a transfer to this node, or to the one that is best fit. Returns to whom. `by_hand` tells that a user has
    /// named it.
    fn begin_transfer(
        &mut self,
        base: &Base,
        to: Option<NodeId>,
        by_hand: bool,
    ) -> Result<NodeId, TransferRejection> {
        if let Some(open) = &mut self.handover.open {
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
        self.handover.open = Some(Transfer {
            to,
            by_hand,
            goal: self.next.previous(),
            commands_wait: false,
            told_at: None,
            give_up_at: base.now.plus(base.config.election_timeout),
        });
        Ok(to)
    }

    /// How far this peer has the log, if it could lead.
    fn may_succeed(&self, base: &Base, node: NodeId) -> Result<Slot, TransferRejection> {
        let voter = base.log.members().member(node).filter(|member| member.role == Role::Voter);
        let voter = voter.ok_or(TransferRejection::NotVoter { node })?;
        match self.peers.get(node).filter(|peer| peer.contact.is_alive(base) && peer.is_admitted_as(voter)) {
            None => Err(TransferRejection::NotAlive { node }),
            Some(peer) if !peer.contact.is_ready => Err(TransferRejection::NotReady { node }),
            Some(peer) => Ok(peer.holds()),
        }
    }

    /// Among the voters that could lead, the one of the highest priority that has most of the log.
    pub(super) fn best_successor(&self, base: &Base) -> Option<NodeId> {
        let members = base.log.members().members.iter();
        let fit = members.filter_map(|member| {
            let holds = self.may_succeed(base, member.node).ok()?;
            Some((member.priority, holds, member.node))
        });
        fit.max().map(|(.., node)| node)
    }

    pub(super) fn tell_to_take_over(&mut self, base: &mut Base, to: NodeId, by_hand: bool) {
        self.handover.is_released = true;
        let (ballot, start, chosen) = (self.ballot, self.start, base.log.chosen());
        base.send(to, Message::TakeOver { ballot, start, chosen, by_hand });
    }

    /// Moves an open transfer on: called when all that has come in is acted on.
    pub(crate) fn hand_over(&mut self, base: &mut Base) -> Next {
        let Some(transfer) = &mut self.handover.open else {
            return Next::Stay;
        };
        if base.now >= transfer.give_up_at {
            return self.give_up_transfer(base);
        }
        let holds = self.peers.get(transfer.to).map_or(Slot::ZERO, Progress::holds);
        transfer.commands_wait |= holds >= transfer.goal;
        let has_all = holds >= self.next.previous();
        // At a membership it is not known yet who may lead.
        if !transfer.commands_wait || !has_all || self.reconfiguration.bars_proposals() {
            // It may have been told, and have lost its disk since.
            transfer.told_at = None;
            return Next::Stay;
        }
        if transfer.told_at.is_none_or(|told| base.now >= told.plus(base.config.heartbeat_interval)) {
            transfer.told_at = Some(base.now);
            let Transfer { to, by_hand, .. } = *transfer;
            self.tell_to_take_over(base, to, by_hand);
        }
        Next::Stay
    }

    /// The successor did not take over in time: this node leads on.
    fn give_up_transfer(&mut self, base: &mut Base) -> Next {
        // Commands have waited for it.
        base.unsettled = true;
        if let Some(transfer) = self.handover.open.take() {
            let failed = &mut base.nodes.failed_handovers;
            failed.retain(|node, _| base.log.members().member(*node).is_some());
            *failed.entry(transfer.to).or_default() += 1;
        }
        base.transfer_failed(self.ballot);
        if !self.handover.is_released || base.config.lease.is_none() {
            return Next::Stay;
        }
        // The successor may still take over, so this ballot holds no lease any more. The next one can.
        if base.could_lead() {
            Next::Stand { released: Some(self.ballot), by_hand: self.handover.kept_among.is_some() }
        } else {
            Next::StepDown
        }
    }

    /// Called with every heartbeat: hands over to a node that should lead instead, if that has been so for a while.
    pub(super) fn follow_preference(&mut self, base: &Base) {
        if self.reconfiguration.drain().is_some() {
            // The change would be refused for it.
            return;
        }
        let preferred = self.preferred_leader(base).filter(|node| *node != base.identity.node);
        if self.handover.preferred != preferred {
            self.handover.preferred = preferred;
            self.handover.preferred_since = base.now;
        }
        let Some(node) = preferred else {
            return;
        };
        let doublings = base.nodes.failed_handovers.get(&node).copied().unwrap_or(0).min(MAX_DOUBLINGS);
        let patience = base.config.election_timeout * (PATIENCE << doublings);
        if base.now.since(self.handover.preferred_since) >= patience {
            self.handover.preferred_since = base.now;
            // Refused: then it is not so any more, or a transfer is open.
            let _ = self.begin_transfer(base, preferred, false);
        }
    }

    /// A user wants this leader to stay.
    pub(super) fn keep_leading(&mut self, base: &Base) {
        self.handover.kept_among = Some(priorities(base.log.members()));
    }

    /// The voter that should lead. That is this node if a user asked for it and the voters have not changed since.
    /// Otherwise it is one of the highest priority among those that could lead: this node if possible or, with balanced
    /// leaders, the one that the group's id draws. Voters that cannot lead now take part in the draw and are skipped, so
    /// that the other voters' groups stay where they are.
    pub(super) fn preferred_leader(&self, base: &Base) -> Option<NodeId> {
        let (own, members) = (base.identity.node, base.log.members());
        if self.handover.kept_among.as_ref().is_some_and(|voters| *voters == priorities(members)) {
            return Some(own);
        }
        let max_lag = base.config.max_window_entries as u64;
        let is_in_step =
            |node| self.may_succeed(base, node).is_ok_and(|holds| base.log.chosen().since(holds) <= max_lag);
        let fit = |member: &&Member| member.node == own || is_in_step(member.node);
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
