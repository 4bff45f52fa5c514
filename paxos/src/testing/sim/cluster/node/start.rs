//! Recovers one group from a node's disk, and creates its host.

use std::{boxed::Box, format, sync::Arc};

use super::{
    event_loop::Context,
    hardware::Startup,
    monitor::{Monitor, Position},
    probe::{Probe, Probed},
    requests::Caller,
};
use crate::{
    core::Start,
    host::{
        DigestRecord, EvidenceStore, GroupMetadata, Health, Host, RepairRecord, Settings, Setup, Stateless,
        poison::Guard,
    },
    recovery::{
        self,
        state::{LogState, Opened},
    },
    snapshot::SnapshotStore,
    testing::sim::{
        coverage::{Coverage, Event, MachineEvent},
        disk::DiskState,
        erased::{Machine, call_machine},
        oracle::{Violation, ensure},
    },
    types::{Incarnation, Membership, Slot},
};

/// The violation of a replica that refuses to start, because its database is from another log.
pub(super) const FOREIGN: &str = "foreign";

pub(super) struct Started {
    pub(super) host: Host<Caller>,
    pub(super) monitor: Monitor,
    pub(super) probe: Arc<Probe>,
    pub(super) guard: Arc<Guard>,
    /// The guard's store, which it holds only weakly.
    pub(super) store: Option<Arc<dyn SnapshotStore>>,
}

pub(super) fn start(cx: &mut Context<'_, '_>, incarnation: Incarnation) -> Result<Started, Violation> {
    let id = cx.hardware.id;
    let group = cx.group.id();
    let now = cx.now();
    let store = cx.open_store(None).map(|store| Arc::new(store) as Arc<dyn SnapshotStore>);
    let (machine, opened) = open_machine(cx, store.as_deref())?;
    let position = Position::at_start(&*machine, &opened);
    if position.applied > Slot::ZERO
        && position.applied == machine.reaches()
        && !cx.world.is_altered(id)
        && !cx.hardware.is_witness()
    {
        let subject = position.subject(cx, &*machine);
        cx.group.results.restored(&cx.group.history, subject)?;
    }
    let joins = cx.hardware.startup[cx.group.index] == Startup::Join;
    let initial = if joins { Membership::default() } else { cx.group.first.clone() };
    let start = recover(cx, incarnation, &opened, &initial)?;
    let promised = start.hard_state.promised;
    let chosen = start.hard_state.chosen.max(position.restored_at);
    let stored = start.tail.last().map_or(chosen, |(slot, _)| *slot);
    let reached = if position.is_distrusted { Slot::ZERO } else { machine.reaches() };
    if !cx.hardware.is_witness() {
        cx.group.results.reopened(&cx.group.history, reached);
    }
    let metadata = GroupMetadata::new(store.as_ref(), group);
    let guard = Guard::open(
        metadata.clone(),
        Arc::new(Health::new(id, group)),
        reached,
        stored,
        0,
        machine.packing(),
    );
    let guard =
        Arc::new(guard.map_err(|error| Violation::new("host", format!("{id} cannot start: {error}")))?);
    let (machine, probe) = Probed::new(cx.world, id, machine, cx.hardware.defects[cx.group.index].clone());
    let plan = &cx.world.plan;
    let settings = Settings {
        replica: Arc::new(plan.config.clone()),
        max_unapplied_bytes: plan.max_unapplied_bytes,
        small_snapshot_bytes: plan.small_snapshot_bytes,
        has_threads: true,
        is_strict: false,
        build: 0,
    };
    let digest = DigestRecord::open(metadata.clone(), settings.build, reached, !cx.hardware.has_databases());
    let setup = Setup {
        settings,
        start,
        initial: &initial,
        history: Arc::clone(&cx.event_loop.history),
        tombstone: cx.hardware.tombstones[cx.group.index].clone(),
        machine: Box::new(machine),
        opened: &opened,
        has_checkpoints: store.is_some(),
        guard: guard.clone(),
        evidence: EvidenceStore::open(metadata.clone()),
        digest,
        repair: RepairRecord::open(metadata),
        copied: cx.hardware.is_copy[cx.group.index].then(|| "copied".into()),
    };
    let host = Host::new(now, setup).map_err(|why| Violation::new("panic", why))?;
    let status = host.replica().status(now);
    cx.world.require_unless_altered(id, cx.group.oracle.status(id, &status, None))?;
    ensure!(status.promised >= promised, "I6", "{id} restarted with a lower promise than its disk holds");
    cx.update_book(|book| book.put_in_force(group, status.membership.clone()));
    Ok(Started { host, monitor: Monitor::new(incarnation, status, position), probe, guard, store })
}

/// Opens or creates the machine, and runs the node's own recovery code on it.
fn open_machine(
    cx: &mut Context<'_, '_>,
    store: Option<&dyn SnapshotStore>,
) -> Result<(Machine, Opened), Violation> {
    let id = cx.hardware.id;
    let group = cx.group.index;
    let is_witness = cx.hardware.is_witness();
    let mut machine: Machine = match cx.hardware.databases.get_mut(group) {
        Some(database) => database.current.open(),
        None if is_witness => Box::new(Stateless::default()),
        None => cx.world.workload.machine(),
    };
    ensure!(
        !cx.hardware.has_databases() || machine.persistent().is_some(),
        "machine",
        "the workload has a database, but its machine's persistent() returns None"
    );
    let own = cx.hardware.provenance(group);
    let state = cx.hardware.disk.durable.group(cx.group.id());
    let log = LogState { is_empty: *state == DiskState::default(), trimmed: state.trimmed };
    let opened =
        call_machine(id, || Ok(recovery::state::open(store, own, log, &mut *machine)))?.map_err(|error| {
            let oracle =
                if matches!(error, recovery::state::OpenError::Foreign(_)) { FOREIGN } else { "machine" };
            Violation::new(oracle, format!("{id}: {error}"))
        })?;
    cx.hardware.files[group].lock().set_checkpoint_usable(opened.is_checkpoint);
    cx.trace(|| format!("opens its machine at slot {}, reaching {}", machine.applied(), machine.reaches()));
    if opened.distrusted.is_some() {
        cx.world.coverage.record_machine(MachineEvent::DatabaseDistrusted);
    } else if let Some(header) = opened.found.newest.as_ref().filter(|_| opened.is_checkpoint) {
        cx.world.coverage.record_machine(MachineEvent::ReopenedFromCheckpoint);
        ensure!(header.upto >= log.trimmed, "I7", "{id} starts from a checkpoint behind its trimmed log");
    }
    Ok((machine, opened))
}

/// Checks what the disk holds of a starting replica, and returns it.
fn recover(
    cx: &mut Context<'_, '_>,
    incarnation: Incarnation,
    opened: &Opened,
    initial: &Membership,
) -> Result<Start, Violation> {
    let snapshot = opened.found.newest.clone();
    let upto = snapshot.as_ref().map_or(Slot::ZERO, |header| header.upto);
    let state = cx.hardware.disk.durable.group(cx.group.id());
    cx.group.oracle.conformance.advance(cx.world.now);
    let restarted = cx.group.oracle.restarted(cx.hardware.acceptor(), state, upto);
    cx.world.require_unless_altered(cx.hardware.id, restarted)?;
    observe_start(&mut cx.world.coverage, state, upto);
    Ok(Start {
        group: cx.group.id(),
        identity: cx.hardware.identity(),
        incarnation,
        seed: cx.world.random.bits(),
        membership: opened
            .trimmed_membership(state.hard.membership, state.trimmed)
            .unwrap_or_else(|| state.membership(initial)),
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
