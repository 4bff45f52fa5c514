//! A private, unreplicated dataset on which `kvstore import` replays an append-only file.

use std::io;

use bytes::BytesMut;
use kvstore_rdb::{Key, Value, extras::Extras};

use crate::commands::generic::rebuild;
use crate::dispatch::{Dispatcher, named};
use crate::exec::{Context, Dispatch};
use crate::spec::{CommandError, Header, Outcome, Reply, Shards, codec};
use crate::store::{
    Kind, Record, Store,
    tier::{ValueCache, catch_disk_errors},
};
use crate::types::{extras, parts};

/// Executes commands as Redis does while it loads an append-only file. Nothing expires, because the file has
/// a `DEL` wherever a key expired, and a later command may extend a TTL that would have run out by now.
#[derive(Debug)]
pub struct Replay {
    /// In an import that never ends, so that expiry is suspended.
    store: Store,
    /// The time that relative TTLs count from, in Unix milliseconds.
    now: u64,
    reply: BytesMut,
}

impl Replay {
    /// An empty dataset in which relative TTLs count from `now`, in Unix milliseconds.
    pub fn new(now: u64) -> Self {
        let mut store = Store::for_restore(Shards::default(), 0, 0);
        store.begin_import(0, u64::MAX);
        Self { store, now, reply: BytesMut::new() }
    }

    /// Keeps large values in `cache`, like [`Store::spill_to`]. After a failure of the disk, the dataset
    /// must not be used.
    pub fn spill_to(&mut self, cache: &ValueCache, group: u32) -> io::Result<()> {
        self.store.spill_to(cache, group)
    }

    /// Stores a key of a snapshot.
    pub fn load(&mut self, database: u8, key: &Key) -> Result<(), CommandError> {
        self.load_whole(database, key.clone(), &Extras::default())
    }

    /// Like [`load`](Self::load), with the rest of a stream's state.
    pub fn load_whole(&mut self, database: u8, key: Key, extras: &Extras) -> Result<(), CommandError> {
        let mut ctx = next_context(&mut self.store, database, self.now);
        reporting_disk_errors(|| {
            match key.value {
                Value::String(value) => ctx.set_with_expiry(&key.name, &value, key.deadline),
                Value::Parts(parts) => {
                    rebuild(&Dispatcher, &mut ctx, &key.name, parts, extras)?;
                    ctx.set_expiry(&key.name, key.deadline);
                }
                Value::Other(what) => {
                    return Err(CommandError::Verbatim(format!("unsupported type: {what}")));
                }
            }
            Ok(())
        })
    }

    /// Executes a command and returns its reply.
    pub fn execute(&mut self, database: u8, name: &[u8], args: &[&[u8]]) -> Result<&[u8], CommandError> {
        let operation = named(name).ok_or_else(|| CommandError::Verbatim("unsupported command".into()))?;
        if !operation.command.takes(1 + args.len()) {
            return Err(CommandError::Verbatim("wrong number of arguments".into()));
        }
        let mut ctx = next_context(&mut self.store, database, self.now);
        self.reply.clear();
        codec::with_operands(args.iter().copied(), |operands| {
            reporting_disk_errors(|| Dispatcher.execute(&mut ctx, operation, operands, &mut self.reply))
        })?;
        // A script reports its error in the reply, not as an `Err`.
        match Reply::of(&self.reply) {
            Reply::Error(error) => Err(error),
            _ => Ok(&self.reply),
        }
    }

    /// The bytes that the keys count for in [`used_memory`](crate::eviction::UsageTracker::used_memory).
    pub fn used_memory(&self) -> u64 {
        self.store.databases().map(|(_, keyspace)| keyspace.footprint()).sum()
    }

    /// The source of each function library.
    pub fn libraries(&self) -> impl Iterator<Item = &[u8]> {
        self.store.functions().sources()
    }

    /// All keys, including those whose expiry time has passed.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.store.records().map(|(database, record)| key_of(database, record))
    }

    /// Like [`keys`](Self::keys), with the rest of each stream's state. Fails for a value on disk that cannot be read.
    pub fn whole_keys(&self) -> impl Iterator<Item = io::Result<(Key, Extras)>> {
        self.store
            .records()
            .map(|(database, record)| catch_disk_errors(|| (key_of(database, record), extras(record))))
    }
}

fn key_of(database: u8, record: &Record) -> Key {
    Key {
        database: database.into(),
        name: record.key().to_vec(),
        deadline: record.expires_at(),
        value: match record.kind() {
            Kind::String => Value::String(record.read_string(0..record.string_len()).into_owned()),
            _ => Value::Parts(parts(record).collect()),
        },
    }
}

fn reporting_disk_errors(work: impl FnOnce() -> Outcome) -> Outcome {
    catch_disk_errors(work)
        .map_err(|error| CommandError::Verbatim(format!("cannot keep values on disk: {error}")))?
}

fn next_context(store: &mut Store, database: u8, now: u64) -> Context<'_> {
    store.advance(None);
    let ctx = Context::for_write(store, None, Header { time: Some(now), database, client: None });
    ctx.lift_cost_limit();
    ctx
}
