//! Watches one replica and its host: reports what they do to the oracles, and records coverage.

use std::{format, vec::Vec};

use super::event_loop::Context;
use crate::{
    core::{Alarm, Input, Message, Output, Phase, Replica, Standing, Status},
    host::{DigestComparison, Run},
    recovery::state::Opened,
    state_machine::StateMachine,
    testing::sim::{
        cluster::{
            group::{Subject, observer},
            world::{Exposure, Notice, index_of},
        },
        coverage::{Event, MachineEvent},
        oracle::{Check, ensure, within_bounds},
        trace,
    },
    types::{Ballot, Incarnation, NodeId, Slot, WriteOp},
};

/// The check for undone work clones the replica, so it runs in only one of this many events.
const UNDONE_CHECK_INTERVAL: u64 = 16;

/// The origin of the current snapshot transfer, used to detect that it resumed after its sender was down.
struct Source {
    peer: NodeId,
    upto: Slot,
    leader: Option<Ballot>,
    has_reconnected: bool,
}

/// How far the state machine has got.
#[derive(Clone, Copy)]
pub(super) struct Position {
    /// The last slot that it has applied.
    pub(super) applied: Slot,
    /// The slot of the snapshot that it was last restored from.
    pub(super) restored_at: Slot,
    /// Its database already held the slots up to this one when it was opened.
    reached: Slot,
    /// Its database came from another log, and no snapshot has replaced it yet.
    pub(super) is_distrusted: bool,
}

impl Position {
    pub(super) fn at_start(machine: &dyn StateMachine, opened: &Opened) -> Self {
        let restored_at = opened.found.newest.as_ref().map_or(Slot::ZERO, |header| header.upto);
        let is_distrusted = opened.distrusted.is_some();
        let [applied, reached] =
            if is_distrusted { [Slot::ZERO; 2] } else { [machine.applied(), machine.reaches()] };
        Self { applied, restored_at, reached, is_distrusted }
    }

    pub(super) fn subject<'a>(self, cx: &Context<'_, '_>, machine: &'a dyn StateMachine) -> Subject<'a> {
        let Self { restored_at, reached, .. } = self;
        Subject {
            node: cx.hardware.id,
            machine,
            is_on_disk: cx.hardware.has_databases(),
            restored_at,
            reached,
        }
    }
}

pub(super) struct Monitor {
    pub(super) incarnation: Incarnation,
    /// The replica's status after its last cycle.
    pub(super) status: Status,
    pub(super) machine: Position,
    /// The last slot that the replica has passed to the host.
    emitted: Slot,
    /// The slot of the last snapshot that the replica has passed to the host, and the event in which it did.
    installed: (Slot, u64),
    /// The replica has reported that it is drained, and has accepted no command since.
    is_drained: bool,
    source: Option<Source>,
    /// The damaged slots that this cycle has overwritten.
    repaired: Vec<Slot>,
    /// The coverage event to record if the last input has woken a quiesced replica.
    pub(super) waker: Option<Event>,
}

impl Monitor {
    pub(super) const fn new(incarnation: Incarnation, status: Status, machine: Position) -> Self {
        Self {
            incarnation,
            status,
            machine,
            emitted: machine.restored_at,
            installed: (Slot::ZERO, 0),
            is_drained: false,
            source: None,
            repaired: Vec::new(),
            waker: None,
        }
    }

    pub(super) fn input(&mut self, cx: &mut Context<'_, '_>, input: &Input) {
        cx.world.note(cx.world.now << 8 | (cx.group.index << 4 | cx.hardware.index()) as u64);
        cx.world.coverage.paths.record(input);
        cx.group.observer.input(&mut cx.world.coverage, &self.status, input);
        cx.trace(|| trace::input(input));
        cx.group.oracle.conformance.input(cx.hardware.id, input);
        self.waker = observer::waker(input);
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
                let group = cx.group.index;
                let sender = index_of(*from);
                let receiver = cx.hardware.index();
                cx.world.expose(Exposure::SnapshotTransfer { group, sender, receiver });
            }
            _ => {}
        }
    }

    pub(super) fn output(&mut self, cx: &mut Context<'_, '_>, output: &Output) -> Check {
        cx.trace(|| format!("  {}", trace::output(output)));
        cx.world.require_unless_altered(
            cx.hardware.id,
            cx.group.oracle.conformance.output(cx.hardware.id, output),
        )?;
        let id = cx.hardware.id;
        let coverage = &mut cx.world.coverage;
        let emitted = self.emitted;
        coverage.paths.record(output);
        match output {
            Output::Apply(entry) => {
                ensure!(
                    entry.slot == emitted.next(),
                    "I4",
                    "{id} applies slot {} after {emitted}",
                    entry.slot
                );
                self.emitted = entry.slot;
                if entry.slot <= self.machine.applied {
                    coverage.record_machine(MachineEvent::EntrySkipped);
                } else if entry.slot <= self.machine.reached {
                    coverage.record_machine(MachineEvent::ReplayedThroughSessions);
                }
                if !cx.world.is_altered(id) {
                    cx.group.history.emitted(id, entry)?;
                }
            }
            Output::TakeSnapshot(header) if cx.hardware.is_witness() => {
                if header.upto > emitted {
                    coverage.record_machine(MachineEvent::WitnessSkipped);
                }
                let upto = header.upto;
                let stored = cx.group.stored;
                ensure!(
                    upto <= stored,
                    "witness",
                    "{id} gives up slot {upto}; nodes with data have stored {stored}"
                );
            }
            Output::TakeSnapshot(header) => {
                let upto = header.upto;
                ensure!(
                    upto == emitted,
                    "contract",
                    "{id} takes a snapshot of {upto} when {emitted} is applied"
                );
            }
            Output::InstallSnapshot { upto } => {
                ensure!(
                    *upto > emitted,
                    "I7",
                    "{id} installs a snapshot of {upto} when {emitted} is applied"
                );
                let has_moved = self.source.take().is_some_and(|source| source.leader != self.status.leader);
                coverage.record_if(has_moved, Event::InstalledAcrossElection);
                coverage.record_if(self.installed.0 > self.machine.applied, Event::InstallOvertaken);
                self.emitted = *upto;
                self.installed = (*upto, cx.world.events);
                cx.group.installed.insert(id, *upto);
            }
            Output::Load { .. } => coverage.record(Event::Loaded),
            Output::ReadReady { slot, .. } => {
                coverage.record_if(*slot > self.machine.applied, Event::ReadWaited);
            }
            Output::Alarm(Alarm::Stranded { .. }) if cx.hardware.files[cx.group.index].lock().is_poisoned => {
            }
            Output::Alarm(Alarm::Undecidable { .. }) if cx.world.exceeds_tolerance() => {}
            Output::Alarm(what) => {
                // An altered node may raise any alarm. Other nodes may only report that they have detected it.
                let detects = matches!(what, Alarm::HashesDiffer { .. } | Alarm::RolledBack { .. });
                let is_expected = cx.world.is_altered(id) || (detects && !cx.world.altered.is_empty());
                ensure!(is_expected, "alarm", "{id} raises {what:?}");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks a message as it leaves the node.
    pub(super) fn sent(&mut self, cx: &mut Context<'_, '_>, to: &[NodeId], message: &Message) -> Check {
        let id = cx.hardware.id;
        ensure!(
            !to.is_empty() && !to.contains(&id),
            "contract",
            "{id} sends {} to nobody or to itself",
            message.name()
        );
        cx.group.oracle.conformance.advance(cx.world.now);
        let sent = cx.group.oracle.sent(id, self.incarnation, message);
        cx.world.require_unless_altered(id, sent)?;
        cx.world.coverage.paths.record(message);
        cx.group.observer.sent(&mut cx.world.coverage, &cx.group.oracle, id, &self.status, message);
        self.is_drained |= matches!(message, Message::Drained { .. });
        Ok(())
    }

    /// Checks a write before it reaches the disk.
    pub(super) fn submitted(&mut self, cx: &mut Context<'_, '_>, ops: &[WriteOp]) -> Check {
        let view = cx.hardware.disk.view.group(cx.group.id());
        for op in ops {
            if let WriteOp::Accept { slot, .. } = op
                && view.damaged.contains(slot)
            {
                self.repaired.push(*slot);
            }
        }
        let covered = cx.hardware.files[cx.group.index].covered();
        cx.group.submitted(cx.world, cx.hardware.id, view, covered, ops)
    }

    /// The outcome of a proposal is unknown, although the group keeps running.
    pub(super) fn unknown(&self, cx: &mut Context<'_, '_>) -> Check {
        cx.world.coverage.record_if(self.status.standing == Standing::Removed, Event::UnknownAtRemoved);
        cx.world.coverage.record_if(self.installed.1 == cx.world.events, Event::UnknownByInstall);
        ensure!(
            !self.is_drained,
            "drain",
            "{} reports an unknown outcome, although it was drained",
            cx.hardware.id
        );
        Ok(())
    }

    pub(super) fn applied(
        &mut self,
        cx: &mut Context<'_, '_>,
        run: &Run,
        machine: &dyn StateMachine,
    ) -> Check {
        let id = cx.hardware.id;
        let before = core::mem::replace(&mut self.machine.applied, run.upto);
        ensure!(
            !self.machine.is_distrusted,
            "I4",
            "{id} applies slot {} to a database from another log",
            run.upto
        );
        if cx.world.is_altered(id) || cx.hardware.is_witness() {
            return Ok(());
        }
        let subject = self.machine.subject(cx, machine);
        cx.group.applied(cx.world, subject, before, run)
    }

    pub(super) fn restored(
        &mut self,
        cx: &mut Context<'_, '_>,
        upto: Slot,
        machine: &dyn StateMachine,
    ) -> Check {
        cx.world.coverage.record(Event::SnapshotInstalled);
        self.machine =
            Position { applied: upto, restored_at: upto, reached: Slot::ZERO, is_distrusted: false };
        if cx.hardware.is_witness() {
            return Ok(());
        }
        let subject = self.machine.subject(cx, machine);
        let restored = cx.group.results.restored(&cx.group.history, subject);
        cx.world.require_unless_altered(cx.hardware.id, restored)
    }

    pub(super) fn compared(cx: &mut Context<'_, '_>, comparison: &DigestComparison) -> Check {
        let DigestComparison { slot, different, .. } = comparison;
        if different.is_empty() || cx.group.has_had_altered_replica {
            return Ok(());
        }
        let detail = format!(
            "{} finds that its digest at slot {slot} differs from those of {different:?}",
            cx.hardware.id
        );
        Err(cx.group.results.dispute(*slot, detail))
    }

    /// Checks the replica after all its outputs have been executed.
    pub(super) fn flushed(&mut self, cx: &mut Context<'_, '_>, replica: &Replica) -> Check {
        let id = cx.hardware.id;
        let group = cx.group.index;
        if cx.world.events.is_multiple_of(UNDONE_CHECK_INTERVAL) {
            let undone = replica.left_undone();
            ensure!(undone.is_none(), "contract", "{id} left work undone: {undone:?}");
        }
        let before = core::mem::replace(&mut self.status, replica.status(cx.now()));
        let status = &self.status;
        let lease = replica.lease().map(|(ballot, until)| (ballot, cx.hardware.clock.when(until)));
        let lease = lease.filter(|(_, until)| cx.world.now < *until);
        cx.world
            .require_unless_altered(id, cx.group.oracle.conformance.observed(id, status.chosen, lease))?;
        if cx.world.is_altered(id) {
            cx.group.has_had_altered_replica = true;
        } else {
            let oracle = &mut cx.group.oracle;
            oracle.status(id, status, Some(&before))?;
            oracle.snapshots(cx.hardware.acceptor(), status, cx.hardware.files[group].covered())?;
            oracle.hashed(id, status.checkpoint)?;
        }
        ensure!(
            !cx.hardware.is_witness() || status.phase == Phase::Follower,
            "witness",
            "{id} runs for election"
        );
        within_bounds(id, status, &before, &cx.world.plan.config)?;
        self.is_drained &=
            status.draining || (status.standing == Standing::Removed && status.leader.is_none());
        let pending = status.pending_commands;
        ensure!(
            !self.is_drained || pending == 0,
            "drain",
            "{id} is drained, but has {pending} pending commands"
        );
        cx.group.promotions.note_commit_index(id, status.chosen);
        observer::status_changed(&mut cx.world.coverage, &cx.world.plan.config, &before, status);
        let waits = self.installed.0 > self.machine.applied && status.known > self.installed.0;
        cx.world.coverage.record_if(waits, Event::AppliesWaited);
        for slot in self.repaired.drain(..) {
            let event =
                if slot <= status.chosen { Event::RepairedByLearning } else { Event::RepairedByAccept };
            cx.world.coverage.record(event);
        }
        if status.phase == Phase::Leader && before.phase != Phase::Leader && status.last > status.chosen {
            cx.world.coverage.record(Event::LeaderWithPendingSlots);
            cx.world.notify(Notice::Inherited { node: index_of(id), group });
        }
        cx.world.note(status.chosen.0 << 32 ^ status.promised.round << 8 ^ status.phase as u64);
        if lease.is_some() {
            cx.group.observer.lease_held(&mut cx.world.coverage, &cx.world.plan.config, id, cx.world.now);
        }
        Ok(())
    }
}
