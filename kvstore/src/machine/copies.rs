//! Copies of a group's state: how this node gets one, what is in it, and how a state is made of what was in others.
//!
//! A copy is made in microseconds: it shares all records with the state until that writes over them. So a backup can be
//! written of it for hours, while the group goes on.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use paxos::{
    ReadError, Slot,
    node::{Group, Read},
};
use tokio::sync::oneshot;

use super::{DATABASES, Kind, Level, Machine, Record, Refused, State, events::Feed};
use crate::shards::Shards;

/// What a query for a copy begins with, in front of its number; no query of an operation begins so.
const WANTED: &[u8] = b"copy";

/// Gets copies of the state of the machines that were made with it.
#[derive(Clone, Debug, Default)]
pub struct Copies(Arc<Mutex<Wanted>>);

/// Who waits for a copy, by the number in his query.
#[derive(Debug, Default)]
struct Wanted {
    last: u64,
    by: BTreeMap<u64, oneshot::Sender<Copied>>,
}

/// The state of a group after a slot.
#[derive(Debug)]
pub struct Copied {
    /// The slot.
    pub applied: Slot,
    /// The state.
    pub state: State,
}

impl Copies {
    /// The state of a group whose machine was made with these, with every write that was acknowledged before the call, on any
    /// node.
    pub async fn of(&self, group: &Group) -> Result<Copied, ReadError> {
        let (query, copy) = self.want();
        group.query(Read::Linearizable, query).await?;
        copy.await.map_err(|_| ReadError::Stopped("the group's machine gives no copies".into()))
    }

    fn want(&self) -> (Bytes, oneshot::Receiver<Copied>) {
        let (copy, receiver) = oneshot::channel();
        let mut wanted = self.lock();
        // Whoever does not wait any more may never have been answered.
        wanted.by.retain(|_, copy| !copy.is_closed());
        wanted.last += 1;
        let number = wanted.last;
        wanted.by.insert(number, copy);
        (Bytes::from([WANTED, &number.to_le_bytes()].concat()), receiver)
    }

    fn lock(&self) -> MutexGuard<'_, Wanted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Machine {
    /// A machine that gives its node copies of its state, and tells it what happens.
    pub fn serving(copies: Copies, feed: Feed) -> Self {
        Self { copies, feed, ..Self::default() }
    }

    /// A machine that has applied everything up to a slot and then has this state.
    pub fn holding(state: State, applied: Slot) -> Self {
        Self { state, applied, ..Self::default() }
    }

    /// Gives a copy to who asks for one with this query; whether it is such a query.
    pub(super) fn gives_copy(&self, query: &[u8]) -> bool {
        let Some(number) = query.strip_prefix(WANTED).and_then(|number| number.try_into().ok()) else {
            return false;
        };
        if let Some(copy) = self.copies.lock().by.remove(&u64::from_le_bytes(number)) {
            // He may have gone meanwhile.
            let _ = copy.send(Copied { applied: self.applied, state: self.state.clone() });
        }
        true
    }
}

/// A key of a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept<'a> {
    pub(crate) kind: Kind,
    pub(crate) database: u8,
    pub(crate) revision: u64,
    pub(crate) deadline: Option<u64>,
    pub(crate) key: &'a [u8],
    /// The value of a string; else commands that make it, or go on with it.
    pub(crate) value: &'a [u8],
}

impl State {
    /// A state without keys, for a group of a cluster whose keys are divided so. Its clock and its revision go on from here.
    pub(crate) fn beginning(shards: Shards, clock: u64, revision: u64) -> Self {
        let mut state = Self::default();
        (state.level, state.shards) = (Level::NEWEST, shards);
        (state.space.clock, state.space.revision) = (clock, revision);
        state
    }

    /// All keys that are there, with the numbers of their databases.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u8, &Record)> {
        let clock = self.space.clock;
        let all =
            self.spaces().flat_map(|(database, space)| space.iter().map(move |record| (database, record)));
        all.filter(move |(_, record)| !record.is_gone(clock))
    }

    /// The names of the users, and what the server makes of them.
    pub(crate) fn user_texts(&self) -> BTreeMap<String, String> {
        self.users.iter().map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
    }

    /// Takes these users in.
    pub(crate) fn put_users_back(&mut self, texts: BTreeMap<String, String>) {
        if !texts.is_empty() {
            self.users.change(texts);
        }
    }

    /// How many keys are there in all databases, and the bytes of all keys and values.
    pub(crate) fn keys_and_bytes(&self) -> (u64, u64) {
        if self.spaces().all(|(_, space)| space.with_deadline() == 0) {
            return self
                .spaces()
                .fold((0, 0), |sum, (_, space)| (sum.0 + space.len(), sum.1 + space.bytes()));
        }
        let bytes = |record: &Record| (record.key().len() + record.value().len()) as u64;
        self.records().fold((0, 0), |sum, (_, record)| (sum.0 + 1, sum.1 + bytes(record)))
    }

    /// Stores a key of a backup with the revision and the deadline that it had; what it has that is not known here.
    pub(crate) fn put_back(&mut self, kept: &Kept<'_>) -> Result<(), String> {
        if kept.database >= DATABASES {
            return Err(format!("a database {}", kept.database));
        }
        // The clock of the group that it comes from may have been behind.
        if kept.deadline.is_some_and(|deadline| deadline <= self.space.clock) {
            return Ok(());
        }
        self.in_database(kept.database, |state| {
            if kept.kind == Kind::String {
                state.space.insert_until(kept.key, kept.value, kept.revision, kept.deadline);
                return Ok(());
            }
            state.start(None);
            // The time of what is in it may have been over already.
            let now = (state.space.revision, state.space.clock, state.is_timed);
            (state.space.revision, state.is_timed) = (kept.revision, true);
            let made = state.run_all(kept.value);
            if made.is_ok() && kept.deadline.is_some() {
                state.set_deadline(kept.key, kept.deadline);
            }
            (state.space.revision, state.space.clock, state.is_timed) = now;
            made.map_err(|Refused(why)| format!("a {} that is refused: {why}", kept.kind.name()))
        })
    }
}
