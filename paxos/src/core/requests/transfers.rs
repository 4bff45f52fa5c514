//! Transfers of leadership that users of this node ask for.

use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::TransferRejection,
};
use crate::types::{Ballot, NodeId, Time};

/// How many requests of this node's users may be open.
const MAX_OPEN: usize = 16;

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct TransferRequest {
    token: Token,
    /// Who shall lead.
    to: NodeId,
    /// The leader that was asked.
    of: Ballot,
    /// When a leader that shall lead on is asked again: nothing else shows whether it has heard of it.
    ask_again_at: Option<Time>,
    give_up_at: Time,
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
        let has_room = self.requests.transfers.len() < MAX_OPEN;
        if !has_room {
            self.end_transfer(token, Err(TransferRejection::TooMany));
        }
        has_room
    }

    /// The user waits until `to` leads.
    pub(crate) fn await_transfer(&mut self, token: Token, to: NodeId) {
        let of = self.leader().unwrap_or_default();
        let ask_again_at = (to == of.node).then_some(self.ask_again_at());
        // The leader gives up after one election timeout; it has to hear of this first.
        let give_up_at = self.now.plus(self.config.election_timeout * 2);
        self.requests.transfers.push(TransferRequest { token, to, of, ask_again_at, give_up_at });
    }

    pub(crate) fn end_transfer(&mut self, token: Token, result: Result<NodeId, TransferRejection>) {
        self.outputs.push_back(Output::Transferred { token, result });
    }

    fn end_transfers(
        &mut self,
        is_over: impl Fn(&TransferRequest) -> bool,
        result: Result<NodeId, TransferRejection>,
    ) {
        let over = self.requests.transfers.extract_if(.., |open| is_over(open));
        self.outputs.extend(over.map(|open| Output::Transferred { token: open.token, result }));
    }

    /// A new leader ends every request to an earlier one, one way or the other.
    pub(super) fn settle_transfers(&mut self, leader: Ballot) {
        let node = leader.node;
        for TransferRequest { token, to, .. } in
            self.requests.transfers.extract_if(.., |open| open.of != leader)
        {
            let result = if to == node { Ok(node) } else { Err(TransferRejection::OtherLeader { node }) };
            self.outputs.push_back(Output::Transferred { token, result });
        }
    }

    /// The leader that this node asked to lead on will do so.
    pub(crate) fn on_leads_on(&mut self, from: NodeId, request: u64) {
        let is_meant =
            |open: &TransferRequest| open.token.0 == request && open.of.node == from && open.to == from;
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
        if self.requests.transfers.is_empty() {
            return;
        }
        let (now, again_at) = (self.now, self.ask_again_at());
        for open in &mut self.requests.transfers {
            if open.ask_again_at.is_some_and(|at| at <= now) {
                open.ask_again_at = Some(again_at);
                let message = Message::TransferLeadership { request: open.token.0, to: open.to };
                self.outputs.push_back(Output::Send { to: open.to.into(), message });
            }
        }
        self.end_transfers(|open| open.give_up_at <= now, Err(TransferRejection::TimedOut));
    }

    pub(crate) fn transfers_deadline(&self) -> Option<Time> {
        let open = self.requests.transfers.iter();
        open.map(|open| open.ask_again_at.unwrap_or(open.give_up_at).min(open.give_up_at)).min()
    }
}
