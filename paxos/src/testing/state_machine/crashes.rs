//! Real kills and power failures for a [`Persistent`](crate::Persistent) machine.

use std::{
    format, io,
    path::Path,
    string::{String, ToString},
    thread,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Check, Log, caught, expect,
    on_disk::{OnDisk, Outcome, PROVENANCE, begin_checkpoint, call, provenance, reopen, set_provenance},
    write,
};
use crate::{
    state_machine::StateMachine,
    testing::storage::crashes::{Script, kill_script, run_as_test, run_script},
    types::Slot,
};

/// A concurrent sync makes an engine persist a state between two commits of one run.
const CONCURRENT_CHECKPOINTS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Provenance,
    Apply,
    ApplyDuringCheckpoints,
    Checkpoint,
    Restore,
}

/// Each has the share of the log, in sixths, that the machine has reached afterwards.
const STEPS: [(Step, &str, usize); 8] = [
    (Step::Provenance, "the first set_provenance", 0),
    (Step::Apply, "apply", 1),
    (Step::Checkpoint, "a checkpoint", 1),
    (Step::ApplyDuringCheckpoints, "apply with concurrent checkpoints", 3),
    (Step::Restore, "restore", 4),
    (Step::Provenance, "set_provenance after a restore", 4),
    (Step::ApplyDuringCheckpoints, "apply with concurrent checkpoints", 6),
    (Step::Checkpoint, "a checkpoint", 6),
];

/// Kills a process that runs a [`Persistent`](crate::Persistent) machine, and reconstructs its files after power failures as for
/// [a log](crate::testing::storage::crashes). Unlike [`check_on_disk`](super::check_on_disk), this finds a missing sync, and a slot or
/// a restore that takes several commits. The power failures need Linux and `strace`, and are otherwise reported as skipped.
///
/// Call it at the start of a `#[test]`, which it runs again in another process. `test` is that test's path, as the test runner
/// prints it. `open` opens or creates the machine in a directory. The rest is as for [`check`](super::check), and must be the same in
/// each process.
///
/// # Panics
///
/// With the first violation.
pub fn check_crashes<M: StateMachine>(
    test: &str,
    open: impl Fn(&Path) -> io::Result<M>,
    commands: &[Bytes],
    queries: &[Bytes],
) {
    let scratch = tempfile::tempdir().expect("a temporary directory can be created");
    let new = || {
        let opened = crate::support::directory::empty(scratch.path()).and_then(|()| open(scratch.path()));
        opened.expect("a new machine can be opened")
    };
    let log = Log::new(commands);
    let check = Check { new: &new, log: &log, queries };
    let crashes = Crashes::new(check, &open).unwrap_or_else(|why| panic!("{why}"));
    // The other process does not return.
    let _ = std::fs::remove_dir_all(scratch.path());
    run_as_test(test, |arguments| {
        let verdict = run_script(arguments, || &crashes)?;
        kill_script(arguments, &&crashes).map(|()| verdict)
    });
}

struct Crashes<'a, M> {
    suite: OnDisk<'a, M>,
    open: &'a dyn Fn(&Path) -> io::Result<M>,
    snapshot: Vec<u8>,
}

impl<'a, M: StateMachine> Crashes<'a, M> {
    fn new(check: Check<'a, M>, open: &'a dyn Fn(&Path) -> io::Result<M>) -> Outcome<Self> {
        let mut machine = (check.new)();
        let mut views = std::vec![check.view(&machine)?];
        let mut replies = Vec::new();
        let mut snapshot = Vec::new();
        for entry in check.log.entries.chunks(1) {
            replies.extend(Check::run(&mut machine, entry)?);
            views.push(check.view(&machine)?);
            if STEPS.iter().any(|(step, _, sixths)| {
                *step == Step::Restore && slot_at(check.log, *sixths) == machine.applied()
            }) {
                snapshot = write(Check::freeze(&machine)?)?;
            }
        }
        let reference = super::Reference { replies, view: check.view(&machine)?, views };
        Ok(Self {
            suite: OnDisk { open: check.new, check, reference, lose_unsynced: &|_| {} },
            open,
            snapshot,
        })
    }

    fn open(&self, directory: &Path) -> Outcome<M> {
        caught("open", || (self.open)(directory))?
            .map_err(|error| format!("the machine cannot be opened: {error}"))
    }

    /// Returns the bytes of a checkpoint.
    fn take(&self, step: Step, machine: &mut M, upto: Slot) -> Outcome<Vec<u8>> {
        let entries = &self.suite.check.log.entries[machine.applied().0 as usize..upto.0 as usize];
        match step {
            Step::Provenance => set_provenance(machine)?,
            Step::Apply => _ = Check::run(machine, entries)?,
            Step::Checkpoint => return write(begin_checkpoint(machine)?),
            Step::Restore => call("restore", || machine.restore(upto, &mut &*self.snapshot))?,
            Step::ApplyDuringCheckpoints => {
                let sources: Vec<_> =
                    (0..CONCURRENT_CHECKPOINTS).map(|_| begin_checkpoint(machine)).collect::<Outcome<_>>()?;
                let syncing =
                    thread::spawn(|| sources.into_iter().try_for_each(|source| write(source).map(drop)));
                Check::run(machine, entries)?;
                syncing.join().map_err(|_| "a checkpoint has panicked")??;
            }
        }
        Ok(Vec::new())
    }
}

const fn slot_at(log: &Log, sixths: usize) -> Slot {
    Slot((log.entries.len() * sixths).div_ceil(6) as u64)
}

impl<M: StateMachine> Script for &Crashes<'_, M> {
    fn steps(&self) -> Vec<&'static str> {
        STEPS.map(|(_, name, _)| name).into()
    }

    fn further_moments(&self) -> usize {
        12
    }

    fn write(&self, directory: &Path, done: &mut dyn FnMut(&str)) -> Outcome {
        let mut machine = self.open(directory)?;
        for (step, _, sixths) in STEPS {
            let bytes = self.take(step, &mut machine, slot_at(self.suite.check.log, sixths))?;
            done(&bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "));
        }
        // An engine syncs when it is dropped.
        std::mem::forget(machine);
        Ok(())
    }

    fn verify(&self, directory: &Path, notes: &[&str]) -> Result<(), String> {
        let mut machine = match self.open(directory) {
            // Such a database has held nothing yet.
            Err(_) if notes.is_empty() => return Ok(()),
            opened => opened?,
        };
        let done = STEPS
            .iter()
            .zip(notes)
            .map(|((step, _, sixths), note)| (*step, slot_at(self.suite.check.log, *sixths), note));
        if let Some((_, upto, note)) = done.clone().rfind(|(step, ..)| *step == Step::Checkpoint) {
            reopen(&mut machine, &(upto, note.split(' ').flat_map(str::parse).collect()))?;
        }
        // A restore may leave an empty database until the next `set_provenance` has returned.
        let is_restoring =
            STEPS.iter().skip(notes.len().saturating_sub(1)).take(2).any(|(step, ..)| *step == Step::Restore);
        if !is_restoring
            && let Some((_, durable, _)) =
                done.clone().rfind(|(step, ..)| matches!(step, Step::Checkpoint | Step::Provenance))
        {
            expect(
                "the provenance (does set_provenance sync?)",
                &Some(PROVENANCE),
                &provenance(&mut machine)?,
            )?;
            if machine.reaches() < durable {
                return Err(format!(
                    "the machine is at slot {}, but slot {durable} must have been synced",
                    machine.reaches()
                ));
            }
        }
        self.suite.matches_its_slot("after the crash", &machine)?;
        self.suite.resume("after the crash", &mut machine, usize::MAX)
    }
}
