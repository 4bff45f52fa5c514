//! Counters in LevelDB: a second on-disk machine, which uses only the public API of `paxos`.
//!
//! Unlike the SQLite adapter it has no parallel readers and no transactions, and its handle cannot leave its
//! thread.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::mpsc,
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use paxos::{
    Chosen, MachineError, Persistent, Provenance, QueryError, Slot, SnapshotSource, StateMachine,
    typed::{self, Dispatcher, Service, encode_command, encode_query},
};
use rusty_leveldb::{DB, LdbIterator, Options, WriteBatch};

// Counters have one-byte keys, so these cannot collide with them.
const APPLIED: &[u8] = b"applied";
const DIGEST: &[u8] = b"digest";
const PROVENANCE: &[u8] = b"provenance";

type Job = Box<dyn FnOnce(&mut DB) + Send>;

pub(super) struct Counters {
    path: PathBuf,
    worker: Option<(mpsc::Sender<Job>, JoinHandle<()>)>,
}

impl Service for Counters {
    /// Increments this counter.
    type Command = u8;
    type Reply = u64;
    type Query = u8;
    type Answer = u64;
}

impl Counters {
    pub(super) fn open(path: &Path) -> Self {
        fs::create_dir_all(path).unwrap();
        let (jobs, queue) = mpsc::channel::<Job>();
        let directory = path.to_owned();
        let worker = thread::spawn(move || {
            // An old log may end in a torn record, and anything appended after it would be unreadable.
            let options = Options { reuse_logs: false, reuse_manifest: false, ..Options::default() };
            let mut db = DB::open(directory, options).unwrap();
            queue.into_iter().for_each(|job| job(&mut db));
        });
        Self { path: path.to_owned(), worker: Some((jobs, worker)) }
    }

    /// Creates a database as an earlier, unreplicated version of the service would have left it.
    pub(super) fn import(path: &Path, counter: u8, value: u64) -> Self {
        let mut counters = Self::open(path);
        counters.write(vec![(vec![counter], value)]);
        counters.set_provenance(Provenance::IMPORTED).unwrap();
        counters
    }

    fn with<T: Send + 'static>(&self, job: impl FnOnce(&mut DB) -> T + Send + 'static) -> T {
        let (done, result) = mpsc::channel();
        self.worker.as_ref().unwrap().0.send(Box::new(move |db| _ = done.send(job(db)))).unwrap();
        result.recv().unwrap()
    }

    fn get(&self, key: &[u8]) -> u64 {
        let key = key.to_owned();
        self.with(move |db| db.get(&key)).map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap()))
    }

    /// Writes atomically, without a sync.
    fn write(&self, values: Vec<(Vec<u8>, u64)>) {
        self.with(move |db| {
            let mut batch = WriteBatch::default();
            values.iter().for_each(|(key, value)| batch.put(key, &value.to_be_bytes()));
            db.write(batch, true).unwrap();
        });
    }
}

impl Drop for Counters {
    fn drop(&mut self) {
        if let Some((jobs, worker)) = self.worker.take() {
            drop(jobs);
            let _ = worker.join();
        }
    }
}

impl StateMachine for Counters {
    fn applied(&self) -> Slot {
        Slot(self.get(APPLIED))
    }

    fn may_block(&self) -> bool {
        true
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let mut changed = BTreeMap::new();
        let mut digest = self.get(DIGEST);
        for command in chosen.commands {
            replies.push(Dispatcher::<Self>::new().apply(command, |counter| {
                let value = changed.entry(vec![counter]).or_insert_with(|| self.get(&[counter]));
                *value += 1;
                digest = digest.wrapping_add(typed::digest(&(*value << 8 | u64::from(counter))).unwrap());
                Ok(*value)
            })?);
        }
        self.write(
            changed.into_iter().chain([(APPLIED.into(), chosen.upto.0), (DIGEST.into(), digest)]).collect(),
        );
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        Dispatcher::<Self>::query(&query, |counter| Ok::<_, QueryError>(self.get(&[counter]))).unwrap()
    }

    /// All 256 counters, then the digest.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let mut values = self.with(|db| {
            let mut values = vec![0; 256 * 8];
            let mut entries = db.new_iter().unwrap();
            while let Some((key, value)) = entries.next() {
                if let [counter] = key[..] {
                    values[usize::from(counter) * 8..][..8].copy_from_slice(&value);
                }
            }
            values
        });
        values.extend(self.get(DIGEST).to_be_bytes());
        Ok(Box::new(Deferred(move |to: &mut dyn Write| to.write_all(&values))))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let mut values = vec![(APPLIED.to_vec(), upto.0)];
        for key in (0..=u8::MAX).map(|counter| vec![counter]).chain([DIGEST.into()]) {
            let mut value = [0; 8];
            from.read_exact(&mut value).map_err(|error| MachineError::new(error.to_string()))?;
            values.push((key, u64::from_be_bytes(value)));
        }
        self.write(values);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.get(DIGEST))
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

impl Persistent for Counters {
    fn provenance(&mut self) -> Option<Provenance> {
        Provenance::from_bytes(&self.with(|db| db.get(PROVENANCE))?)
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.with(move |db| db.put(PROVENANCE, &provenance.to_bytes()).and_then(|()| db.flush())).unwrap();
        sync(&self.path).map_err(|error| MachineError::new(error.to_string()))
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let path = self.path.clone();
        Ok(Box::new(Deferred(move |_: &mut dyn Write| sync(&path))))
    }
}

struct Deferred<F>(F);

impl<F: FnOnce(&mut dyn Write) -> io::Result<()> + Send> SnapshotSource for Deferred<F> {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        self.0(to)
    }
}

/// Syncs every file, because `rusty-leveldb` never does. The tests write too little to trigger a compaction,
/// which could remove a file during the loop.
fn sync(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        File::open(entry?.path())?.sync_all()?;
    }
    paxos::internal::directory::sync(directory)
}

#[test]
fn the_leveldb_machine_passes_the_conformance_suite() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let commands: Vec<_> = (0..30_u8).map(|index| encode_command(&(index % 3)).unwrap()).collect();
    let queries = [0_u8, 1, 2].map(|counter| encode_query(&counter).unwrap());
    let clear = || _ = fs::remove_dir_all(&data);
    paxos::testing::state_machine::check_on_disk(|| Counters::open(&data), clear, &commands, &queries)
        .unwrap();
}
