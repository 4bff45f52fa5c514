//! The checks for machines that keep their state on disk.

use core::cell::RefCell;
use std::{boxed::Box, format, io::Read, string::String, vec::Vec};

use bytes::Bytes;

use super::{Check, Entry, Log, Reference, caught, expect, write};
use crate::{
    sessions::{Answer, Command, SessionId},
    state_machine::{MachineError, Persistent, Provenance, SnapshotSource, StateMachine},
    testing::{
        database::{Database, Interrupted},
        random::Random,
    },
    types::{ClusterId, GroupId, Identity, NodeId, Slot, StorageId},
};

pub(super) const PROVENANCE: Provenance =
    Provenance::new(Identity { cluster: ClusterId(1), node: NodeId(2), storage: StorageId(3) }, GroupId(4));
const CRASH_TRIALS: u64 = 6;
const CRASHES_PER_TRIAL: usize = 6;

pub(super) type Outcome<T = ()> = Result<T, String>;

/// Like [`check`](super::check), for a machine that keeps its state on disk. `open` opens the same state each
/// time, and `clear` empties it. Neither is called while a machine is open.
///
/// Also drops and reopens the machine between runs and after an interrupted restore. A [`Persistent`] machine
/// is checked for its provenance and checkpoints too, including a database that is older than its checkpoint.
/// Any other machine may opt out of snapshots by returning an error from `snapshot`.
///
/// Engines sync when they are dropped, so also use [`check_crashes`](super::check_crashes).
///
/// # Errors
///
/// Describes the first violation: what was expected and what happened.
pub fn check_on_disk<M: StateMachine>(
    open: impl Fn() -> M,
    clear: impl Fn(),
    commands: &[Bytes],
    queries: &[Bytes],
) -> Result<(), String> {
    check_all(&open, &clear, &|_| {}, commands, queries)
}

/// Like [`check_on_disk`], on empty databases created by `new`. Every simulated crash also calls
/// [`Database::lose_unsynced`].
///
/// # Errors
///
/// Describes the first violation: what was expected and what happened.
pub fn check_database<M: StateMachine, D: Database<M>>(
    new: impl Fn() -> D,
    commands: &[Bytes],
    queries: &[Bytes],
) -> Result<(), String> {
    let database = RefCell::new(new());
    let open = || database.borrow_mut().open();
    let clear = || drop(database.replace(new()));
    check_all(&open, &clear, &|random| database.borrow_mut().lose_unsynced(random), commands, queries)
}

fn check_all<M: StateMachine>(
    open: &dyn Fn() -> M,
    clear: &dyn Fn(),
    lose_unsynced: &dyn Fn(&mut Random),
    commands: &[Bytes],
    queries: &[Bytes],
) -> Outcome {
    let new = || {
        clear();
        open()
    };
    let log = Log::new(commands);
    let check = Check { new: &new, log: &log, queries };
    let reference = check.applying()?;
    let mut machine = new();
    let is_persistent = machine.persistent().is_some();
    let has_snapshots = is_persistent || caught("snapshot", || machine.snapshot().is_ok())?;
    drop(machine);
    let suite = OnDisk { check, reference, open, lose_unsynced };
    if is_persistent {
        suite.provenance_is_durable()?;
        (0..CRASH_TRIALS).try_for_each(|seed| suite.survives_crashes(&mut Random::new(seed)))?;
        suite.an_outdated_database_stays_where_it_is()?;
    } else {
        [1, 4, 9].into_iter().try_for_each(|length| suite.resumes_at_its_durable_slot(length))?;
    }
    if has_snapshots {
        suite.check.snapshots(&suite.reference)?;
        suite.a_restore_is_atomic()?;
    }
    clear();
    Ok(())
}

pub(super) struct OnDisk<'a, M> {
    /// Its `new` empties the database first.
    pub(super) check: Check<'a, M>,
    pub(super) reference: Reference,
    pub(super) open: &'a dyn Fn() -> M,
    pub(super) lose_unsynced: &'a dyn Fn(&mut Random),
}

/// The slot and the bytes of a completed checkpoint.
type Checkpoint = (Slot, Vec<u8>);

impl<M: StateMachine> OnDisk<'_, M> {
    fn entries(&self) -> &[Entry] {
        &self.check.log.entries
    }

    fn last_slot(&self) -> Slot {
        Slot(self.entries().len() as u64)
    }

    /// A new machine that has applied the log up to `slot`; durably, if it is persistent.
    fn machine_at(&self, slot: Slot) -> Outcome<M> {
        let mut machine = (self.check.new)();
        Check::run_all(&mut machine, &self.entries()[..slot.0 as usize], 4)?;
        if machine.persistent().is_some() {
            set_provenance(&mut machine)?;
        }
        Ok(machine)
    }

    fn crash(&self, machine: M, random: &mut Random) -> Outcome<M> {
        drop(machine);
        (self.lose_unsynced)(random);
        caught("open", self.open)
    }

    /// The state must be that of the slot which the machine reports. A machine whose parts are at different
    /// slots has no comparable state until they have caught up.
    pub(super) fn matches_its_slot(&self, when: &str, machine: &M) -> Outcome {
        let slot = machine.applied();
        let Some(expected) = self.reference.views.get(slot.0 as usize) else {
            return Err(format!("{when}, the machine reports slot {slot}, which it was never given"));
        };
        if machine.reaches() > slot {
            return Ok(());
        }
        let what = format!("{when}, the state at slot {slot} (is it committed atomically with applied()?)");
        expect(&what, expected, &self.check.view(machine)?)
    }

    /// Applies up to `count` more entries, one at a time, and compares each result with the reference.
    pub(super) fn resume(&self, when: &str, machine: &mut M, count: usize) -> Outcome {
        let rest = self.entries().iter().zip(&self.reference.replies).skip(machine.applied().0 as usize);
        let dropped = Answer::ReplyDropped.encode();
        for (entry, expected) in rest.take(count) {
            let is_replayed = entry.slot <= machine.reaches();
            let mut replies = Check::run(machine, core::slice::from_ref(entry))?.concat();
            // Commands that the database already holds are not executed again, so their replies are lost.
            // `Sessions` reports that to later retries.
            for (reply, expected) in replies.iter_mut().zip(expected) {
                if is_replayed || *reply == dropped {
                    reply.clone_from(expected);
                }
            }
            expect(&format!("{when}, the replies at slot {}", entry.slot), expected, &replies)?;
            self.matches_its_slot(when, machine)?;
        }
        Ok(())
    }

    /// Whether the machine is inside [`Sessions`](crate::sessions::Sessions), which shows in how it answers.
    fn has_sessions(&self) -> Outcome<bool> {
        let open = Command::Open { ttl_ms: 1_000, stamp_ms: 1 };
        let close = Command::Close { session: SessionId(0), stamp_ms: 1 };
        let log = Log::new(&[open.encode(), close.encode()]);
        let replies = Check::run_all(&mut (self.check.new)(), &log.entries, 1)?.concat();
        let answers: Vec<_> = replies.iter().map(Answer::decode).collect();
        Ok(matches!(answers[..], [Some(Answer::Opened(_)), Some(Answer::Closed), ..]))
    }

    /// For machines without checkpoints: restarts after every `length` entries.
    fn resumes_at_its_durable_slot(&self, length: usize) -> Outcome {
        let random = &mut Random::new(length as u64);
        let has_sessions = self.has_sessions()?;
        let mut machine = (self.check.new)();
        loop {
            let start = machine.applied();
            self.resume("after a crash", &mut machine, length)?;
            if machine.applied() == self.last_slot() {
                return Ok(());
            }
            machine = self.crash(machine, random)?;
            let applied = machine.applied();
            if has_sessions && applied > Slot::ZERO {
                return Err(
                    "the machine keeps its state on disk, but its sessions live in memory: after a crash, retries would be \
                     executed twice. Implement paxos::Persistent for the machine inside Sessions"
                        .into(),
                );
            }
            self.matches_its_slot("after a crash", &machine)?;
            if applied <= start {
                // The machine syncs less often than it is restarted, and would never make progress.
                drop(machine);
                return self.resumes_at_its_durable_slot(length * 2);
            }
        }
    }

    fn provenance_is_durable(&self) -> Outcome {
        let mut machine = (self.check.new)();
        expect("the provenance of an empty database", &None, &provenance(&mut machine)?)?;
        drop(machine);
        let slot = Slot(self.last_slot().0 / 2);
        for seed in 0..3 {
            let machine = self.machine_at(slot)?;
            self.matches_its_slot("after set_provenance", &machine)?;
            let mut machine = self.crash(machine, &mut Random::new(seed))?;
            expect("the provenance after a crash", &Some(PROVENANCE), &provenance(&mut machine)?)?;
            expect("reaches() after set_provenance and a crash", &slot, &machine.reaches())?;
        }
        Ok(())
    }

    /// Crashes before, during and after checkpoints, and reopens from the last complete one.
    fn survives_crashes(&self, random: &mut Random) -> Outcome {
        let mut machine = self.machine_at(Slot::ZERO)?;
        let mut checkpoint: Option<Checkpoint> = None;
        for _ in 0..CRASHES_PER_TRIAL {
            self.resume("after a crash", &mut machine, random.index(6))?;
            let upto = machine.applied();
            if machine.reaches() == upto && random.chance(600) {
                let source = begin_checkpoint(&mut machine)?;
                self.resume("during a checkpoint", &mut machine, random.index(3))?;
                if random.chance(700) {
                    checkpoint = Some((upto, write(source)?));
                }
                self.resume("after a checkpoint", &mut machine, random.index(3))?;
            }
            machine = self.crash(machine, random)?;
            if let Some(checkpoint @ (upto, _)) = &checkpoint {
                reopen(&mut machine, checkpoint)?;
                if machine.applied() < *upto {
                    return Err(format!(
                        "the machine reopened at slot {}, but the checkpoint must make slot {upto} durable",
                        machine.applied()
                    ));
                }
            }
            self.matches_its_slot("after a crash", &machine)?;
        }
        self.resume("after a crash", &mut machine, usize::MAX)
    }

    /// An operator has deleted the database, or put an older copy back.
    fn an_outdated_database_stays_where_it_is(&self) -> Outcome {
        let mut machine = self.machine_at(self.last_slot())?;
        let checkpoint = (self.last_slot(), write(begin_checkpoint(&mut machine)?)?);
        drop(machine);
        for slot in [Slot::ZERO, Slot(self.last_slot().0 / 2)] {
            let when = format!("with a database at slot {slot} and a later checkpoint");
            let mut machine = self.crash(self.machine_at(slot)?, &mut Random::new(slot.0))?;
            reopen(&mut machine, &checkpoint).map_err(|why| format!("{when}, {why}"))?;
            if machine.applied() > slot {
                return Err(format!("{when}, the machine reports slot {}", machine.applied()));
            }
            self.matches_its_slot(&when, &machine)?;
            self.resume(&when, &mut machine, usize::MAX)?;
        }
        Ok(())
    }

    /// Crashes in the middle of a restore, right after it, and after the `set_provenance` that follows.
    fn a_restore_is_atomic(&self) -> Outcome {
        let old = Slot(self.last_slot().0 / 2);
        let new = Slot(self.last_slot().0 - 1);
        let origin = self.machine_at(new)?;
        let bytes = write(Check::freeze(&origin)?)?;
        drop(origin);
        let lengths = [0, bytes.len() / 2, bytes.len().saturating_sub(1), bytes.len()];
        let random = &mut Random::new(0);
        for length in lengths.into_iter().chain(lengths) {
            let when = format!("after an interrupted restore ({length} of {} bytes)", bytes.len());
            let mut machine = self.machine_at(old)?;
            let _ = caught("restore", || {
                if length == bytes.len() {
                    return machine.restore(new, &mut &bytes[..]);
                }
                machine.restore(new, &mut bytes[..length].chain(Interrupted))
            })?;
            let mut machine = self.crash(machine, random)?;
            self.matches_its_slot(&when, &machine)?;
            self.resume(&when, &mut machine, usize::MAX)?;
        }
        let mut machine = self.machine_at(old)?;
        if machine.persistent().is_none() {
            return Ok(());
        }
        call("restore", || machine.restore(new, &mut &bytes[..]))?;
        set_provenance(&mut machine)?;
        let mut machine = self.crash(machine, random)?;
        let when = "after restore, set_provenance and a crash";
        expect(&format!("{when}, reaches()"), &new, &machine.reaches())?;
        expect(&format!("{when}, the provenance"), &Some(PROVENANCE), &provenance(&mut machine)?)?;
        self.resume(when, &mut machine, usize::MAX)
    }
}

pub(super) fn call<T>(name: &str, method: impl FnOnce() -> Result<T, MachineError>) -> Outcome<T> {
    caught(name, method)?.map_err(|error| format!("{name} failed: {error}"))
}

fn persistent(machine: &mut impl StateMachine) -> Result<&mut dyn Persistent, MachineError> {
    machine.persistent().ok_or_else(|| MachineError::new("persistent() returned Some before, but None now"))
}

pub(super) fn provenance(machine: &mut impl StateMachine) -> Outcome<Option<Provenance>> {
    call("provenance", || Ok(persistent(machine)?.provenance()))
}

pub(super) fn set_provenance(machine: &mut impl StateMachine) -> Outcome {
    call("set_provenance", || persistent(machine)?.set_provenance(PROVENANCE))
}

pub(super) fn begin_checkpoint(machine: &mut impl StateMachine) -> Outcome<Box<dyn SnapshotSource>> {
    call("checkpoint", || persistent(machine)?.checkpoint())
}

pub(super) fn reopen(machine: &mut impl StateMachine, (upto, bytes): &Checkpoint) -> Outcome {
    call("reopen", || persistent(machine)?.reopen(*upto, &mut &bytes[..]))
}
