//! One group on a running node: the production [`Host`], and the cycles that drive it.

use core::{any::Any, fmt::Write};
use std::{collections::VecDeque, format, string::String, sync::Arc};

use super::{
    direct_reads::DirectReads,
    event_loop::Context,
    jobs::Jobs,
    port::{Outputs, Port, Timer},
    probe::{Failure, Probe, Probed},
    requests::{Caller, Kind},
    start::{Started, start},
};
use crate::{
    core::{PersistId, Replica, Status, Token},
    host::{
        Budget, End, Event, Host, Request,
        poison::{Guard, Participant},
    },
    snapshot::SnapshotStore,
    testing::sim::{
        coverage::{Event as Sometimes, MachineEvent},
        explain::replace_with_restored_copy,
        faults::{Fault, MS},
        machine::PayloadKind,
        oracle::{Check, Violation, ensure},
        timers::NEVER,
    },
    types::{ChosenMembership, Incarnation, NodeId, Slot, Time},
};

/// The inbox size at which messages to a paused node are dropped.
const MAX_INBOX: usize = 20_000;

pub(crate) enum Item {
    Event(Event),
    Request(Caller, Request),
}

/// Why an instance cannot continue.
pub(super) enum Stop {
    Violation(Violation),
    /// The workload's machine has failed or panicked.
    Machine(Violation),
    Ended(End),
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

pub(crate) struct Instance {
    host: Host<Caller>,
    outputs: Outputs,
    direct_reads: DirectReads,
    probe: Arc<Probe>,
    pub(crate) guard: Arc<Guard>,
    _store: Option<Arc<dyn SnapshotStore>>,
    inbox: VecDeque<Item>,
    /// Whether the host takes part in the next round.
    is_due: bool,
    /// The last durable write, if the host has not been notified of it.
    durable: Option<PersistId>,
    tick_at: u64,
}

impl Instance {
    pub(super) fn start(cx: &mut Context<'_, '_>, incarnation: Incarnation) -> Result<Self, Violation> {
        let Started { host, monitor, probe, guard, store } = start(cx, incarnation)?;
        cx.event_loop.wake(cx.world);
        Ok(Self {
            host,
            outputs: Outputs::new(monitor, Jobs::new(probe.clone())),
            direct_reads: DirectReads::default(),
            probe,
            guard,
            _store: store,
            inbox: VecDeque::from([Item::Event(Event::Tick)]),
            is_due: true,
            durable: None,
            tick_at: NEVER,
        })
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        self.outputs.monitor.incarnation
    }

    pub(crate) const fn status(&self) -> &Status {
        &self.outputs.monitor.status
    }

    /// The last slot that the state machine has applied.
    pub(super) const fn applied(&self) -> Slot {
        self.outputs.monitor.machine.applied
    }

    /// The slot of the snapshot that the machine was last restored from.
    pub(crate) const fn restored_at(&self) -> Slot {
        self.outputs.monitor.machine.restored_at
    }

    pub(crate) fn withholds_state(&self) -> bool {
        self.host.withholds_state()
    }

    pub(crate) const fn replica(&self) -> &Replica {
        self.host.replica()
    }

    pub(crate) fn membership(&self) -> &ChosenMembership {
        self.host.replica().chosen_membership()
    }

    pub(super) fn participant(&self, node: NodeId) -> Participant {
        let membership = self.membership().membership.clone();
        let identity = self.host.group_identity();
        Participant { node, guard: self.guard.clone(), membership, identity }
    }

    pub(super) const fn has_hung_job(&self) -> bool {
        self.outputs.jobs.has_hung()
    }

    /// The oldest request that the host has not answered.
    pub(crate) fn first_open(&self) -> Option<(Token, Kind)> {
        self.outputs.requests.first_open()
    }

    /// Queues an input for the next round, which the caller must schedule.
    pub(super) fn push(&mut self, item: Item) {
        if self.inbox.len() < MAX_INBOX || !matches!(item, Item::Event(Event::Message { .. })) {
            self.inbox.push_back(item);
            self.is_due = true;
        }
    }

    pub(super) fn push_at(&mut self, at: u64, event: Event) {
        self.outputs.timers.push(at, Timer::Event(event));
    }

    pub(super) const fn is_due(&self) -> bool {
        self.is_due
    }

    /// The time of the next timer or job.
    pub(super) fn due(&self) -> u64 {
        self.outputs.timers.due().min(self.outputs.jobs.due())
    }

    /// Handles the next timer or job.
    pub(super) fn step(&mut self, cx: &mut Context<'_, '_>) -> Result<(), Stop> {
        if self.outputs.jobs.due() < self.outputs.timers.due() {
            for done in self.outputs.jobs.step(cx).map_err(Stop::Machine)? {
                cx.world.coverage.paths.record(&done);
                self.push(Item::Event(Event::Done(done)));
            }
        } else {
            match self.outputs.timers.pop() {
                Some(Timer::Tick) if self.tick_at <= cx.world.now => {
                    self.tick_at = NEVER;
                    self.push(Item::Event(Event::Tick));
                }
                Some(load @ Timer::Load { .. }) if cx.hardware.is_disk_hung() => {
                    self.outputs.timers.push(cx.world.now + 100 * MS, load);
                }
                Some(Timer::Load { from, upto, max_bytes }) => {
                    let loaded = cx.hardware.load(cx.group.id(), (from, upto), max_bytes)?;
                    self.push(Item::Event(Event::Loaded { from, loaded }));
                }
                Some(Timer::Event(event)) => self.push(Item::Event(event)),
                Some(Timer::Tick) | None => {}
            }
        }
        if self.is_due {
            cx.event_loop.wake(cx.world);
        }
        Ok(())
    }

    /// The writes up to `id` are durable. Releases the messages that waited for them. Notifies the host now
    /// if it is waiting for the write, and otherwise in its next cycle.
    pub(super) fn persisted(&mut self, cx: &mut Context<'_, '_>, id: PersistId) -> Check {
        self.durable = Some(id);
        if self.host.awaits().is_some_and(|awaited| awaited <= id) {
            self.is_due = true;
            cx.event_loop.wake(cx.world);
        }
        self.outputs.release(cx, id)
    }

    /// The first two phases of a cycle: passes the inbox to the host, and flushes it.
    pub(super) fn flush(&mut self, cx: &mut Context<'_, '_>) -> Result<(), Stop> {
        cx.group.oracle.conformance.advance(cx.world.now);
        if let Some(durable) = self.durable.take() {
            self.inbox.push_front(Item::Event(Event::Persisted(durable)));
        }
        let mut is_ticked = false;
        while let Some(item) = self.inbox.pop_front() {
            let was_quiesced = self.host.replica().is_quiesced();
            match item {
                Item::Event(event) => {
                    is_ticked |= matches!(event, Event::Tick);
                    cx.world.coverage.paths.record(&event);
                    self.call(cx, |host, now, port| host.handle(now, port, event))?;
                }
                Item::Request(caller, request) => {
                    self.direct_reads.note(&request);
                    self.outputs.requests.begin(cx, &self.outputs.monitor, caller.token, &request);
                    self.call(cx, |host, now, port| {
                        host.request(now, port, caller, request);
                        Ok(())
                    })?;
                }
            }
            if let Some(waker) = self.outputs.monitor.waker.take() {
                cx.world.coverage.record_if(was_quiesced && !self.host.replica().is_quiesced(), waker);
            }
        }
        self.call(cx, |host, now, port| host.flush(now, port))?;
        self.outputs.monitor.flushed(cx, self.host.replica())?;
        let id = cx.hardware.id;
        let now = cx.now();
        match self.host.replica().deadline().filter(|deadline| is_ticked && *deadline <= now) {
            None => Ok(()),
            Some(deadline) => {
                let detail = format!("{id} was ticked at {now}, but still has the deadline {deadline}");
                Err(Violation::new("deadline", detail).into())
            }
        }
    }

    /// The last phase of a cycle: lets the host call its machine, and schedules the next cycle.
    pub(super) fn work(&mut self, cx: &mut Context<'_, '_>, budget: &mut Budget) -> Result<(), Stop> {
        let before = self.applied();
        self.is_due = self.call(cx, |host, now, port| {
            port.is_working = true;
            host.work(now, port, budget)
        })?;
        // The host tolerates a machine that cannot be frozen, but a workload must not have one.
        self.check_machine(cx)?;
        if self.applied() > before {
            self.swap_snapshot(cx).map_err(Stop::Machine)?;
        }
        if self.is_due {
            cx.event_loop.wake(cx.world);
        }
        if let Some(deadline) = self.host.deadline() {
            let lateness = cx.world.random.below(cx.world.plan.tick_lateness);
            let at = cx.hardware.clock.when(deadline).max(cx.world.now + 1) + lateness;
            if at < self.tick_at {
                self.tick_at = at;
                self.outputs.timers.push(at, Timer::Tick);
            }
        }
        Ok(())
    }

    fn call<T>(
        &mut self,
        cx: &mut Context<'_, '_>,
        call: impl FnOnce(&mut Host<Caller>, Time, &mut Port<'_, '_, '_>) -> Result<T, End>,
    ) -> Result<T, Stop> {
        let now = cx.now();
        let mut port = Port { cx, outputs: &mut self.outputs, is_working: false, verdict: Ok(()) };
        let result = call(&mut self.host, now, &mut port);
        port.verdict?;
        if result.is_ok() {
            self.direct_reads.try_one(cx, &mut self.host)?;
        }
        if let Some(at) = self.outputs.requests.used_lease_at.take()
            && self.host.replica().lease().is_none_or(|(_, until)| until <= at)
        {
            let detail = format!("{} answers a read by a lease that has ended", cx.hardware.id);
            return Err(Violation::new("I12", detail).into());
        }
        result.or_else(|end| {
            self.check_machine(cx)?;
            Err(Stop::Ended(end))
        })
    }

    fn check_machine(&self, cx: &Context<'_, '_>) -> Result<(), Stop> {
        let Some(Failure { mut violation, command }) = self.probe.take_failure() else { return Ok(()) };
        if let Some(command) = command {
            let id = cx.hardware.id;
            let shown = cx.world.workload.show(PayloadKind::Command, &command.payload);
            let _ = write!(violation.detail, "\n    {id} was at slot {}, applying {shown}", command.slot);
        }
        Err(Stop::Machine(violation))
    }

    /// The workload's machine, unless a job has it.
    pub(crate) fn machine(&mut self) -> Option<&mut crate::testing::sim::erased::Machine> {
        let probed: &mut Probed = (self.host.machine_mut()? as &mut dyn Any).downcast_mut()?;
        Some(&mut probed.machine)
    }

    /// Occasionally replaces the machine with a copy restored from its snapshot, which must be
    /// indistinguishable.
    fn swap_snapshot(&mut self, cx: &mut Context<'_, '_>) -> Check {
        let id = cx.hardware.id;
        let world = &mut *cx.world;
        if !world.has(Fault::SnapshotSwap)
            || cx.hardware.has_databases()
            || cx.hardware.is_witness()
            || world.is_altered(id)
            || !world.random.chance(8)
        {
            return Ok(());
        }
        let machine = self.host.machine_mut().and_then(|machine| (machine as &mut dyn Any).downcast_mut());
        let Some(Probed { machine, .. }) = machine else { return Ok(()) };
        world.coverage.record(Sometimes::SnapshotSwapped);
        let position = &mut self.outputs.monitor.machine;
        position.restored_at = position.applied;
        let Some(difference) = replace_with_restored_copy(world.workload, id, machine)? else {
            return Ok(());
        };
        let detail = format!(
            "{id} takes a snapshot at slot {}; a machine that is restored from it differs: {difference}",
            position.applied
        );
        Err(cx.group.results.dispute(position.applied, detail))
    }

    /// Ends a group that cannot continue. That is a violation unless the simulator has provoked it: a machine
    /// may fail on an altered or poison command, and on any state that results from an altered one.
    pub(super) fn halt(self, cx: &mut Context<'_, '_>, stop: Stop) -> Check {
        let id = cx.hardware.id;
        let is_altered = cx.world.is_altered(id);
        let end = match stop {
            Stop::Machine(violation) if is_altered => {
                cx.world.coverage.record_machine(MachineEvent::HaltedOnAlteredEntry);
                End::Halted(violation.detail)
            }
            Stop::Ended(end) if is_altered || cx.hardware.defects[cx.group.index].has_poison() => end,
            // No other copy may be left, and the database must then be kept.
            Stop::Ended(end) if cx.world.exceeds_tolerance() && self.host.replica().is_state_foreign() => end,
            Stop::Ended(end) => {
                return Err(Violation::new("machine", format!("{id} halts: {}", end.reason())));
            }
            Stop::Violation(violation) | Stop::Machine(violation) => return Err(violation),
        };
        self.stop(cx, &end)
    }

    /// Ends the group while its node keeps running.
    pub(super) fn stop(self, cx: &mut Context<'_, '_>, end: &End) -> Check {
        cx.trace(|| String::from("ends: ") + &end.reason());
        let Self { mut host, mut outputs, guard, .. } = self;
        let now = cx.now();
        outputs.requests.is_stopping = true;
        let mut port = Port { cx, outputs: &mut outputs, is_working: false, verdict: Ok(()) };
        host.stop(now, &mut port, end);
        port.verdict?;
        let id = cx.hardware.id;
        let open = outputs.requests.first_open();
        ensure!(open.is_none(), "exactly once", "{id} has ended without answering {open:?}");
        drop(host);
        outputs.jobs.finish(cx);
        guard.close();
        cx.group.stopped(id);
        Ok(())
    }

    /// Ends the group with its process.
    pub(super) fn kill(self, cx: &mut Context<'_, '_>) -> Check {
        cx.group.stopped(cx.hardware.id);
        self.outputs.jobs.interrupt(cx)
    }
}
