//! Passes a group's inputs to its host.

use std::{convert::Infallible, sync::Arc};

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;

use super::{
    effects::{Executor, Iteration},
    subscribers::Subscribers,
};
use crate::{
    core::PersistId,
    host::{self, Budget, End, GroupStatus, Host, Read, Request, poison::PoisonState},
    node::{
        environment::Environment,
        event::Event,
        request::{Caller, ReadRequest, Reader, UserRequest},
        shared::Shared,
    },
    support::unwind::lock,
    types::Time,
};

pub(in crate::node) struct Driver {
    host: Host<Caller>,
    executor: Executor,
    /// Free space for short queries.
    queries: BytesMut,
    /// The last write that the host knows to be durable.
    durable: PersistId,
    /// Whether the group is in the current iteration or has work left for the next one.
    pub(in crate::node) is_busy: bool,
    /// Dropped once the group and its jobs have ended.
    ended: oneshot::Sender<Infallible>,
}

impl Driver {
    pub(in crate::node) fn new(
        environment: Arc<Environment>,
        shared: Arc<Shared>,
        host: Host<Caller>,
        subscribers: Subscribers,
        ended: oneshot::Sender<Infallible>,
    ) -> Self {
        let executor = Executor::new(environment, shared, subscribers);
        Self { host, executor, queries: BytesMut::new(), durable: PersistId(0), is_busy: false, ended }
    }

    /// The group's next timer deadline.
    pub(in crate::node) fn due(&self) -> Option<Time> {
        self.host.deadline()
    }

    pub(in crate::node) fn take_event(&mut self, iteration: &mut Iteration, event: Event) -> Result<(), End> {
        self.note_durable(iteration)?;
        let now = iteration.now;
        let io = &mut self.executor.during(iteration);
        match event {
            Event::Received(message, reserved) => {
                io.shared().inbox.release(reserved as usize);
                self.host.handle(now, io, message)?;
            }
            Event::Host(event) => self.host.handle(now, io, event)?,
            Event::Request(request) => self.host.request(now, io, request.0, request.1),
            Event::Status(reply) => reply.answer(cached(io.shared(), self.host.status(now))),
            Event::StatusWithoutDigest(reply) => reply.answer(cached(io.shared(), self.host.refresh(now))),
            Event::HoldCommands(until, reply) => reply.answer(self.host.hold_commands(now, until)),
            Event::Append(append, reply) => reply.answer(self.host.append(now, *append)),
            Event::Subscriber(request) => self.executor.subscribers.add(request.0, request.1),
            Event::Wake => {}
            Event::Stop(why) => return Err(End::Stopped(why.into())),
        }
        Ok(())
    }

    #[inline]
    pub(in crate::node) fn take_request(&mut self, iteration: &mut Iteration, request: UserRequest) {
        let now = iteration.now;
        let since = request.since();
        self.executor.shared.metrics.queue_delay.record(now.since(since));
        let io = &mut self.executor.during(iteration);
        match request {
            UserRequest::Propose { commands, reply, deadline, .. } => {
                let weight = io.shared().admissions.commands.weigh(commands.all());
                let caller = Caller::Proposal { reply, since, weight };
                self.host.request(now, io, caller, Request::Propose { commands, deadline });
            }
            UserRequest::Read(ReadRequest { read, query, reply, deadline, .. }) => {
                let caller = Caller::Read(Reader { reply, since, read, weight: query.weight() });
                let query = query.into_query(&mut self.queries);
                self.host.request(now, io, caller, Request::Read { read, query, deadline });
            }
        }
    }

    pub(in crate::node) fn try_query(&mut self, read: Read, query: &Bytes) -> Option<Bytes> {
        self.host.try_read(read, query, || self.executor.shared.clock.now())
    }

    /// Reports the writes that have become durable. The storage thread wakes the group only for a write that
    /// it awaits.
    fn note_durable(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        let durable = self.executor.shared.durable.upto();
        if durable <= self.durable {
            return Ok(());
        }
        self.durable = durable;
        self.host.handle(iteration.now, &mut self.executor.during(iteration), host::Event::Persisted(durable))
    }

    /// Collects the messages and writes that result from this iteration's inputs.
    pub(in crate::node) fn act(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        loop {
            self.note_durable(iteration)?;
            self.host.flush(iteration.now, &mut self.executor.during(iteration))?;
            if !self.executor.shared.durable.wake_for(self.host.awaits()) {
                return Ok(());
            }
        }
    }

    /// Answers reads and applies commands.
    pub(in crate::node) fn end_iteration(
        &mut self,
        iteration: &mut Iteration,
        budget: &mut Budget,
    ) -> Result<(), End> {
        let now = iteration.now;
        self.is_busy = self.host.work(now, &mut self.executor.during(iteration), budget)?;
        self.executor.callers.adjust_limits(&self.executor.shared);
        self.executor.serve_subscribers(self.host.replica(), self.host.applied());
        if self.host.needs_refresh(now) {
            self.refresh(now);
        }
        Ok(())
    }

    /// Updates the gauges and the cached status.
    pub(in crate::node) fn refresh(&mut self, now: Time) {
        *lock(&self.executor.shared.last_status) = self.host.refresh(now);
    }

    /// Stops admitting requests and answers all open ones. The returned future waits for running jobs, such as
    /// a snapshot or restore, to notice the cancellation.
    pub(in crate::node) fn end(
        self,
        iteration: &mut Iteration,
        end: &End,
    ) -> impl Future<Output = ()> + Send + use<> {
        let Self { mut host, mut executor, ended, .. } = self;
        let shared = executor.shared.clone();
        let failure = shared.guard.poison().borrow().clone().filter(|it| it.state == PoisonState::Failed);
        if let (Some(failure), End::Halted(_) | End::Stuck(_)) = (failure, end) {
            // Another replica may have applied and answered the earlier slots of the run that has failed.
            let last = host.applied().max(failure.slot.previous());
            let _ = shared.remains.set(executor.remains(host.replica(), last));
        }
        shared.health.end(end);
        shared.inbox.close();
        shared.leader.send_replace(None);
        if let Some(status) = host.stop(shared.clock.now(), &mut executor.during(iteration), end) {
            *lock(&shared.last_status) = status;
        }
        let _ = shared.extent.set(host.replica().extent());
        shared.has_ended.send_replace(true);
        drop(host);
        let mut jobs = executor.into_jobs();
        async move {
            while jobs.join_next().await.is_some() {}
            drop(ended);
        }
    }
}

/// A refresh postpones the next one, so the cached status must not miss it.
fn cached(shared: &Shared, status: GroupStatus) -> GroupStatus {
    *lock(&shared.last_status) = GroupStatus { digest: None, ..status.clone() };
    status
}
