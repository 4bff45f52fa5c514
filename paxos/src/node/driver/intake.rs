//! Handles a group's inputs: peer messages, storage completions and user requests.

use bytes::Bytes;

use super::{Driver, End, Iteration};
use crate::{
    core::{Input, Token},
    error::ReadError,
    node::{
        event::Event,
        request::{Read, ReadRequest, Reply, UserRequest},
        waiting::Waiter,
    },
    types::Time,
};

impl Driver {
    pub(in crate::node) fn take_event(&mut self, iteration: &Iteration, event: Event) -> Result<(), End> {
        let now = iteration.now;
        match event {
            Event::Message { from, storage, message, reserved } => {
                self.shared.inbox.release(reserved as usize);
                self.step(now, Input::Message { from, storage, message });
            }
            Event::Audit { from, storage, message, reserved } => {
                self.shared.inbox.release(reserved as usize);
                self.on_audit_message(now, from, storage, message);
            }
            Event::Digested { round, report } => self.digested(now, round, report),
            Event::CompareDigests => self.audit.request_urgently(now),
            Event::Connected(peer) => self.step(now, Input::Connected(peer)),
            Event::Disconnected(peer) => {
                self.shared.gate.disconnected(peer);
                self.step(now, Input::Disconnected(peer));
            }
            Event::Peer(change) => self.step(now, change.into()),
            Event::Refused(peer) => {
                self.shared.metrics.refused_sends.increment();
                self.refused.insert(peer);
            }
            Event::Wake => self.note_durable(now),
            Event::Applied(applied) => _ = self.applied(*applied)?,
            Event::MachineReturned(machine) => {
                self.waiting.resume_timeouts(now);
                self.machine.reclaim(machine, self.machine.applied());
            }
            Event::Queried { executed, postponed, took } => {
                if let Some(took) = took {
                    self.offload_queries.note(took, iteration.clock_read_at);
                }
                self.queried(executed, &postponed);
            }
            Event::ViewClosed { executed, is_last } => self.view_closed(executed, is_last),
            Event::Loaded { from, loaded } => {
                self.note_damage(now, &loaded);
                self.step(now, Input::Loaded { from, entries: loaded.entries });
            }
            Event::Damaged(loaded) => self.note_damage(now, &loaded),
            Event::Status(reply) => reply.answer(self.status(now)),
            Event::Transfer { to, reply } => {
                let token = self.waiting.add(Waiter::Transfer(reply), None);
                self.step(now, Input::TransferLeadership { token, to });
            }
            Event::SaveSnapshot(reply) => self.want_snapshot(now, reply),
            Event::PauseTrimming(paused) => self.step(now, Input::PauseTrimming(paused)),
            Event::NotifyPromptly(nodes) => self.step(now, Input::HurryTo(nodes)),
            Event::ChangeMembership { expected, changes, force, reply, deadline } => {
                let token = self.waiting.add(Waiter::Change(reply), Some(deadline));
                self.step(now, Input::ChangeMembership { token, expected, changes, force });
            }
            Event::SnapshotSaved { upto, began, result } => self.snapshot_saved(now, upto, began, result),
            Event::CheckpointSaved { upto, began, result } => self.checkpoint_saved(now, upto, began, result),
            Event::ChunkLoaded { request, chunk } => self.chunk_loaded(now, request, chunk),
            Event::ChunkStored { upto, stored } => self.chunk_stored(now, upto, stored),
            Event::Restored { upto, machine } => self.restored(now, upto, machine)?,
            Event::Resume => self.resume(),
            Event::AppliedSkipped(skip) => self.applied_skipped(skip),
            Event::Stop(why) => return Err(End::Stopped(why.into())),
        }
        Ok(())
    }

    pub(in crate::node) fn take_request(&mut self, iteration: &Iteration, request: UserRequest) {
        let Some(request) = self.unless_paused(request) else { return };
        let now = iteration.now;
        let since = request.since();
        self.shared.metrics.queue_delay.record(iteration.clock_read_at.saturating_duration_since(since));
        let mut propose = |command: Bytes, reply, deadline| {
            let token = self.waiting.add(Waiter::Proposal { reply, since, bytes: command.len() }, deadline);
            self.step(now, Input::Propose { token, command });
        };
        match request {
            UserRequest::Propose { command, reply, deadline, .. } => propose(command, reply, deadline),
            UserRequest::ProposeAll { commands, batch, deadline, .. } => {
                for (position, command) in commands.into_iter().enumerate() {
                    propose(command, Reply::Batch { batch: batch.clone(), position }, deadline);
                }
            }
            UserRequest::Read(request) => self.take_read(now, request),
        }
    }

    fn take_read(&mut self, now: Time, request: ReadRequest) {
        if !matches!(request.read, Read::Stale { .. }) && self.has_left() {
            self.shared.metrics.rejected.leaving.increment();
            self.shared.admissions.reads.ended(request.queries.weight());
            return request.queries.refuse(ReadError::Left);
        }
        let read = request.read;
        let token = self.wait_for_read(request);
        match read {
            Read::Linearizable => self.step(now, Input::Read { token }),
            Read::Lease => self.step(now, Input::ReadByLease { token }),
            Read::Stale { at_least } => self.waiting.note_read_slot(token, at_least, None),
        }
    }

    /// Registers a read whose slot is not known yet.
    fn wait_for_read(&mut self, request: ReadRequest) -> Token {
        let deadline = Some(request.deadline);
        self.waiting.add(Waiter::Read { request, slot: None, lease: None }, deadline)
    }

    /// Retries a read through a quorum in the next iteration, because the lease expired before its query
    /// finished.
    pub(super) fn read_without_lease(&mut self, request: ReadRequest) {
        self.shared.admissions.reads.resumed(request.queries.weight());
        let token = self.wait_for_read(request);
        self.step(self.shared.clock.now(), Input::Read { token });
        self.is_busy = true;
    }

    pub(super) fn expire(&mut self, now: Time, token: Token) {
        if self.waiting.is_read_with_slot(token) {
            self.expire_read(token);
        } else {
            self.step(now, Input::Cancel { token });
        }
    }
}
