use std::{collections::BTreeMap, io, sync::Mutex, vec};

use super::*;
use crate::state_machine::MachineError;

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    Random,
    ForgottenField,
    ThawedSnapshot,
    RestoreAdds,
    QueryChanges,
    AppliedStays,
    ReplyMissing,
    RepliesCleared,
    FailsOnGarbage,
    PanicsOnGarbage,
    PanicsOnEmptyRun,
    TrustsBallots,
    DependsOnRun,
}

/// Counts the commands, in total and by first byte.
#[derive(Default)]
struct Tally {
    fault: Fault,
    applied: Slot,
    ballot: Ballot,
    state: std::sync::Arc<Mutex<(BTreeMap<u8, u8>, u8)>>,
}

impl Tally {
    fn with(fault: Fault) -> impl Fn() -> Self {
        move || Self { fault, ..Self::default() }
    }
}

struct Frozen(Fault, std::sync::Arc<Mutex<(BTreeMap<u8, u8>, u8)>>);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        let (counts, all) = &*self.1.lock().unwrap();
        let all = if self.0 == Fault::ForgottenField { 0 } else { *all };
        to.write_all(&[all])?;
        counts.iter().try_for_each(|(byte, count)| to.write_all(&[*byte, *count]))
    }
}

impl StateMachine for Tally {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        if self.fault == Fault::RepliesCleared {
            replies.clear();
        }
        if self.fault == Fault::PanicsOnEmptyRun {
            chosen.commands.last().expect("a command");
        }
        for (index, command) in chosen.commands.iter().enumerate() {
            if self.fault == Fault::TrustsBallots && command.ballot < self.ballot {
                return Err(MachineError::new("an old ballot"));
            }
            self.ballot = command.ballot;
            let (counts, all) = &mut *self.state.lock().unwrap();
            *all = all.wrapping_add(1);
            let Some(byte) = command.payload.first() else {
                match self.fault {
                    Fault::FailsOnGarbage => return Err(MachineError::new("empty")),
                    Fault::PanicsOnGarbage => panic!("empty"),
                    Fault::ReplyMissing => continue,
                    _ => {}
                }
                replies.push(Bytes::from_static(b"empty"));
                continue;
            };
            let count = counts.entry(*byte).or_default();
            *count += 1;
            let mut reply = vec![*count, *all];
            match self.fault {
                Fault::Random => reply.push(fastrand::u8(..)),
                Fault::DependsOnRun => reply.push(index as u8),
                _ => {}
            }
            replies.push(reply.into());
        }
        if self.fault != Fault::AppliedStays || !chosen.commands.is_empty() {
            self.applied = chosen.upto;
        }
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        let mut state = self.state.lock().unwrap();
        if self.fault == Fault::QueryChanges {
            state.1 = state.1.wrapping_add(1);
        }
        // The total is visible only in replies.
        Bytes::from(format!("{:?}", state.0))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let state = if self.fault == Fault::ThawedSnapshot {
            self.state.clone()
        } else {
            std::sync::Arc::new(Mutex::new(self.state.lock().unwrap().clone()))
        };
        Ok(Box::new(Frozen(self.fault, state)))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes).map_err(|error| MachineError::new(error.to_string()))?;
        let [all, counts @ ..] = &*bytes else {
            return Err(MachineError::new("empty snapshot"));
        };
        let mut state = self.state.lock().unwrap();
        if self.fault != Fault::RestoreAdds {
            state.0.clear();
        }
        state.0.extend(counts.as_chunks().0.iter().map(|&[key, count]| (key, count)));
        state.1 = *all;
        self.applied = upto;
        Ok(())
    }
}

fn findings(fault: Fault) -> Result<(), String> {
    let commands: Vec<_> = (0..40_u8).map(|index| Bytes::from(vec![index])).collect();
    check(Tally::with(fault), &commands, &[Bytes::new()])
}

#[test]
fn a_correct_machine_passes() {
    assert_eq!(findings(Fault::None), Ok(()));
}

#[test]
fn every_planted_fault_is_found() {
    for (fault, expected) in [
        (Fault::Random, "runs of 1 entries, the replies at slot 2"),
        (Fault::DependsOnRun, "runs of 2 entries, the replies"),
        (Fault::ForgottenField, "from a snapshot at slot 1"),
        (Fault::ThawedSnapshot, "written after more had been applied"),
        (Fault::RestoreAdds, "restored into a machine with another state"),
        (Fault::QueryChanges, "with queries between the commands"),
        (Fault::AppliedStays, "applied() after a run"),
        (Fault::ReplyMissing, "the number of replies"),
        (Fault::RepliesCleared, "the replies that were there before"),
        (Fault::FailsOnGarbage, "apply failed in the run"),
        (Fault::PanicsOnGarbage, "apply panicked: empty"),
        (Fault::PanicsOnEmptyRun, "apply panicked: a command"),
        (Fault::TrustsBallots, "apply failed in the run up to slot"),
    ] {
        let found = findings(fault).unwrap_err();
        assert!(found.contains(expected), "expected {expected:?} in {found:?}");
    }
}

/// A sum that is written to a fake disk on every third run.
struct DurableSum {
    disk: std::sync::Arc<Mutex<(Slot, u64)>>,
    applied: Slot,
    sum: u64,
    runs: u64,
    forgets_slot: bool,
    snapshot_panics: bool,
}

impl StateMachine for DurableSum {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for command in chosen.commands {
            self.sum += 1 + command.payload.len() as u64;
            replies.push(self.sum.to_string().into());
        }
        self.applied = chosen.upto;
        self.runs += 1;
        if self.runs.is_multiple_of(3) {
            let slot = if self.forgets_slot { self.applied.previous() } else { self.applied };
            *self.disk.lock().unwrap() = (slot, self.sum);
        }
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        self.sum.to_string().into()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        assert!(!self.snapshot_panics, "not implemented");
        Err(MachineError::new("none"))
    }

    fn restore(&mut self, _: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        Err(MachineError::new("none"))
    }
}

fn on_disk(forgets_slot: bool, snapshot_panics: bool) -> Result<(), String> {
    wrapped_on_disk(|machine| machine, forgets_slot, snapshot_panics)
}

fn wrapped_on_disk<M: StateMachine>(
    wrap: fn(DurableSum) -> M,
    forgets_slot: bool,
    snapshot_panics: bool,
) -> Result<(), String> {
    let disk = std::sync::Arc::new(Mutex::new((Slot::ZERO, 0)));
    let open = || {
        let (slot, sum) = *disk.lock().unwrap();
        DurableSum { disk: disk.clone(), applied: slot, sum, runs: 0, forgets_slot, snapshot_panics }
    };
    let commands: Vec<_> = (0..40_u8).map(|index| Bytes::from(vec![index; index.into()])).collect();
    check_on_disk(|| wrap(open()), || *disk.lock().unwrap() = (Slot::ZERO, 0), &commands, &[Bytes::new()])
}

#[test]
fn a_machine_on_disk_must_resume_at_its_durable_slot() {
    assert_eq!(on_disk(false, false), Ok(()));
    let found = on_disk(true, false).unwrap_err();
    assert!(found.contains("committed atomically"), "{found}");
}

#[test]
fn a_machine_on_disk_must_be_persistent_to_have_sessions() {
    let found = wrapped_on_disk(crate::sessions::Sessions::new, false, false).unwrap_err();
    assert!(found.contains("its sessions live in memory"), "{found}");
}

#[test]
fn a_machine_on_disk_whose_snapshot_panics_fails() {
    assert_eq!(on_disk(false, true), Err("snapshot panicked: not implemented".into()));
}

#[test]
fn snapshot_faults_are_found_in_machines_on_disk_too() {
    let commands: Vec<_> = (0..40_u8).map(|index| Bytes::from(vec![index])).collect();
    let findings = |fault| check_on_disk(Tally::with(fault), || {}, &commands, &[Bytes::new()]);
    assert_eq!(findings(Fault::None), Ok(()));
    for fault in [Fault::ForgottenField, Fault::ThawedSnapshot, Fault::RestoreAdds] {
        assert!(findings(fault).is_err_and(|found| found.contains("from a snapshot")));
    }
}
