//! Another leader, that users of this node ask for.

use alloc::vec::Vec;

use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::TransferRejection,
};
use crate::types::{Ballot, NodeId, Time};

/// How many requests of this node's users may be open.
const MAX_OPEN: usize = 16;

/// A request of a user of this node.
#[derive(Clone, Copy, Debug, Hash)]
struct Transfer {
    token: Token,
    /// Who shall lead.
    to: NodeId,
    /// The leader that was asked.
    of: Ballot,
    /// When a leader that shall lead on is asked again: nothing else shows whether it has heard of it.
    ask_again_at: Option<Time>,
    give_up_at: Time,
}

/// The open requests.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Transfers(Vec<Transfer>);

impl Transfers {
    /// Ends the requests of which `is_over` holds.
    fn end(
        &mut self,
        is_over: impl Fn(&Transfer) -> bool,
        result: impl Fn(&Transfer) -> Result<NodeId, TransferRejection>,
    ) -> Vec<Output> {
        let over = self.0.extract_if(.., |open| is_over(open));
        over.map(|open| Output::Transferred { token: open.token, result: result(&open) }).collect()
    }

    /// Who leads is known anew: that ends every request to another leader, one way or the other.
    pub(super) fn answer(&mut self, leader: Ballot) -> Vec<Output> {
        let node = leader.node;
        let result = |open: &Transfer| {
            if open.to == node { Ok(node) } else { Err(TransferRejection::OtherLeader { node }) }
        };
        self.end(|open| open.of != leader, result)
    }
}

impl Base {
    /// A user of this node, which does not lead, wants `to` to lead, or the leader not to.
    pub(crate) fn ask_for_transfer(&mut self, token: Token, to: Option<NodeId>) {
        let Some(leader) = self.leader() else {
            return self.end_transfer(token, Err(TransferRejection::NoLeader));
        };
        let Some(to) = to else {
            return self.end_transfer(token, Ok(leader.node));
        };
        if self.can_await_transfer(token) {
            self.send(leader.node, Message::TransferLeadership { request: token.0, to });
            self.await_transfer(token, to);
        }
    }

    /// Whether one more user may wait for another leader; else it is told so.
    pub(crate) fn can_await_transfer(&mut self, token: Token) -> bool {
        let has_room = self.requests.transfers.0.len() < MAX_OPEN;
        if !has_room {
            self.end_transfer(token, Err(TransferRejection::TooMany));
        }
        has_room
    }

    /// The user waits until `to` leads.
    pub(crate) fn await_transfer(&mut self, token: Token, to: NodeId) {
        let of = self.leader().unwrap_or_default();
        let ask_again_at = self.ask_again_at();
        let ask_again_at = (to == of.node).then_some(ask_again_at);
        // The leader gives up after one election timeout; it has to hear of this first.
        let give_up_at = self.now.plus(self.config.election_timeout * 2);
        self.requests.transfers.0.push(Transfer { token, to, of, ask_again_at, give_up_at });
    }

    pub(crate) fn end_transfer(&mut self, token: Token, result: Result<NodeId, TransferRejection>) {
        self.outputs.push_back(Output::Transferred { token, result });
    }

    fn end_transfers(
        &mut self,
        is_over: impl Fn(&Transfer) -> bool,
        result: Result<NodeId, TransferRejection>,
    ) {
        let ends = self.requests.transfers.end(is_over, |_| result);
        self.outputs.extend(ends);
    }

    /// The leader that this node asked to lead on will do so.
    pub(crate) fn on_leads_on(&mut self, from: NodeId, request: u64) {
        let is_meant = |open: &Transfer| open.token.0 == request && open.of.node == from && open.to == from;
        self.end_transfers(is_meant, Ok(from));
    }

    pub(crate) fn on_transfer_refused(&mut self, from: NodeId, request: u64, reason: TransferRejection) {
        self.end_transfers(|open| open.token.0 == request && open.of.node == from, Err(reason));
    }

    /// The leader with this ballot, which is this node, leads on: the successor did not take over in time.
    pub(crate) fn transfer_failed(&mut self, of: Ballot) {
        self.end_transfers(|open| open.of == of, Err(TransferRejection::TimedOut));
    }

    /// Asks again what may not have been heard, and ends the requests that wait in vain.
    pub(crate) fn tend_transfers(&mut self) {
        if self.requests.transfers.0.is_empty() {
            return;
        }
        let (now, again_at) = (self.now, self.ask_again_at());
        let mut asked = Vec::new();
        for open in &mut self.requests.transfers.0 {
            if open.ask_again_at.take_if(|at| *at <= now).is_some() {
                open.ask_again_at = Some(again_at);
                asked.push((open.to, open.token.0));
            }
        }
        for (to, request) in asked {
            self.send(to, Message::TransferLeadership { request, to });
        }
        self.end_transfers(|open| open.give_up_at <= now, Err(TransferRejection::TimedOut));
    }

    pub(crate) fn transfers_deadline(&self) -> Option<Time> {
        let open = self.requests.transfers.0.iter();
        open.map(|open| open.ask_again_at.unwrap_or(open.give_up_at).min(open.give_up_at)).min()
    }
}
