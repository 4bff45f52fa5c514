//! Runs a replica's state machine: applies entries, answers reads, and saves and installs snapshots.

use core::fmt::Write;
use std::{
    boxed::Box,
    collections::VecDeque,
    format,
    io::Read,
    string::{String, ToString},
    vec::Vec,
};

use bytes::Bytes;

use super::event_loop::{Context, Work};
use crate::{
    core::{ChosenEntry, Input, Output, Phase, Rejection, Replica, Token},
    recovery::{self, LogState, Opened},
    snapshot::{SnapshotHeader, SnapshotStore},
    state_machine::{ApplyCommand, Chosen, MachineError, SnapshotSource},
    testing::{
        database::Interrupted,
        sim::{
            cluster::{group::Subject, world::Exposure},
            coverage::{Event, MachineEvent},
            disk::DiskState,
            erased::{Machine, call_machine, write_source},
            explain::differing_answer,
            faults::{Fault, MS, SECOND},
            files::{FilesAtStart, Stored},
            machine::PayloadKind,
            oracle::{Check, Violation, ensure},
        },
    },
    types::{Ballot, Incarnation, Slot},
};

/// A snapshot or a checkpoint that is being written.
struct Saving {
    header: SnapshotHeader,
    source: Box<dyn SnapshotSource>,
    is_checkpoint: bool,
}

pub(super) struct Driver {
    incarnation: Incarnation,
    machine: Machine,
    applied: Slot,
    /// The slot of the snapshot that the machine was last restored from.
    restored_at: Slot,
    reads: Vec<(Slot, Token, Option<Ballot>)>,
    saving: Option<Saving>,
    /// The database came from another log, so the next snapshot replaces it whatever its slot.
    is_distrusted: bool,
    /// The snapshot being restored. Until that completes, outputs for the machine wait in `backlog`.
    restoring: Option<(Slot, Bytes)>,
    /// An installation carries its snapshot, because the store may delete it meanwhile.
    backlog: VecDeque<(Output, Option<Bytes>)>,
}

impl Driver {
    /// Opens or creates the machine of a starting replica, and runs the node's own recovery code on it.
    pub(super) fn open(
        cx: &mut Context<'_, '_>,
        incarnation: Incarnation,
    ) -> Result<(Self, Opened), Violation> {
        let (id, group) = (cx.hardware.id, cx.group.index);
        let own = cx.hardware.provenance(group);
        let database = cx.hardware.databases.get_mut(group);
        let mut machine =
            database.map_or_else(|| cx.world.workload.machine(), |database| database.current.open());
        ensure!(
            !cx.hardware.has_databases() || machine.persistent().is_some(),
            "machine",
            "the workload has a database, but its machine's persistent() returns None"
        );
        let state = cx.hardware.disk.durable.group(cx.group.id());
        let log = LogState { is_empty: *state == DiskState::default(), trimmed: state.trimmed };
        let files = &mut cx.hardware.files[group];
        let store = FilesAtStart::new(core::mem::take(files));
        let opened = call_machine(id, || {
            let store = cx.world.plan.config.snapshots.then_some(&store as &dyn SnapshotStore);
            recovery::open(store, own, log, &mut *machine).map_err(|error| MachineError(error.to_string()))
        });
        *files = store.into_inner();
        let opened = opened?;
        files.set_checkpoint_usable(opened.is_checkpoint);
        let (applied, reaches) = (machine.applied(), machine.reaches());
        let upto = opened.found.newest.as_ref().map_or(Slot::ZERO, |header| header.upto);
        let driver = Self {
            incarnation,
            machine,
            applied: upto,
            restored_at: upto,
            reads: Vec::new(),
            saving: None,
            is_distrusted: opened.distrusted.is_some(),
            restoring: None,
            backlog: VecDeque::new(),
        };
        if driver.is_distrusted {
            cx.world.coverage.record_machine(MachineEvent::DatabaseDistrusted);
            return Ok((driver, opened));
        }
        cx.trace(|| format!("opens its machine at slot {applied}, reaching {reaches}"));
        if opened.is_checkpoint {
            cx.world.coverage.record_machine(MachineEvent::ReopenedFromCheckpoint);
            ensure!(upto >= log.trimmed, "I7", "{id} starts from a checkpoint behind its trimmed log");
        }
        if applied > Slot::ZERO && applied == reaches && !cx.world.is_altered(id) {
            let subject = driver.subject(cx);
            cx.group.results.restored(&cx.group.history, subject)?;
        }
        Ok((driver, opened))
    }

    fn subject(&self, cx: &Context<'_, '_>) -> Subject<'_> {
        let (node, is_on_disk) = (cx.hardware.id, cx.hardware.has_databases());
        Subject { node, machine: &*self.machine, is_on_disk, restored_at: self.restored_at }
    }

    pub(super) const fn applied(&self) -> Slot {
        self.applied
    }

    /// Partly executes any checkpoint or restore of a database that is in progress, as a crash would.
    pub(super) fn interrupt(mut self, cx: &mut Context<'_, '_>) -> Check {
        let id = cx.hardware.id;
        if let Some(saving) = self.saving.filter(|saving| saving.is_checkpoint) {
            cx.world.coverage.record_machine(MachineEvent::CrashedInCheckpoint);
            if cx.world.random.chance(500) {
                // The database is synced, but the checkpoint is not stored.
                write_source(id, saving.source)?;
            }
        }
        if let Some((upto, file)) = self.restoring.filter(|_| cx.hardware.has_databases()) {
            cx.world.coverage.record_machine(MachineEvent::CrashedInRestore);
            // Half of the time the restore completes, and the crash precedes `set_provenance`.
            let length = cx.world.random.index(2 * file.len()).min(file.len());
            call_machine(id, || {
                if length == file.len() {
                    return self.machine.restore(upto, &mut &file[..]);
                }
                let _interrupted = self.machine.restore(upto, &mut file[..length].chain(Interrupted));
                Ok(())
            })?;
        }
        Ok(())
    }

    pub(super) fn execute(
        &mut self,
        cx: &mut Context<'_, '_>,
        replica: &mut Replica,
        output: Output,
    ) -> Check {
        match output {
            Output::LoadChunk { to, upto, offset, max_bytes } => {
                do_later(cx, MS, Work::LoadChunk { to, upto, offset, max_bytes });
            }
            Output::StoreChunk { upto, total, offset, data } => {
                do_later(cx, cx.world.plan.store_mean, Work::StoreChunk { upto, total, offset, data });
            }
            Output::ReadReady { token, slot, lease } => {
                cx.world.coverage.record_if(slot > self.applied, Event::ReadWaited);
                self.reads.push((slot, token, lease));
            }
            Output::InstallSnapshot { upto } => {
                cx.world.coverage.record_if(self.restoring.is_some(), Event::InstallOvertaken);
                self.backlog.push_back((output, cx.hardware.files[cx.group.index].open(upto)));
            }
            output => {
                cx.world.coverage.record_if(self.restoring.is_some(), Event::AppliesWaited);
                self.backlog.push_back((output, None));
            }
        }
        self.advance(cx, replica)
    }

    fn advance(&mut self, cx: &mut Context<'_, '_>, replica: &Replica) -> Check {
        while self.restoring.is_none()
            && let Some((output, file)) = self.backlog.pop_front()
        {
            match output {
                Output::Apply(chosen) => self.apply(cx, &chosen)?,
                Output::TakeSnapshot(header) => self.freeze(cx, header, replica.wants_checkpoint())?,
                Output::InstallSnapshot { upto } => self.begin_restore(cx, upto, file)?,
                _ => {}
            }
        }
        self.answer_reads(cx, replica)
    }

    /// Makes the calls that the driver of an on-disk machine makes after polling.
    pub(super) fn poll(cx: &mut Context<'_, '_>, replica: &mut Replica) -> Check {
        let id = cx.hardware.id;
        ensure!(!replica.is_state_foreign(), "repair", "{id} rejects a database that its group wrote");
        if let Some(upto) = replica.take_obsolete_snapshots() {
            cx.world.coverage.record_machine(MachineEvent::SnapshotRemoved);
            cx.hardware.files[cx.group.index].remove_snapshots(upto);
        }
        Ok(())
    }

    pub(super) fn work(&mut self, cx: &mut Context<'_, '_>, replica: &mut Replica, work: Work) -> Check {
        let files = &mut cx.hardware.files[cx.group.index];
        match work {
            Work::Save => return self.save(cx, replica),
            Work::LoadChunk { to, upto, offset, max_bytes } => {
                let (total, mut data) = files.read(upto, offset, max_bytes);
                cx.world.coverage.record_if(total == 0, Event::SnapshotGone);
                if !data.is_empty() && cx.world.goes_wrong(cx.world.plan.chunk_damage_permille) {
                    let mut bytes = data.to_vec();
                    bytes[cx.world.random.index(data.len())] ^= 0x10;
                    data = bytes.into();
                }
                cx.input(Input::ChunkLoaded { to, upto, total, offset, data });
            }
            Work::StoreChunk { upto, total, offset, data } => {
                let input = match files.store(upto, total, offset, &data, cx.world.plan.keep_snapshots) {
                    Stored::Upto(next_offset) => Input::ChunkStored { upto, next_offset },
                    Stored::Whole(header) => Input::SnapshotReceived(header),
                    Stored::Damaged => {
                        cx.world.coverage.record(Event::SnapshotDamaged);
                        Input::SnapshotFailed { upto }
                    }
                };
                cx.input(input);
            }
            Work::Restore => return self.restore(cx, replica),
            Work::Answer { token, applied, ballot } => {
                cx.event_loop.resume(cx.world);
                return answer_by_lease(cx, replica, token, (applied, ballot));
            }
            Work::Tick | Work::Load { .. } => {}
        }
        Ok(())
    }

    fn apply(&mut self, cx: &mut Context<'_, '_>, chosen: &ChosenEntry) -> Check {
        let (id, slot) = (cx.hardware.id, chosen.slot);
        ensure!(slot == self.applied.next(), "I4", "{id} applies slot {slot} after {}", self.applied);
        ensure!(!self.is_distrusted, "I4", "{id} applies slot {slot} to a database from another log");
        self.applied = slot;
        if slot <= self.machine.applied() {
            cx.world.coverage.record_machine(MachineEvent::EntrySkipped);
            return Ok(());
        }
        if slot <= self.machine.reaches() {
            cx.world.coverage.record_machine(MachineEvent::ReplayedThroughSessions);
        }
        let commands = chosen.commands.iter().map(|chosen_command| ApplyCommand {
            slot,
            ballot: chosen.ballot,
            id: chosen_command.command.id,
            payload: chosen_command.command.payload.clone(),
        });
        let commands: Vec<ApplyCommand> = commands.collect();
        let mut replies = Vec::with_capacity(commands.len());
        let applied =
            call_machine(id, || self.machine.apply(Chosen { upto: slot, commands: &commands }, &mut replies));
        applied.map_err(|mut violation| {
            // The failing command is the first one without a reply.
            let show =
                |command: &ApplyCommand| cx.world.workload.show(PayloadKind::Command, &command.payload);
            let command = commands.get(replies.len()).map_or_else(|| String::from("all commands"), show);
            let _ = write!(violation.detail, "\n    {id} was at slot {slot}, applying {command}");
            violation
        })?;
        ensure!(
            replies.len() == commands.len() && self.machine.applied() == slot,
            "machine",
            "{id}: {} replies to {} commands, applied {} instead of {slot}",
            replies.len(),
            commands.len(),
            self.machine.applied()
        );
        if cx.world.is_altered(id) {
            return Ok(());
        }
        let subject = self.subject(cx);
        cx.group.applied(cx.world, subject, self.incarnation, chosen, &replies)?;
        self.swap_snapshot(cx)
    }

    /// Occasionally replaces the machine with a copy restored from its snapshot, which must be
    /// indistinguishable.
    fn swap_snapshot(&mut self, cx: &mut Context<'_, '_>) -> Check {
        if !cx.world.has(Fault::SnapshotSwap) || cx.hardware.has_databases() || !cx.world.random.chance(5) {
            return Ok(());
        }
        cx.world.coverage.record(Event::SnapshotSwapped);
        let (id, applied, mut copy) = (cx.hardware.id, self.applied, cx.world.workload.machine());
        let bytes = write_source(id, call_machine(id, || self.machine.snapshot())?)?;
        call_machine(id, || copy.restore(applied, &mut &bytes[..]))?;
        let difference = if copy.applied() != applied {
            Some(format!("it reports applied slot {}", copy.applied()))
        } else if copy.digest() == self.machine.digest() {
            differing_answer(cx.world.workload, &*self.machine, &*copy)
        } else {
            Some("its digest is different".into())
        };
        (self.machine, self.restored_at) = (copy, applied);
        let Some(difference) = difference else { return Ok(()) };
        let detail = format!(
            "{id} takes a snapshot at slot {applied}; a machine that is restored from it differs: {difference}"
        );
        Err(cx.group.results.dispute(applied, detail))
    }

    fn answer_reads(&mut self, cx: &mut Context<'_, '_>, replica: &Replica) -> Check {
        let (id, applied) = (cx.hardware.id, self.applied);
        for (_, token, lease) in self.reads.extract_if(.., |(slot, ..)| *slot <= applied) {
            let query = cx.world.workload.query(&mut cx.world.random);
            call_machine(id, || Ok(self.machine.query(query)))?;
            let Some((ballot, lease)) = lease.zip(cx.world.plan.config.lease) else {
                let leads = replica.status(cx.now()).phase == Phase::Leader;
                cx.world.coverage.record_if(!leads, Event::ReadOnFollower);
                cx.group.read_answered(cx.world, id, token, applied)?;
                continue;
            };
            if cx.world.goes_wrong(300) {
                // The answer is delayed, possibly by a pause of the node that outlasts the lease.
                cx.event_loop.is_paused |= cx.world.has(Fault::Pause) && cx.world.random.chance(500);
                let at = cx.world.after_about(lease.duration.as_micros() as u64);
                cx.schedule(at, Work::Answer { token, applied, ballot });
            } else {
                answer_by_lease(cx, replica, token, (applied, ballot))?;
            }
        }
        Ok(())
    }

    /// Cancels a read that is waiting for its slot to be applied.
    pub(super) fn cancel_read(&mut self, cx: &mut Context<'_, '_>, token: Token) -> Check {
        let Some(place) = self.reads.iter().position(|(_, read, _)| *read == token) else { return Ok(()) };
        self.reads.remove(place);
        cx.group.rejected(cx.world, cx.hardware.id, token, Rejection::Expired)
    }

    fn freeze(&mut self, cx: &mut Context<'_, '_>, header: SnapshotHeader, is_checkpoint: bool) -> Check {
        let (id, own) = (cx.hardware.id, cx.hardware.provenance(cx.group.index));
        ensure!(
            self.applied == header.upto && self.saving.is_none(),
            "contract",
            "{id} takes a snapshot of {} when {} is applied",
            header.upto,
            self.applied
        );
        if self.machine.reaches() > header.upto {
            // The database is still ahead of the log.
            cx.input(Input::SnapshotFailed { upto: header.upto });
            return Ok(());
        }
        let machine = &mut *self.machine;
        let source = call_machine(id, || {
            if is_checkpoint { recovery::checkpoint(machine, own) } else { machine.snapshot() }
        })?;
        self.saving = Some(Saving { header, source, is_checkpoint });
        let duration = cx.world.plan.snapshot_mean;
        do_later(cx, duration, Work::Save);
        if is_checkpoint {
            cx.world.expose(Exposure::Checkpoint { node: cx.hardware.index(), duration });
        }
        Ok(())
    }

    fn save(&mut self, cx: &mut Context<'_, '_>, replica: &mut Replica) -> Check {
        let Some(Saving { header, source, is_checkpoint }) = self.saving.take() else { return Ok(()) };
        let upto = header.upto;
        if cx.world.goes_wrong(cx.world.plan.snapshot_failure_permille) {
            cx.world.coverage.record(Event::SnapshotFailed);
            cx.input(Input::SnapshotFailed { upto });
            return Ok(());
        }
        let bytes = write_source(cx.hardware.id, source)?;
        let files = &mut cx.hardware.files[cx.group.index];
        if is_checkpoint {
            files.save_checkpoint(header, bytes.into());
            cx.world.coverage.record_machine(MachineEvent::CheckpointTaken);
            cx.trace(|| format!("checkpoint {upto} is durable"));
            replica.checkpoint_taken(cx.now(), upto);
            // Schedules the poll that must follow.
            cx.input(Input::Tick);
        } else {
            files.save(&header, &bytes, cx.world.plan.keep_snapshots);
            cx.world.coverage.record(Event::SnapshotTaken);
            cx.input(Input::SnapshotTaken { upto });
        }
        Ok(())
    }

    fn begin_restore(&mut self, cx: &mut Context<'_, '_>, upto: Slot, file: Option<Bytes>) -> Check {
        ensure!(
            file.is_some() && upto > self.applied,
            "I7",
            "{} installs a snapshot of {upto}; applied is {}, the snapshot is {}",
            cx.hardware.id,
            self.applied,
            if file.is_some() { "there" } else { "not there" }
        );
        if upto <= self.machine.applied() && !self.is_distrusted {
            // The database already holds everything in the snapshot.
            self.applied = upto;
            return Ok(());
        }
        self.restoring = file.map(|file| (upto, file));
        cx.world.coverage.record(Event::SnapshotInstalled);
        let mut duration = cx.world.plan.install_mean;
        if duration >= SECOND && cx.world.random.chance(600) {
            duration *= 10;
        }
        do_later(cx, duration, Work::Restore);
        cx.world.expose(Exposure::Restore { node: cx.hardware.index(), duration });
        Ok(())
    }

    fn restore(&mut self, cx: &mut Context<'_, '_>, replica: &Replica) -> Check {
        let (id, own) = (cx.hardware.id, cx.hardware.provenance(cx.group.index));
        let Some((upto, file)) = self.restoring.take() else { return Ok(()) };
        call_machine(id, || recovery::restore(&mut *self.machine, own, upto, &mut &file[..]))?;
        (self.is_distrusted, self.applied, self.restored_at) = (false, upto, upto);
        let subject = self.subject(cx);
        cx.group.results.restored(&cx.group.history, subject)?;
        self.advance(cx, replica)
    }
}

fn do_later(cx: &mut Context<'_, '_>, mean: u64, work: Work) {
    let mean = if cx.world.is_calm { mean.min(20 * MS) } else { mean };
    let delay = (50 + cx.world.random.exponential(mean)).min(5 * SECOND / 2);
    cx.schedule(cx.world.now + delay, work);
}

/// Checks the lease again, then either answers or falls back to a quorum read.
fn answer_by_lease(
    cx: &mut Context<'_, '_>,
    replica: &Replica,
    token: Token,
    (applied, ballot): (Slot, Ballot),
) -> Check {
    if !cx.group.history.is_open(token) {
        return Ok(());
    }
    if replica.lease().is_some_and(|(held, until)| held == ballot && cx.now() < until) {
        cx.world.coverage.record(Event::ReadByLease);
        return cx.group.read_answered(cx.world, cx.hardware.id, token, applied);
    }
    cx.world.coverage.record(Event::LeaseOver);
    cx.input(Input::Read { token });
    Ok(())
}
