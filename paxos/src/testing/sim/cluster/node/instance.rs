//! One group on a running node: executes its replica's outputs, and reports them to the oracles.

use std::{collections::VecDeque, format, vec::Vec};

use super::{
    driver::Driver,
    event_loop::{Context, Work},
};
use crate::{
    core::{Alarm, Input, Message, Output, PersistId, Phase, Replica, Standing, Start, Status, Token},
    recovery::Opened,
    testing::sim::{
        cluster::{
            group::observer,
            world::{CLUSTER, Exposure, Notice, index_of},
        },
        coverage::{Coverage, Event},
        disk::DiskState,
        faults::MS,
        oracle::{Check, Violation, alarm, ensure, within_bounds},
        timers::NEVER,
        trace,
    },
    types::{Ballot, Incarnation, Membership, NodeId, Slot, WriteOp},
    wire::{Envelope, Outgoing},
};

/// The origin of the current snapshot transfer, used to detect that it resumed after its sender was down.
struct Source {
    peer: NodeId,
    upto: Slot,
    leader: Option<Ballot>,
    has_reconnected: bool,
}

pub(crate) struct Instance {
    /// Distinguishes this instance from all others of its node and group.
    pub(crate) started_in: (u64, Incarnation),
    replica: Replica,
    driver: Driver,
    /// Messages that are sent once their write is durable.
    messages: VecDeque<(PersistId, NodeId, Message)>,
    /// The last durable write, if the replica has not been notified of it.
    durable: Option<PersistId>,
    tick_at: u64,
    is_ticked: bool,
    status: Status,
    /// The replica has reported that it is drained, and has accepted no command since.
    is_drained: bool,
    source: Option<Source>,
    /// The event in which the replica last installed a snapshot.
    installed_in: u64,
}

impl Instance {
    pub(super) fn start(cx: &mut Context<'_, '_>, incarnation: Incarnation) -> Result<Self, Violation> {
        let (driver, opened) = Driver::open(cx, incarnation)?;
        let (id, now, config) = (cx.hardware.id, cx.now(), cx.world.plan.config.clone());
        let mut replica = Replica::new(config, recover(cx, incarnation, &opened)?, now);
        if cx.hardware.has_databases() {
            replica.apply_after_first_write();
            if cx.world.plan.config.snapshots {
                replica.use_checkpoints(opened.is_checkpoint);
            }
        }
        if let Some(slot) = opened.distrusted {
            replica.distrust_state(slot);
        }
        let (group, status) = (cx.group.id(), replica.status(now));
        cx.world.require_unless_altered(id, cx.group.oracle.status(id, &status, None))?;
        ensure!(
            status.promised >= cx.hardware.disk.durable.group(group).hard.promised,
            "I6",
            "{id} restarted with a lower promise than its disk holds"
        );
        cx.update_book(|book| book.put_in_force(group, status.membership.clone()));
        cx.input(Input::Tick);
        Ok(Self {
            started_in: (cx.world.events, incarnation),
            replica,
            driver,
            messages: VecDeque::new(),
            durable: None,
            tick_at: NEVER,
            is_ticked: false,
            status,
            is_drained: false,
            source: None,
            installed_in: 0,
        })
    }

    pub(super) fn kill(self, cx: &mut Context<'_, '_>) -> Check {
        cx.group.stopped(cx.hardware.id);
        self.driver.interrupt(cx)
    }

    pub(super) const fn status(&self) -> &Status {
        &self.status
    }

    /// The last slot that the state machine has applied.
    pub(crate) const fn applied(&self) -> Slot {
        self.driver.applied()
    }

    pub(super) fn step(&mut self, cx: &mut Context<'_, '_>, input: Input) -> Check {
        let now = cx.now();
        self.is_ticked |= matches!(input, Input::Tick);
        if let Input::Cancel { token } = &input {
            self.driver.cancel_read(cx, *token)?;
        }
        cx.world.note(cx.world.now << 8 | (cx.group.index << 4 | cx.hardware.index()) as u64);
        cx.group.observer.input(&mut cx.world.coverage, &self.status, &input);
        self.observe_transfer(cx, &input);
        cx.trace(|| trace::input(&input));
        if let Some(durable) = self.durable.take() {
            self.replica.step(now, Input::Persisted(durable));
        }
        let waker = observer::waker(&input).filter(|_| self.replica.is_quiesced());
        self.replica.step(now, input);
        if let Some(waker) = waker {
            cx.world.coverage.record_if(!self.replica.is_quiesced(), waker);
        }
        Ok(())
    }

    fn observe_transfer(&mut self, cx: &mut Context<'_, '_>, input: &Input) {
        match input {
            Input::Connected(peer) => {
                if let Some(source) = &mut self.source {
                    source.has_reconnected |= source.peer == *peer;
                }
            }
            Input::Message { from, message: Message::SnapshotChunk { upto, offset, total, .. }, .. }
                if *total > 0 =>
            {
                let same = self
                    .source
                    .take()
                    .filter(|source| *offset > 0 && (source.peer, source.upto) == (*from, *upto));
                let is_resumed = same.as_ref().is_some_and(|source| source.has_reconnected);
                cx.world.coverage.record_if(is_resumed, Event::FetchResumed);
                let leader = same.map_or(self.status.leader, |source| source.leader);
                self.source = Some(Source { peer: *from, upto: *upto, leader, has_reconnected: false });
                let (group, sender, receiver) = (cx.group.index, index_of(*from), cx.hardware.index());
                cx.world.expose(Exposure::SnapshotTransfer { group, sender, receiver });
            }
            _ => {}
        }
    }

    /// Executes the outputs that result from this iteration's inputs.
    pub(super) fn act(&mut self, cx: &mut Context<'_, '_>) -> Check {
        let outputs: Vec<_> = core::iter::from_fn(|| self.replica.poll()).collect();
        let undone = self.replica.left_undone();
        ensure!(undone.is_none(), "contract", "{} left work undone: {undone:?}", cx.hardware.id);
        for output in outputs {
            cx.trace(|| format!("  {}", trace::output(&output)));
            self.execute(cx, output)?;
        }
        Driver::poll(cx, &mut self.replica)?;
        self.check_status(cx)?;
        self.schedule_tick(cx)
    }

    fn execute(&mut self, cx: &mut Context<'_, '_>, output: Output) -> Check {
        let (id, node, group) = (cx.hardware.id, cx.hardware.index(), cx.group.id());
        match output {
            Output::Send { to, message } => return self.send(cx, &to, message),
            Output::Persist { id, ops, sync } => return self.persist(cx, id, ops, sync),
            Output::Load { from, upto, max_bytes } => {
                cx.world.coverage.record(Event::Loaded);
                let at = 10 + cx.world.within(2 * MS);
                cx.schedule(at, Work::Load { from, upto, max_bytes });
            }
            Output::InstallSnapshot { .. } => {
                let has_moved = self.source.take().is_some_and(|source| source.leader != self.status.leader);
                cx.world.coverage.record_if(has_moved, Event::InstalledAcrossElection);
                self.installed_in = cx.world.events;
                return self.driver.execute(cx, &mut self.replica, output);
            }
            Output::Apply(_)
            | Output::TakeSnapshot(_)
            | Output::LoadChunk { .. }
            | Output::StoreChunk { .. }
            | Output::ReadReady { .. } => return self.driver.execute(cx, &mut self.replica, output),
            Output::Rejected { token, reason } => return cx.group.rejected(cx.world, id, token, reason),
            Output::Unknown { token } => return self.unknown(cx, token),
            Output::Membership { membership, .. } => {
                cx.update_book(|book| book.put_in_force(group, membership));
            }
            Output::Peers(membership) => cx.update_book(|book| book.hear_of(group, membership)),
            Output::Departed { node, address } => cx.update_book(|book| book.note_departed(node, address)),
            Output::Leader(_) => {}
            Output::Transferred { token, result } => {
                cx.world.notify(Notice::Transferred { node, token, result });
            }
            Output::MembershipChanged { token, result } => {
                cx.world.notify(Notice::ChangeEnded { node, token, result: Some(result) });
            }
            Output::Alarm(what) => {
                // An altered node may raise any alarm. Other nodes may only report that they have detected it.
                let detects = matches!(what, Alarm::HashesDiffer { .. } | Alarm::RolledBack { .. });
                if !detects || cx.world.altered.is_empty() {
                    return cx.world.require_unless_altered(id, Err(alarm(id, &what)));
                }
            }
        }
        Ok(())
    }

    fn unknown(&self, cx: &mut Context<'_, '_>, token: Token) -> Check {
        let id = cx.hardware.id;
        if cx.group.history.operation(token).is_none() {
            cx.world.notify(Notice::ChangeEnded { node: index_of(id), token, result: None });
            return Ok(());
        }
        cx.world.coverage.record_if(self.status.standing == Standing::Removed, Event::UnknownAtRemoved);
        cx.world.coverage.record_if(self.installed_in == cx.world.events, Event::UnknownByInstall);
        ensure!(
            !self.is_drained,
            "drain",
            "{id} reports an unknown outcome for {token:?}, although it was drained"
        );
        cx.group.unknown(cx.world, id, token)
    }

    fn send(&mut self, cx: &mut Context<'_, '_>, to: &[NodeId], message: Message) -> Check {
        let ((id, storage), group) = (cx.hardware.acceptor(), cx.group.id());
        ensure!(
            !to.is_empty() && !to.contains(&id),
            "contract",
            "{id} sends {} to nobody or to itself",
            message.name()
        );
        let disk = cx.hardware.disk.durable.group(group);
        let sent = cx.group.oracle.sent((id, storage), self.started_in.1, &message, disk);
        cx.world.require_unless_altered(id, sent)?;
        cx.group.observer.sent(&mut cx.world.coverage, &cx.group.oracle, (id, &self.status), &message);
        if matches!(message, Message::Drained { .. }) {
            let pending = self.replica.status(cx.now()).pending_commands;
            ensure!(
                pending == 0,
                "drain",
                "{id} reports that it is drained, but has {pending} pending commands"
            );
            self.is_drained = true;
        }
        let frame = Outgoing::encode(&Envelope { cluster: CLUSTER, from: id, storage, group, message });
        cx.event_loop.send(to, Some(cx.group.index), frame)
    }

    fn persist(&mut self, cx: &mut Context<'_, '_>, id: PersistId, ops: Vec<WriteOp>, sync: bool) -> Check {
        let (group, now) = (cx.group.id(), cx.now());
        let (view, covered) =
            (cx.hardware.disk.view.group(group), cx.hardware.files[cx.group.index].covered());
        cx.group.submitted(cx.world, cx.hardware.acceptor(), (view, covered), &ops)?;
        for op in &ops {
            if let WriteOp::Accept { slot, .. } = op
                && view.damaged.contains(slot)
            {
                let is_chosen = *slot <= self.replica.status(now).chosen;
                cx.world.coverage.record(if is_chosen {
                    Event::RepairedByLearning
                } else {
                    Event::RepairedByAccept
                });
            }
        }
        cx.hardware.disk.submit(group, id, ops, sync, cx.world.events);
        while let Some((to, message)) = self.replica.message_after(id) {
            self.messages.push_back((id, to, message));
        }
        Ok(())
    }

    /// The writes up to `id` are durable. Releases the messages that waited for them. Notifies the replica
    /// now if it is waiting for the write, and otherwise with its next input.
    pub(super) fn persisted(&mut self, cx: &mut Context<'_, '_>, id: PersistId) -> Check {
        while let Some((_, to, message)) = self.messages.pop_front_if(|(write, ..)| *write <= id) {
            self.send(cx, &[to], message)?;
        }
        self.durable = Some(id);
        if self.replica.awaits().is_some_and(|awaited| awaited <= id) {
            cx.input(Input::Persisted(id));
        }
        Ok(())
    }

    pub(super) fn work(&mut self, cx: &mut Context<'_, '_>, work: Work) -> Check {
        match work {
            Work::Tick if self.tick_at == cx.world.now => {
                self.tick_at = NEVER;
                cx.input(Input::Tick);
                Ok(())
            }
            Work::Load { from, upto, max_bytes } => load(cx, (from, upto), max_bytes),
            work => self.driver.work(cx, &mut self.replica, work),
        }
    }

    fn check_status(&mut self, cx: &mut Context<'_, '_>) -> Check {
        let (id, group) = (cx.hardware.id, cx.group.index);
        let before = core::mem::replace(&mut self.status, self.replica.status(cx.now()));
        let status = &self.status;
        if !cx.world.is_altered(id) {
            let oracle = &mut cx.group.oracle;
            oracle.status(id, status, Some(&before))?;
            oracle.snapshots(cx.hardware.acceptor(), status, cx.hardware.files[group].covered())?;
            oracle.hashed(id, status.checkpoint)?;
        }
        within_bounds(id, status, &before, &cx.world.plan.config)?;
        self.is_drained &=
            status.draining || (status.standing == Standing::Removed && status.leader.is_none());
        cx.group.promotions.note_commit_index(id, status.chosen);
        observer::status_changed(&mut cx.world.coverage, &cx.world.plan.config, &before, status);
        if status.phase == Phase::Leader && before.phase != Phase::Leader && status.last > status.chosen {
            cx.world.coverage.record(Event::LeaderWithPendingSlots);
            cx.world.notify(Notice::Inherited { node: index_of(id), group });
        }
        cx.world.note(status.chosen.0 << 32 ^ status.promised.round << 8 ^ status.phase as u64);
        let lease = self.replica.lease().map(|(ballot, until)| (ballot, cx.hardware.clock.when(until)));
        cx.group.leases.check(cx.world, id, lease, (&before, status))
    }

    fn schedule_tick(&mut self, cx: &mut Context<'_, '_>) -> Check {
        let (id, now, is_ticked) = (cx.hardware.id, cx.now(), core::mem::take(&mut self.is_ticked));
        let Some(deadline) = self.replica.deadline() else { return Ok(()) };
        ensure!(
            !is_ticked || deadline > now,
            "deadline",
            "{id} was ticked at {now}, but still has the deadline {deadline}"
        );
        let lateness = cx.world.random.below(cx.world.plan.tick_lateness);
        let at = cx.hardware.clock.when(deadline).max(cx.world.now + 1) + lateness;
        if at < self.tick_at {
            self.tick_at = at;
            cx.schedule(at, Work::Tick);
        }
        Ok(())
    }
}

/// Checks what the disk holds of a starting replica, and returns it.
fn recover(cx: &mut Context<'_, '_>, incarnation: Incarnation, opened: &Opened) -> Result<Start, Violation> {
    let snapshot = opened.found.newest.clone();
    let upto = snapshot.as_ref().map_or(Slot::ZERO, |header| header.upto);
    let state = cx.hardware.disk.durable.group(cx.group.id());
    let restarted = cx.group.oracle.restarted(cx.hardware.acceptor(), state, upto);
    cx.world.require_unless_altered(cx.hardware.id, restarted)?;
    observe_start(&mut cx.world.coverage, state, upto);
    let empty = Membership::default();
    let first = if cx.hardware.joins { &empty } else { &cx.group.first };
    Ok(Start {
        group: cx.group.id(),
        identity: cx.hardware.identity(),
        incarnation,
        seed: cx.world.random.bits(),
        membership: opened
            .trimmed_membership(state.hard.membership, state.trimmed)
            .unwrap_or_else(|| state.membership(first)),
        hard_state: state.hard,
        trimmed: state.trimmed,
        tail: state.tail(),
        damaged: state.damaged.iter().copied().collect(),
        snapshot,
    })
}

fn observe_start(coverage: &mut Coverage, state: &DiskState, snapshot: Slot) {
    let chosen = state.hard.chosen;
    coverage.record_if(state.damaged.first().is_some_and(|slot| *slot <= chosen), Event::DamageAtStart);
    coverage.record_if(state.damaged.last().is_some_and(|slot| *slot > chosen), Event::DamagedVoteAtStart);
    coverage.record_if(state.damaged.contains(&state.hard.membership), Event::DamagedMembership);
    coverage.record_if(state.entries.keys().any(|slot| *slot > chosen), Event::RestartedWithTail);
    coverage.record_if(snapshot > Slot::ZERO && snapshot < chosen, Event::RestartedFromSnapshot);
    coverage.record_if(snapshot > chosen, Event::RestartedHalfInstalled);
}

/// Completes a read from the log.
fn load(cx: &mut Context<'_, '_>, (from, upto): (Slot, Slot), max_bytes: usize) -> Check {
    let (group, disk) = (cx.group.id(), &cx.hardware.disk);
    if let Some(store) = &mut cx.hardware.store {
        let expected = disk.durable.group(group).read(from, upto, max_bytes);
        store.read(group, (from, upto), max_bytes, &expected)?;
    }
    let view = disk.view.group(group);
    let (entries, slots) = (view.read(from, upto, max_bytes), view.damaged_run(from, upto));
    if !slots.is_empty() {
        cx.world.coverage.record(Event::DamageAtRead);
        cx.input(Input::Damaged { slots });
    }
    cx.input(Input::Loaded { from, entries });
    Ok(())
}
