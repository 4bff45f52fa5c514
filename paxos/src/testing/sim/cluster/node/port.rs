//! The simulated side of a host: takes its outputs to the network, the disk, the jobs and the oracles.

use core::time::Duration;
use std::{collections::VecDeque, format, vec::Vec};

use super::{
    event_loop::{Content, Context},
    jobs::Jobs,
    monitor::Monitor,
    requests::{Caller, Requests},
};
use crate::{
    core::{Input, Message, Output, PersistId},
    host::{Answer, AnyMachine, Event, Io, Job, Notice, Run},
    testing::sim::{
        coverage::Event as Sometimes,
        faults::MS,
        oracle::{Check, Violation},
        timers::Timers,
    },
    types::{Identity, NodeId, Slot, Time, WriteOp},
    wire::{Envelope, Outgoing, audit::AuditMessage},
};

pub(super) enum Timer {
    Tick,
    Load { from: Slot, upto: Slot, max_bytes: usize },
    Event(Event),
}

/// What a host's outputs have left behind.
pub(super) struct Outputs {
    pub(super) monitor: Monitor,
    pub(super) requests: Requests,
    pub(super) jobs: Jobs,
    pub(super) timers: Timers<Timer>,
    /// Messages that are sent once their write is durable.
    messages: VecDeque<(PersistId, NodeId, Message)>,
}

impl Outputs {
    pub(super) fn new(monitor: Monitor, jobs: Jobs) -> Self {
        Self {
            monitor,
            requests: Requests::default(),
            jobs,
            timers: Timers::default(),
            messages: VecDeque::new(),
        }
    }

    /// Sends the messages that have waited for the writes up to `id`.
    pub(super) fn release(&mut self, cx: &mut Context<'_, '_>, id: PersistId) -> Check {
        while let Some((_, to, message)) = self.messages.pop_front_if(|(write, ..)| *write <= id) {
            self.send(cx, &[to], message)?;
        }
        Ok(())
    }

    fn send(&mut self, cx: &mut Context<'_, '_>, to: &[NodeId], message: Message) -> Check {
        self.monitor.sent(cx, to, &message)?;
        let Identity { cluster, node: from, storage } = cx.hardware.identity();
        let content = Content::Message { group: cx.group.index, name: message.name() };
        let frame = Outgoing::encode(&Envelope { cluster, from, storage, group: cx.group.id(), message });
        cx.event_loop.send(to, content, frame)
    }
}

/// The [`Io`] for one call into a host.
pub(super) struct Port<'p, 'a, 'w> {
    pub(super) cx: &'p mut Context<'a, 'w>,
    pub(super) outputs: &'p mut Outputs,
    /// Whether the call lets the machine work.
    pub(super) is_working: bool,
    /// The first violation. Later outputs are dropped.
    pub(super) verdict: Check,
}

impl Port<'_, '_, '_> {
    fn check(&mut self, check: impl FnOnce(&mut Context<'_, '_>, &mut Outputs) -> Check) {
        if self.verdict.is_ok() {
            self.verdict = check(self.cx, self.outputs);
        }
    }
}

impl Io for Port<'_, '_, '_> {
    type Caller = Caller;

    fn clock(&mut self) -> Time {
        self.cx.after_call()
    }

    fn send(&mut self, to: &[NodeId], message: Message) {
        self.check(|cx, outputs| outputs.send(cx, to, message));
    }

    fn send_audit(&mut self, to: &[NodeId], message: AuditMessage) {
        self.check(|cx, _| {
            cx.trace(|| format!("  -> {to:?} {message:?}"));
            cx.event_loop.send(
                to,
                Content::Other,
                Outgoing::encode_audit(cx.hardware.identity(), cx.group.id(), message),
            )
        });
    }

    fn persist(
        &mut self,
        id: PersistId,
        ops: Vec<WriteOp>,
        sync: bool,
        then: impl Iterator<Item = (NodeId, Message)>,
    ) {
        self.outputs.messages.extend(then.map(|(to, message)| (id, to, message)));
        self.check(|cx, outputs| {
            outputs.monitor.submitted(cx, &ops)?;
            cx.hardware.disk.submit(cx.group.id(), id, ops, sync, cx.world.events);
            Ok(())
        });
    }

    fn load(&mut self, from: Slot, upto: Slot, max_bytes: usize) {
        self.outputs.timers.push(10 + self.cx.world.within(2 * MS), Timer::Load { from, upto, max_bytes });
    }

    fn spawn(&mut self, job: Job) {
        self.check(|cx, outputs| outputs.jobs.spawn(cx, &outputs.monitor.status, job));
    }

    fn answer_part(&mut self, caller: &mut Caller, _: usize, _: Answer<'_>) {
        let detail = format!("{:?} has one command, but gets an answer for a part", caller.token);
        self.check(|_, _| Err(Violation::new("host", detail)));
    }

    fn answer(&mut self, caller: Caller, answer: Answer<'_>) {
        self.check(|cx, outputs| {
            let ended = outputs.requests.end(cx, &outputs.monitor, &caller, answer);
            cx.world.require_unless_altered(cx.hardware.id, ended)
        });
    }

    fn notify(&mut self, notice: Notice) {
        let cx = &mut *self.cx;
        let group = cx.group.id();
        cx.world.coverage.paths.record(&notice);
        match notice {
            Notice::Leader(_) | Notice::Listed(..) | Notice::Repair(_) | Notice::Standby(_) => {}
            Notice::Stranger(sighting) => {
                _ = cx.event_loop.contacts.sighted(group, sighting, cx.hardware.clock.read(cx.world.now));
            }
            Notice::Membership(membership, ..) => cx.update_book(|book| book.put_in_force(group, membership)),
            Notice::Peers(membership) => cx.update_book(|book| book.hear_of(group, membership)),
            Notice::Departed { node, address } => cx.update_book(|book| book.note_departed(node, address)),
            Notice::CopyConfirmed => cx.hardware.is_copy[cx.group.index] = false,
            Notice::Tombstone(tombstone) => cx.hardware.tombstones[cx.group.index] = tombstone,
            Notice::Compared(comparison) => {
                self.check(|cx, _| Monitor::compared(cx, &comparison));
            }
        }
    }

    fn applied(&mut self, run: &Run, machine: &dyn AnyMachine, _: Duration, _: Time) {
        self.check(|cx, outputs| outputs.monitor.applied(cx, run, machine));
    }

    fn restored(&mut self, upto: Slot, machine: &dyn AnyMachine) {
        self.check(|cx, outputs| outputs.monitor.restored(cx, upto, machine));
    }

    fn stepping(&mut self, input: &Input) {
        let is_repeated_read = matches!(input, Input::Read { .. }) && self.is_working;
        self.cx.world.coverage.record_if(is_repeated_read, Sometimes::LeaseOver);
        self.outputs.monitor.input(self.cx, input);
    }

    fn polled(&mut self, output: &Output) {
        self.check(|cx, outputs| outputs.monitor.output(cx, output));
    }
}
