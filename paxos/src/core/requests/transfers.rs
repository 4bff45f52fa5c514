//! Leadership transfer requests from local clients.

use crate::core::{
    Base,
    io::{Output, Token},
    message::Message,
    rejection::TransferRejection,
};
use crate::types::{Ballot, NodeId, Time};

/// Maximum number of pending transfer requests.
const MAX_OPEN: usize = 16;

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct TransferRequest {
    token: Token,
    /// The requested leader.
    to: NodeId,
    /// The ballot of the leader that was asked.
    of: Ballot,
    /// When to send the request to that leader again.
    retry_at: Option<Time>,
    /// A repeated request may reach the leader after an earlier copy has made it step down.
    may_trail_handover: bool,
    give_up_at: Time,
}

impl Base {
    /// Handles a local transfer request on a node that is not the leader. If `to` is `None`, meaning any
    /// other node, the request is already satisfied.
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

    /// Whether another request may be queued. If not, rejects it with `TooMany`.
    pub(crate) fn can_await_transfer(&mut self, token: Token) -> bool {
        let has_capacity = self.requests.transfers.len() < MAX_OPEN;
        if !has_capacity {
            self.end_transfer(token, Err(TransferRejection::TooMany));
        }
        has_capacity
    }

    /// Queues a request that completes when `to` becomes leader.
    pub(crate) fn await_transfer(&mut self, token: Token, to: NodeId) {
        let of = self.leader().unwrap_or_default();
        let retry_at = (of.node != self.identity.node).then_some(self.retry_at());
        // Wait longer than the leader, which gives up one election timeout after it receives the request.
        let give_up_at = self.now.plus(self.config.election_timeout * 2);
        let request = TransferRequest { token, to, of, retry_at, may_trail_handover: false, give_up_at };
        self.requests.transfers.push(request);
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

    /// Completes every request sent to an earlier leader, successfully if the new leader is its target.
    pub(super) fn settle_transfers(&mut self, leader: Ballot) {
        let node = leader.node;
        for TransferRequest { token, to, .. } in
            self.requests.transfers.extract_if(.., |open| open.of != leader)
        {
            let result = if to == node { Ok(node) } else { Err(TransferRejection::OtherLeader { node }) };
            self.outputs.push_back(Output::Transferred { token, result });
        }
    }

    /// Handles the leader's confirmation that it will remain leader.
    pub(crate) fn on_leads_on(&mut self, from: NodeId, request: u64) {
        let is_addressee =
            |open: &TransferRequest| open.token.0 == request && open.of.node == from && open.to == from;
        self.end_transfers(is_addressee, Ok(from));
    }

    pub(crate) fn on_transfer_refused(&mut self, from: NodeId, request: u64, reason: TransferRejection) {
        let is_refused = |open: &TransferRequest| {
            (open.token.0, open.of.node) == (request, from)
                && !(open.may_trail_handover && reason == TransferRejection::NoLeader)
        };
        self.end_transfers(is_refused, Err(reason));
    }

    /// Fails the requests made to the local leader at ballot `of`, whose successor did not take over in time.
    pub(crate) fn transfer_failed(&mut self, of: Ballot) {
        self.end_transfers(|open| open.of == of, Err(TransferRejection::TimedOut));
    }

    /// Retransmits unconfirmed requests and fails those that have timed out.
    pub(crate) fn poll_transfers(&mut self) {
        if self.requests.transfers.is_empty() {
            return;
        }
        let now = self.now;
        let again_at = self.retry_at();
        for open in &mut self.requests.transfers {
            if open.retry_at.is_some_and(|at| at <= now) {
                open.may_trail_handover = open.to != open.of.node;
                // A handover must not outlast the request.
                let is_in_time = again_at.plus(self.config.election_timeout) < open.give_up_at;
                open.retry_at = (is_in_time || !open.may_trail_handover).then_some(again_at);
                let message = Message::TransferLeadership { request: open.token.0, to: open.to };
                self.outputs.push_back(Output::Send { to: open.of.node.into(), message });
            }
        }
        self.end_transfers(|open| open.give_up_at <= now, Err(TransferRejection::TimedOut));
    }

    pub(crate) fn transfers_deadline(&self) -> Option<Time> {
        let open = self.requests.transfers.iter();
        open.map(|open| open.retry_at.unwrap_or(open.give_up_at).min(open.give_up_at)).min()
    }
}
