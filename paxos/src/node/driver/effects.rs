//! Executes a host's outputs: messages, writes, log reads and jobs.

use std::{boxed::Box, sync::Arc, time::Duration, vec::Vec};

use futures_util::FutureExt as _;
use tokio::{task::JoinSet, time::timeout};

use super::{callers::Callers, subscribers::Subscribers};
use crate::{
    core::{Input, Message, Output, PersistId, Replica},
    host::{self, Answer, AnyMachine, Io, Job, JobKind, Notice, Run},
    node::{
        environment::Environment,
        event::Event,
        load::{Load, Range},
        log_request::Remains,
        outbox::Outbox,
        request::Caller,
        shared::Shared,
        storage::{self, Done, Write},
        tombstones,
        watchdog::Activity,
    },
    support::{tasks::spawn_blocking, unwind::lock},
    types::{Identity, NodeId, Slot, Time, WriteOp},
    wire::{Envelope, Outgoing, audit::AuditMessage},
};

/// How long a digest waits for those of other groups before it takes another thread.
const MAX_DIGEST_WAIT: Duration = Duration::from_millis(500);

/// The state that a worker's groups share during one event-loop iteration.
pub(in crate::node) struct Iteration {
    /// The start of the iteration, read after all its events had arrived.
    pub(in crate::node) now: Time,
    /// Senders are indexes into the worker's list of busy groups.
    pub(in crate::node) outbox: Outbox<usize>,
    pub(in crate::node) writes: Vec<Write>,
    pub(in crate::node) activity: Arc<Activity>,
}

impl Iteration {
    pub(in crate::node) fn new(now: Time) -> Self {
        Self { now, outbox: Outbox::default(), writes: Vec::new(), activity: Arc::default() }
    }
}

/// The resources with which one group's outputs are executed.
pub(super) struct Executor {
    environment: Arc<Environment>,
    pub(super) shared: Arc<Shared>,
    pub(super) callers: Callers,
    pub(super) subscribers: Subscribers,
    jobs: JoinSet<()>,
}

impl Executor {
    pub(super) fn new(environment: Arc<Environment>, shared: Arc<Shared>, subscribers: Subscribers) -> Self {
        let callers = Callers::new(&environment.config, shared.clock.now());
        Self { environment, shared, callers, subscribers, jobs: JoinSet::new() }
    }

    pub(super) const fn during<'a>(&'a mut self, iteration: &'a mut Iteration) -> Effects<'a> {
        Effects { executor: self, iteration }
    }

    pub(super) fn remains(&self, replica: &Replica, last: Slot) -> Remains {
        self.subscribers.remains(replica, last, &self.shared, &self.environment)
    }

    pub(super) fn serve_subscribers(&mut self, replica: &Replica, applied: Slot) {
        if self.subscribers.is_due(applied) {
            self.subscribers.serve(replica, applied, &self.shared, &self.environment.storage);
        }
    }

    pub(super) fn into_jobs(self) -> JoinSet<()> {
        self.jobs
    }

    /// Runs a job on a blocking thread, or as a task without `storage_thread`.
    fn spawn(&mut self, job: Job) {
        // Reap finished jobs, so that they do not accumulate.
        while self.jobs.try_join_next().is_some() {}
        let kind = job.kind;
        let shared = self.shared.clone();
        // A stalled machine must not keep the store open, which locks its directory.
        let store = self.environment.snapshots.as_ref().filter(|_| kind.uses_store()).cloned();
        let run = move || {
            let mut sent_bytes = 0;
            job.run(store.as_deref(), &|| shared.clock.now(), &mut |done| {
                if let host::Done::ChunkLoaded { chunk: Ok(chunk), .. } = &done {
                    sent_bytes += chunk.data.len();
                }
                shared.notify(Event::Host(host::Event::Done(done)));
            });
            sent_bytes
        };
        match kind {
            JobKind::LoadChunk => {
                let environment = self.environment.clone();
                let mut has_ended = self.shared.has_ended.subscribe();
                self.jobs.spawn(
                    async move {
                        let ended = async { _ = has_ended.wait_for(|has_ended| *has_ended).await };
                        let read = async { environment.blocking(run).await.unwrap_or_default() };
                        environment.throttle.run(environment.clock, ended, read).await;
                    }
                    .boxed(),
                )
            }
            _ if !self.environment.config.storage_thread => self.jobs.spawn(async move { _ = run() }.boxed()),
            JobKind::SaveEvidence | JobKind::SaveDigest => {
                self.jobs.spawn(self.environment.evidence.run(move || _ = run()).boxed())
            }
            JobKind::ComputeDigest => {
                let permits = self.environment.digests.clone();
                self.jobs.spawn(
                    async move {
                        let _permit = timeout(MAX_DIGEST_WAIT, permits.acquire()).await;
                        let _ = spawn_blocking(run).await;
                    }
                    .boxed(),
                )
            }
            _ => self.jobs.spawn_blocking(move || _ = run()),
        };
    }

    fn encode(&self, message: Message) -> Option<Outgoing> {
        let Identity { cluster, node, storage } = self.environment.identity;
        let group = self.shared.id;
        let envelope = Envelope { cluster, from: node, storage, group, message };
        let message = envelope.message.name();
        Outgoing::encode(&envelope)
            .inspect_err(|error| tracing::error!(%group, %node, %error, message, "cannot encode a message"))
            .ok()
    }
}

/// The [`Io`] of one group during one iteration. Messages and writes are collected for the worker.
pub(super) struct Effects<'a> {
    executor: &'a mut Executor,
    iteration: &'a mut Iteration,
}

impl Effects<'_> {
    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.executor.shared
    }
}

impl Io for Effects<'_> {
    type Caller = Caller;

    fn clock(&mut self) -> Time {
        self.shared().clock.now()
    }

    fn send(&mut self, to: &[NodeId], message: Message) {
        let is_heartbeat = matches!(
            message,
            Message::Heartbeat { .. } | Message::Rest { .. } | Message::HeartbeatReply { .. }
        );
        let Some(frame) = self.executor.encode(message) else { return };
        if is_heartbeat {
            self.iteration.activity.record_heartbeat(self.shared().id, to, &frame);
        }
        self.iteration.outbox.frames.extend(to.iter().map(|peer| (*peer, frame.clone())));
    }

    fn send_audit(&mut self, to: &[NodeId], message: AuditMessage) {
        let environment = &self.executor.environment;
        let Ok(frame) = Outgoing::encode_audit(environment.identity, self.shared().id, message) else {
            return;
        };
        for peer in to {
            // A lost message only delays the comparison.
            let _ = environment.transport.send(*peer, &frame);
        }
    }

    fn persist(
        &mut self,
        id: PersistId,
        ops: Vec<WriteOp>,
        sync: bool,
        then: impl Iterator<Item = (NodeId, Message)>,
    ) {
        let mut write = Write::new(self.shared().id, ops, sync, Done::Group(self.shared().clone(), id));
        for (to, message) in then {
            let is_acknowledgement = matches!(message, Message::Accepted { .. });
            let Some(frame) = self.executor.encode(message) else { continue };
            if is_acknowledgement {
                write.acknowledgement = Some((to, frame));
            } else {
                write.messages.push((to, frame));
            }
        }
        self.iteration.writes.push(write);
    }

    fn load(&mut self, from: Slot, upto: Slot, max_bytes: usize) {
        let group = self.shared().clone();
        let range = Range { group: group.id, first: from, last: upto, max_bytes };
        let done = Box::new(move |loaded| group.notify(Event::Host(host::Event::Loaded { from, loaded })));
        self.executor.environment.storage.send(storage::Job::Load(Load { range, done }));
    }

    fn spawn(&mut self, job: Job) {
        self.executor.spawn(job);
    }

    #[inline]
    fn answer_part(&mut self, caller: &mut Caller, position: usize, answer: Answer<'_>) {
        self.executor.callers.answer_part(&self.executor.shared, caller, position, answer);
    }

    #[inline]
    fn answer(&mut self, caller: Caller, answer: Answer<'_>) {
        let Executor { environment, shared, callers, .. } = self.executor;
        if matches!(&answer, Answer::Read { query, .. } if !query.is_inspection()) {
            environment.throttle.note_request();
        }
        callers.answer(shared, caller, answer);
    }

    fn notify(&mut self, notice: Notice) {
        let Executor { environment, shared, .. } = &*self.executor;
        match notice {
            Notice::Leader(leader) => {
                self.iteration.activity.forget_heartbeats(shared.id);
                shared.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
            }
            Notice::Stranger(sighting) => environment.liveness.sighted(shared, sighting),
            Notice::Membership(membership, identity, fence) => {
                *lock(&shared.fence) = fence;
                *lock(&shared.identity) = identity;
                shared.membership.send_replace(membership.clone());
                environment.update_peers(|book| book.put_in_force(shared.id, membership));
            }
            Notice::Peers(peers) => environment.update_peers(|book| book.hear_of(shared.id, peers)),
            Notice::Departed { node, address } => {
                environment.update_peers(|book| book.note_departed(node, address));
            }
            Notice::CopyConfirmed => environment.files.confirm(shared.id),
            Notice::Tombstone(tombstone) => drop(tombstones::write(environment, shared.id, &tombstone)),
            Notice::Listed(node, listed) => _ = shared.listed.get().map(|to| to.send((node, listed)).ok()),
            Notice::Standby(status) => *lock(&shared.standby) = status,
            Notice::Repair(status) => _ = shared.repair.send_replace(status),
            Notice::Compared(comparison) => _ = shared.comparison.send_replace(Some(comparison)),
        }
    }

    fn applied(&mut self, run: &Run, _: &dyn AnyMachine, took: Duration, now: Time) {
        let Executor { environment, shared, callers, .. } = self.executor;
        if !run.commands.is_empty() {
            environment.throttle.note_request();
        }
        callers.note_run(shared, run.count(), took, now);
    }

    #[inline]
    fn stepping(&mut self, input: &Input) {
        if let Input::SnapshotReceived(header) = input {
            self.executor.subscribers.mark(header);
        }
    }

    #[inline]
    fn polled(&mut self, output: &Output) {
        if let Output::TakeSnapshot(header) = output {
            self.executor.subscribers.mark(header);
        }
    }
}
