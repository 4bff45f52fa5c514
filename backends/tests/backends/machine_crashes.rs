//! `check_crashes` finds the mistakes of a hand-written machine that a `drop` hides.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use paxos::{
    Chosen, MachineError, Persistent, Provenance, Slot, SnapshotSource, StateMachine,
    testing::state_machine::check_crashes,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    UnsyncedCheckpoint,
    UnsyncedProvenance,
    SeparateSlot,
    CommitPerCommand,
    RestoreInParts,
}

/// Counts commands. Each commit appends its whole state to a file, twice, so that a torn one is recognized.
struct Counter {
    mistake: Mistake,
    file: Arc<File>,
    slot: u8,
    count: u8,
    provenance: Option<Provenance>,
}

impl Counter {
    fn open(directory: &Path, mistake: Mistake) -> io::Result<Self> {
        let file = Arc::new(File::options().append(true).create(true).open(directory.join("commits"))?);
        paxos::internal::directory::sync(directory)?;
        let bytes = std::fs::read(directory.join("commits"))?;
        let last = bytes
            .as_chunks::<70>()
            .0
            .iter()
            .take_while(|it| it[34] > 0 && it[..35] == it[35..])
            .last()
            .unwrap_or(&[0; 70]);
        Ok(Self {
            mistake,
            file,
            slot: last[32],
            count: last[33],
            provenance: Provenance::from_bytes(&last[..32]).filter(|_| last[34] == 2),
        })
    }

    fn commit_if(&self, is_due: bool) {
        let rest = [self.slot, self.count, 1 + u8::from(self.provenance.is_some())];
        if is_due {
            (&*self.file)
                .write_all(
                    &[&self.provenance.map_or([0; 32], Provenance::to_bytes)[..], &rest].concat().repeat(2),
                )
                .unwrap();
        }
    }
}

struct Source(Option<Arc<File>>, Vec<u8>);

impl SnapshotSource for Source {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        self.0.map_or(Ok(()), |file| file.sync_data()).and(to.write_all(&self.1))
    }
}

impl StateMachine for Counter {
    fn applied(&self) -> Slot {
        Slot(self.slot.into())
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for command in chosen.commands {
            self.count += 1;
            replies.push(Bytes::new());
            if self.mistake == Mistake::CommitPerCommand {
                self.slot = command.slot.0 as u8;
                self.commit_if(true);
            }
        }
        self.commit_if(self.mistake == Mistake::SeparateSlot);
        self.slot = chosen.upto.0 as u8;
        self.commit_if(true);
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        vec![self.count].into()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Source(None, vec![self.count])))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.count = 0;
        self.commit_if(self.mistake == Mistake::RestoreInParts);
        from.read_exact(std::slice::from_mut(&mut self.count)).unwrap();
        self.slot = upto.0 as u8;
        self.commit_if(true);
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

impl Persistent for Counter {
    fn provenance(&mut self) -> Option<Provenance> {
        self.provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.provenance = Some(provenance);
        self.commit_if(true);
        if self.mistake != Mistake::UnsyncedProvenance {
            self.file.sync_data().unwrap();
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Source(
            (self.mistake != Mistake::UnsyncedCheckpoint).then(|| self.file.clone()),
            Vec::new(),
        )))
    }
}

fn expect(mistake: Mistake, finding: &str) {
    let test = std::thread::current().name().unwrap().to_owned();
    if paxos_testkit::has_tool("strace") {
        let check = || {
            check_crashes(&test, |it| Counter::open(it, mistake), &vec![Bytes::new(); 60], &[Bytes::new()]);
        };
        let found = std::panic::catch_unwind(check)
            .map_or_else(|panic| *panic.downcast().unwrap(), |()| String::from("no mistake"));
        assert!(found.contains(finding), "{found}");
    }
}

#[test]
#[ignore = "needs tools"]
fn a_correct_machine_passes() {
    expect(Mistake::None, "no mistake");
}

#[test]
#[ignore = "needs tools"]
fn a_checkpoint_must_sync() {
    expect(Mistake::UnsyncedCheckpoint, "must have been synced");
}

#[test]
#[ignore = "needs tools"]
fn the_provenance_must_be_synced() {
    expect(Mistake::UnsyncedProvenance, "does set_provenance sync");
}

#[test]
#[ignore = "needs tools"]
fn the_slot_must_be_committed_with_the_data() {
    expect(Mistake::SeparateSlot, "atomically");
}

#[test]
#[ignore = "needs tools"]
fn the_commands_of_a_slot_must_be_committed_together() {
    expect(Mistake::CommitPerCommand, "atomically");
}

#[test]
#[ignore = "needs tools"]
fn a_restore_must_be_one_commit() {
    expect(Mistake::RestoreInParts, "atomically");
}
