//! Dispatches incoming messages to their handlers.

use core::time::Duration;

use bytes::Bytes;

use super::{
    Replica, extension::Extension, leader::ChangeRequest, message::Message, placement::Signal,
    rejection::TransferRejection, report::AcceptorId, requests::Requester, role::Role,
    transition::Transition,
};
use crate::types::{Ballot, ChangeRejection, ProposalId, Slot};

impl Replica {
    /// Handles a message, unless its sender is barred or excluded.
    pub(super) fn receive(&mut self, sender: AcceptorId, message: Message) {
        let from = sender.0;
        let base = &mut self.base;
        if from == base.identity.node || !base.abstention.passes(&message) {
            return;
        }
        base.addresses.note_message(from, &message);
        let is_barred = base.is_barred(sender, &message);
        if let Some((kind, payload)) = message.as_extension() {
            if !is_barred || kind.serves_catch_up() {
                self.on_extension(sender, kind, payload);
            }
        } else if base.observer.excludes(sender) {
            base.answer_excluded(sender, &message);
        } else if !(is_barred && base.reject_barred(from, &message)) {
            let next = self.on_message(sender, message);
            self.transition(next);
        }
    }

    /// Unknown kinds and malformed payloads are ignored.
    fn on_extension(&mut self, sender: AcceptorId, kind: Extension, payload: &[Bytes]) {
        match (kind, payload, &mut self.role) {
            (Extension::Evidence, [evidence], _) => self.on_evidence(sender, evidence),
            (Extension::Endorsement, _, Role::Leader(leader)) => leader.on_endorsement(sender, payload),
            (Extension::Window, [window], _) => self.base.on_window(sender.0, window),
            (Extension::Wait, ..) => self.on_wait(sender.0),
            (Extension::AskStored | Extension::Stored, ..) if self.base.observer.excludes(sender) => {}
            (Extension::AskStored, ..) => self.base.report_stored(sender.0),
            (Extension::Stored, [header], _) => self.base.on_stored(sender.0, header),
            _ => Signal::decode(kind, payload).into_iter().for_each(|signal| self.on_signal(sender, signal)),
        }
    }

    fn on_signal(&mut self, sender: AcceptorId, signal: Signal) {
        let from = sender.0;
        let base = &mut self.base;
        if base.observer.excludes(sender) {
            return;
        }
        match signal {
            Signal::Survey { round, trial } => base.on_survey(Ballot { round, node: from }, trial),
            Signal::Ping { probe } => base.on_ping(from, probe),
            Signal::Pong { probe } => base.on_pong(sender, probe),
            Signal::Fitness { round, trial, took } => {
                if let Role::Leader(leader) = &mut self.role
                    && leader.ballot().round == round
                {
                    leader.on_fitness(base, from, trial, took);
                }
            }
            Signal::Handover { round, to, reason } => {
                base.on_handover_announced(Ballot { round, node: from }, to, reason);
            }
        }
    }

    fn on_message(&mut self, sender: AcceptorId, message: Message) -> Transition {
        let from = sender.0;
        let base = &mut self.base;
        if message.sender_ballot().is_some_and(|ballot| ballot.node != from) {
            return Transition::Stay;
        }
        match message {
            Message::Canvass { ballot, chosen } => self.on_pre_vote(from, ballot, chosen),
            Message::CanvassReply { ballot, granted, highest, chosen } => {
                base.log.note_ballot(highest);
                base.log.note_commit_index(from, chosen);
                if granted
                    && let Role::PreVote(pre_vote) = &mut self.role
                    && pre_vote.ballot == ballot
                {
                    return pre_vote.on_granted(base, sender);
                }
            }
            Message::Prepare { ballot, from, released } => return base.on_prepare(ballot, from, released),
            Message::Promise { ballot, chosen, reported } => {
                self.on_promise(sender, ballot, chosen, reported);
            }
            Message::Refuse { ballot, promised } => self.on_refuse(ballot, promised),
            Message::Accept { ballot, start, first, entries, chosen } => {
                if self.follow(ballot, start) {
                    self.base.on_accept(ballot, first, entries, chosen);
                }
            }
            Message::Heartbeat { ballot, start, chosen, round, lease, checkpoint } => {
                self.on_commit_index(ballot, start, chosen);
                self.base.answer_heartbeat(ballot, round, lease, checkpoint);
            }
            Message::Chosen { ballot, start, chosen } => self.on_commit_index(ballot, start, chosen),
            Message::Rest { ballot, start, chosen, round, checkpoint } => {
                self.on_commit_index(ballot, start, chosen);
                self.base.answer_heartbeat(ballot, round, Duration::ZERO, checkpoint);
                self.base.on_quiesce(ballot, chosen, round);
            }
            Message::Learn { from: first, upto } => base.on_learn(from, first, upto),
            Message::Learned { from: first, entries, chosen } => {
                base.note_confirmation(sender, first, chosen);
                self.on_learned(from, first, entries, chosen);
            }
            Message::Trimmed { snapshot } => base.on_trimmed(from, snapshot),
            Message::FetchSnapshot { upto, offset } => base.on_fetch_snapshot(from, upto, offset),
            Message::SnapshotChunk { upto, total, offset, data } => {
                base.on_snapshot_chunk(sender, upto, total, offset, data);
            }
            Message::Forwarded { ballot, incarnation, expected } => {
                base.on_forwarded(ballot, incarnation, expected);
            }
            Message::ReadIndexReply { token, slot } => base.on_read_index_reply(token, slot),
            Message::TakeOver { ballot, start, chosen, by_hand } => {
                return base.on_take_over(ballot, start, chosen, by_hand);
            }
            Message::TransferRefused { request, reason } => base.on_transfer_refused(from, request, reason),
            Message::LeadsOn { request } => base.on_leads_on(from, request),
            Message::MembershipChanged { token, result } => base.on_membership_changed(from, token, result),
            Message::Drain { ballot, number } => base.on_drain(ballot, number),
            Message::NotAdmitted { at, membership } => self.on_not_admitted(sender, at, &membership),
            Message::Members { at, membership } => base.on_members(from, at, membership),
            Message::RolledBack { .. } => {}
            Message::Diverged { ballot, right } => return base.on_diverged(ballot, right),
            message => self.on_message_to_leader(sender, message),
        }
        Transition::Stay
    }

    /// Handles the commit index in a leader's `Heartbeat`, `Rest` or `Chosen`.
    fn on_commit_index(&mut self, ballot: Ballot, start: Slot, chosen: Slot) {
        if self.follow(ballot, start) {
            self.base.on_heartbeat(ballot, chosen);
        }
    }

    /// Dispatches the messages addressed to a leader, ignoring those for another ballot. A non-leader rejects
    /// the requests that expect a reply and drops the rest.
    fn on_message_to_leader(&mut self, sender: AcceptorId, message: Message) {
        let from = sender.0;
        let base = &mut self.base;
        let requester = |number| Requester::Peer { node: from, number };
        let Role::Leader(leader) = &mut self.role else {
            return match message {
                Message::ReadIndex { token } => base.answer_read(requester(token), None),
                Message::TransferLeadership { request, .. } => {
                    let reason = TransferRejection::NoLeader;
                    base.send(from, Message::TransferRefused { request, reason });
                }
                Message::ChangeMembership { token, .. } => {
                    base.answer_change(requester(token), Err(ChangeRejection::NoLeader));
                }
                _ => {}
            };
        };
        let own = leader.ballot();
        match message {
            Message::Accepted { ballot, upto, chosen } if ballot == own => {
                leader.on_accepted(base, sender, upto, chosen);
            }
            Message::HeartbeatReply { ballot, pulse } if ballot == own => {
                if leader.observe_reply(base, sender, &pulse) {
                    base.answer_excluded(sender, &message);
                    return self.exclude(sender);
                }
                let next = leader.on_heartbeat_reply(base, sender, pulse);
                self.transition(next);
            }
            Message::Rests { ballot, round } if ballot == own => leader.on_quiesced(base, from, round),
            Message::Forward { ballot, incarnation, first, commands } if ballot == own => {
                leader.on_forward(base, ProposalId { node: from, incarnation, sequence: first }, commands);
            }
            Message::ReadIndex { token } => leader.on_read_index(base, sender, token),
            Message::TransferLeadership { request, to } => {
                leader.on_transfer_request(base, from, request, to);
            }
            Message::ChangeMembership { token, expected, changes, force } => {
                leader.on_change(base, requester(token), ChangeRequest { expected, changes, force });
            }
            Message::Drained { ballot, number } if ballot == own => leader.on_drained(from, number),
            _ => {}
        }
    }
}
