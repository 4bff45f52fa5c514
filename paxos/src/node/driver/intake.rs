//! What a turn takes in: peers' messages, the store's answers, users' requests.

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    super::{
        event::Event,
        request::{Read, ReadRequest, Reply, UserRequest},
        turn::Turn,
        waiting::Waiter,
    },
    Driver, End,
};
use crate::{
    core::{Input, Rejection, Token},
    error::ReadError,
    types::Time,
};

impl Driver {
    pub(in super::super) fn take_event(&mut self, turn: &Turn, event: Event) -> Result<(), End> {
        let now = turn.now;
        let input = match event {
            Event::Snapshot(event) => {
                return self.take_snapshot_event(now, event);
            }
            Event::Message { from, storage, message, room } => {
                self.shared.inbox.give_back(room as usize);
                Input::Message { from, storage, message }
            }
            Event::Connected(peer) => Input::Connected(peer),
            Event::Disconnected(peer) => Input::Disconnected(peer),
            Event::Peer(change) => change.into(),
            Event::Applied(applied) => return self.applied(*applied),
            Event::Status(reply) => {
                reply.answer(self.status(now));
                return Ok(());
            }
            Event::Transfer { to, reply } => {
                let token = self.waiting.add(Waiter::Transfer(reply), None);
                Input::TransferLeadership { token, to }
            }
            Event::SaveSnapshot(reply) => {
                self.want_snapshot(now, reply);
                return Ok(());
            }
            Event::PauseTrimming(paused) => Input::PauseTrimming(paused),
            Event::HurryTo(nodes) => Input::HurryTo(nodes),
            Event::ChangeMembership { expected, changes, force, reply, deadline } => {
                Input::ChangeMembership {
                    token: self.waiting.add(Waiter::Change(reply), Some(deadline)),
                    expected,
                    changes,
                    force,
                }
            }
            Event::Loaded { from, loaded } => {
                self.note_damage(now, loaded.damaged, &loaded.why);
                Input::Loaded { from, entries: loaded.entries }
            }
            Event::Damaged(found) => {
                self.note_damage(now, found.damaged, &found.why);
                return Ok(());
            }
            Event::Refused(peer) => {
                self.shared.metrics.refused_sends.increment();
                self.refused.insert(peer);
                return Ok(());
            }
            Event::Wake => {
                self.note_durable(now);
                return Ok(());
            }
            Event::Stop(why) => return Err(End::Stopped(why.into())),
        };
        self.step(now, input);
        Ok(())
    }

    pub(in super::super) fn take_request(&mut self, turn: &Turn, request: UserRequest) {
        let now = turn.now;
        let queued = |since: Instant| {
            let delay = turn.looked.saturating_duration_since(since);
            self.shared.metrics.queue_delay.record(delay);
        };
        match request {
            UserRequest::Propose { command, reply, since, deadline } => {
                queued(since);
                self.take_proposal(now, command, reply, since, deadline);
            }
            UserRequest::ProposeAll { commands, burst, since, deadline } => {
                queued(since);
                for (position, command) in commands.into_iter().enumerate() {
                    let burst = burst.clone();
                    self.take_proposal(now, command, Reply::Burst { burst, position }, since, deadline);
                }
            }
            UserRequest::Read(request) => {
                queued(request.since);
                self.take_read(now, request);
            }
        }
    }

    fn take_proposal(
        &mut self,
        now: Time,
        command: Bytes,
        reply: Reply,
        since: Instant,
        deadline: Option<Time>,
    ) {
        let waiter = Waiter::Proposal { reply, since, bytes: command.len() };
        let token = self.waiting.add(waiter, deadline);
        self.step(now, Input::Propose { token, command });
    }

    fn take_read(&mut self, now: Time, request: ReadRequest) {
        if !matches!(request.read, Read::Stale { .. }) && self.has_left() {
            self.shared.metrics.rejected.leaving.increment();
            self.shared.admissions.reads.ended(request.queries.weight());
            return request.queries.refuse(ReadError::Left);
        }
        match request.read {
            Read::Linearizable => {
                let token = self.wait_for_read(request);
                self.step(now, Input::Read { token });
            }
            Read::Lease => {
                let token = self.wait_for_read(request);
                self.step(now, Input::ReadByLease { token });
            }
            Read::Stale { at_least } => {
                let deadline = Some(request.deadline);
                let waiter = Waiter::Read { request, slot: Some(at_least), lease: None };
                self.waiting.add(waiter, deadline);
            }
        }
    }

    /// Waits until the replica says which slot the read has to see.
    fn wait_for_read(&mut self, request: ReadRequest) -> Token {
        let deadline = Some(request.deadline);
        let waiter = Waiter::Read { request, slot: None, lease: None };
        self.waiting.add(waiter, deadline)
    }

    /// A lease ended before the query under it had run: asks a quorum after all, in the next turn.
    pub(super) fn read_without_lease(&mut self, request: ReadRequest) {
        self.shared.admissions.reads.resumed(request.queries.weight());
        let token = self.wait_for_read(request);
        self.step(self.shared.clock.now(), Input::Read { token });
        self.is_busy = true;
    }

    pub(super) fn expire(&mut self, now: Time, token: Token) {
        if self.waiting.is_read_with_slot(token) {
            self.reject(token, Rejection::Expired);
        } else {
            self.step(now, Input::Cancel { token });
        }
    }
}
