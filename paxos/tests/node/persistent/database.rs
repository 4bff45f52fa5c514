//! A persistent machine on a simulated database file.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io::{self, Read, Write},
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use paxos::{Chosen, MachineError, Persistent, Provenance, Slot, SnapshotSource, StateMachine};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Contents {
    pub(super) applied: Slot,
    pub(super) rows: Vec<String>,
    pub(super) provenance: Option<Provenance>,
}

#[derive(Default)]
pub(super) struct File {
    pub(super) contents: Contents,
    synced: Contents,
    pub(super) snapshots: u32,
    pub(super) restores: u32,
    pub(super) fails_snapshots: bool,
    pub(super) fails_checkpoints: bool,
    /// A restore empties the database and then fails.
    pub(super) fails_restores: bool,
    pub(super) is_damaged: bool,
    pub(super) checkpoints: u32,
    pub(super) checkpoint_bytes: u64,
}

/// Appends each command as a row, and replies with the number of rows. Clones share the file.
#[derive(Clone, Default)]
pub(super) struct Database(Arc<Mutex<File>>);

impl Database {
    pub(super) fn with(contents: Contents) -> Self {
        Self(Arc::new(Mutex::new(File { synced: contents.clone(), contents, ..File::default() })))
    }

    pub(super) fn file(&self) -> MutexGuard<'_, File> {
        self.0.lock().unwrap()
    }

    pub(super) fn contents(&self) -> Contents {
        self.file().contents.clone()
    }

    pub(super) fn lose_unsynced(&self) {
        let mut file = self.file();
        file.contents = file.synced.clone();
    }

    fn sync(&self) {
        let mut file = self.file();
        file.synced = file.contents.clone();
    }
}

impl StateMachine for Database {
    fn applied(&self) -> Slot {
        self.file().contents.applied
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }

    fn health(&self) -> Result<(), MachineError> {
        if self.file().is_damaged { Err(MachineError::new("a page is damaged")) } else { Ok(()) }
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let contents = &mut self.file().contents;
        for command in chosen.commands {
            assert!(command.slot > contents.applied, "slot {} is applied twice", command.slot);
            contents.rows.push(String::from_utf8_lossy(&command.payload).into());
            replies.push(contents.rows.len().to_string().into());
        }
        contents.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        self.file().contents.rows.join(" ").into()
    }

    fn digest(&self) -> Option<u64> {
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.file().contents.rows))
    }

    fn digest_is_stable(&self) -> bool {
        true
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let mut file = self.file();
        file.snapshots += 1;
        if file.fails_snapshots {
            return Err(MachineError::new("the database is locked"));
        }
        Ok(Box::new(Dump(file.contents.rows.join("\n"))))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let dump = io::read_to_string(from).map_err(|error| MachineError::new(error.to_string()))?;
        let mut file = self.file();
        if file.fails_restores {
            file.contents = Contents::default();
            return Err(MachineError::new("the disk is full"));
        }
        file.restores += 1;
        file.contents =
            Contents { applied: upto, rows: dump.lines().map(String::from).collect(), provenance: None };
        Ok(())
    }
}

impl Persistent for Database {
    fn provenance(&mut self) -> Option<Provenance> {
        self.file().contents.provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.file().contents.provenance = Some(provenance);
        self.sync();
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        if self.file().fails_checkpoints {
            return Err(MachineError::new("the disk is full"));
        }
        self.file().checkpoints += 1;
        Ok(Box::new(self.clone()))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.file().checkpoint_bytes
    }
}

impl SnapshotSource for Database {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        self.sync();
        Ok(())
    }
}

struct Dump(String);

impl SnapshotSource for Dump {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(self.0.as_bytes())
    }
}
