//! The journal as a hand-written machine, whose state outlasts its process.

use std::{
    cell::Cell,
    convert::Infallible,
    io,
    sync::{Arc, Mutex},
    time::SystemTime,
};

use bytes::Bytes;
use paxos::{
    Chosen, DigestSource, MachineError, Persistent, Provenance, QueryError, Slot, SnapshotSource,
    StateMachine,
    comparison::{Contents, Digests},
    internal::Interpreter,
    typed::{self, Dispatcher, Service, Typed, TypedStateMachine},
};
use tokio::task;

use crate::{
    journal::{Command, Journal, Query},
    oracle,
};

/// The effect of an `Append` with a text of this length depends on the version of the interpreter.
pub(crate) const DEPENDS_ON_VERSION: usize = 77;
/// An `Append` with a text of this length is declared slow.
pub(crate) const SLOW: usize = 80;

thread_local! {
    /// Whether only a scan of the contents shows the order of the ring, in the run on this thread.
    pub(crate) static NEEDS_SCANS: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
pub(crate) struct Database {
    applied: Slot,
    state: Vec<u8>,
    provenance: Option<Provenance>,
    pub(crate) damage: Option<Damage>,
    /// There is no space for a snapshot.
    pub(crate) is_full: bool,
}

impl Database {
    pub(crate) fn rotate_ring(&mut self) {
        let mut state: (Journal<2>, Vec<u8>) = ciborium::from_reader(&*self.state).unwrap();
        state.0.ring.get_mut().rotate_left(1);
        self.state.clear();
        ciborium::into_writer(&state, &mut self.state).unwrap();
    }
}

/// How a damaged database is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    ByScrub,
    ByCommand,
    /// Only a snapshot reads the page.
    BySnapshot,
    /// A snapshot has failed.
    Noticed,
}

pub(crate) struct OnDisk<const RELEASE: u32> {
    journal: Journal<RELEASE>,
    interpreter: Interpreter,
    version: u32,
    database: Arc<Mutex<Database>>,
    /// The task that has applied the last run. The event loop stays the same one, and each job is a new one.
    last_task: Option<task::Id>,
}

impl<const RELEASE: u32> OnDisk<RELEASE> {
    pub(crate) fn open(shard: u32, version: u32, database: Arc<Mutex<Database>>) -> Self {
        let stored = database.lock().unwrap().state.clone();
        let mut interpreter = Interpreter::new("interpreter", version, fastrand::u64(..));
        interpreter.declare(0);
        let mut this = Self { journal: Journal::new(shard), interpreter, version, database, last_task: None };
        if !stored.is_empty() {
            this.load(&mut &*stored).unwrap();
        }
        this.interpreter.check(this.applied());
        this
    }

    fn load(&mut self, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (journal, record): (_, Vec<u8>) =
            ciborium::from_reader(from).map_err(|error| MachineError::new(error.to_string()))?;
        self.journal = journal;
        self.interpreter.resume(&record);
        Ok(())
    }

    fn execute(&mut self, command: Command) -> u64 {
        if matches!(&command, Command::Append(_, text) if text.len() == DEPENDS_ON_VERSION) {
            self.journal.ring.borrow_mut()[0] += 3 * u64::from(self.version + 1);
        }
        self.journal.apply(command)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(&(&self.journal, self.interpreter.record()), &mut bytes).unwrap();
        bytes
    }

    fn notice(&self, how: Damage) -> Result<(), MachineError> {
        if self.database.lock().unwrap().damage == Some(how) {
            Err(MachineError::damaged("a bad page"))
        } else {
            Ok(())
        }
    }

    fn commit(&self, upto: Slot) {
        let mut database = self.database.lock().unwrap();
        database.applied = upto;
        database.state = self.encode();
    }
}

impl<const RELEASE: u32> Service for OnDisk<RELEASE> {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    const VERSION: u32 = <Journal<RELEASE> as Service>::VERSION;
    const FEED_BYTES: usize = <Journal<RELEASE> as Service>::FEED_BYTES;

    fn version_of(command: &Command) -> u32 {
        <Journal<RELEASE> as Service>::version_of(command)
    }

    fn next_timer(&self) -> Result<Option<(SystemTime, Command)>, QueryError> {
        Ok(self.journal.timer())
    }
}

impl<const RELEASE: u32> StateMachine for OnDisk<RELEASE> {
    fn applied(&self) -> Slot {
        self.database.lock().unwrap().applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let is_in_event_loop = self.last_task.replace(task::id()) == Some(task::id());
        for command in chosen.commands {
            if is_in_event_loop && self.may_be_slow(&command.payload) {
                oracle::violation("a slow command blocks the event loop".into());
            }
            if Interpreter::is_command(&command.payload) {
                self.interpreter.apply(command, self.digest().unwrap());
                replies.push(Bytes::new());
                continue;
            }
            replies.push(Dispatcher::<Self>::new().apply(command, |command| Ok(self.execute(command)))?);
            self.notice(Damage::ByCommand)?;
        }
        self.commit(chosen.upto);
        Ok(())
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        command.ends_with(&[b'x'; SLOW])
            && matches!(typed::decode_command(command), Ok(Command::Append(_, text)) if text.len() == SLOW)
    }

    fn query(&self, query: Bytes) -> Bytes {
        Dispatcher::<Self>::query(&query, |query| Ok::<_, Infallible>(self.journal.query(query))).unwrap()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let mut database = self.database.lock().unwrap();
        if database.is_full {
            return Err(MachineError::new("the disk is full"));
        }
        if let Some(damage @ (Damage::BySnapshot | Damage::Noticed)) = &mut database.damage {
            *damage = Damage::Noticed;
            return Err(MachineError::damaged("a bad page"));
        }
        Ok(Box::new(Frozen(self.encode())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.load(from)?;
        self.interpreter.check(upto);
        self.database.lock().unwrap().damage = None;
        self.commit(upto);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        typed::digest(&self.journal)
    }

    /// Only a replica of the same release sees the order of the ring, as with the scan of a database.
    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        if NEEDS_SCANS.get() {
            return Some(Box::new(Digests::new(self.digest()?).incomplete(0)));
        }
        Typed::new(self.journal.clone()).freeze_digest()
    }

    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        Typed::new(self.journal.clone()).freeze_contents()
    }

    fn digest_is_stable(&self) -> bool {
        true
    }

    fn health(&self) -> Result<(), MachineError> {
        self.notice(Damage::ByScrub).and(self.notice(Damage::Noticed))
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

impl<const RELEASE: u32> Persistent for OnDisk<RELEASE> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        Some(self.interpreter.clone())
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.database.lock().unwrap().provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database.lock().unwrap().provenance = Some(provenance);
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen(Vec::new())))
    }
}

struct Frozen(Vec<u8>);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0)
    }
}
