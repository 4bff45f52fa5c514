//! What happens to keys, for those on this node who want to hear of it: subscribers to keyspace events, clients that wait for
//! a key, and subscribers to what scripts publish.
//!
//! Nothing of it belongs to the state. Each replica notes what its node wants to hear, and hands it over when a run of commands
//! is applied: it waits for nobody, and what a node does not take in time is forgotten.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::sync::Notify;

#[allow(unused_imports, reason = "for the docs")]
use super::codec;
use super::{Machine, State, keyspace::Found};

/// So many bytes of what has happened wait for the node at the most, and are noted of one run of commands.
const MAX_WAITING_BYTES: usize = 16 << 20;

/// What an event takes beside its key.
const EVENT_BYTES: usize = 64;

/// What a query for [`Feed::begin`] begins with, in front of its number; no query of an operation begins so.
pub(super) const BEGIN: &[u8] = b"hear";

/// What an event is about, as `notify-keyspace-events` tells them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "each has its letter, whatever happens to keys here")]
pub(in crate::machine) enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    Zset,
    Stream,
    Expired,
    New,
    Missed,
}

/// Several kinds of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

impl Classes {
    /// None.
    pub const NONE: Self = Self(0);
    /// All kinds.
    pub const ALL: Self = Self(u16::MAX);
    /// All that changes a key or its deadline, each change once.
    pub const CHANGES: Self = Self(!(Self::NEW.0 | Self::MISSED.0));
    /// What happens to keys of any type.
    pub const GENERIC: Self = Self::of(Class::Generic);
    /// What happens to strings.
    pub const STRING: Self = Self::of(Class::String);
    /// What happens to lists.
    pub const LIST: Self = Self::of(Class::List);
    /// What happens to sets.
    pub const SET: Self = Self::of(Class::Set);
    /// What happens to hashes.
    pub const HASH: Self = Self::of(Class::Hash);
    /// What happens to sorted sets.
    pub const ZSET: Self = Self::of(Class::Zset);
    /// What happens to streams.
    pub const STREAM: Self = Self::of(Class::Stream);
    /// Keys whose time was over are removed.
    pub const EXPIRED: Self = Self::of(Class::Expired);
    /// Keys come into being.
    pub const NEW: Self = Self::of(Class::New);
    /// Keys were looked for that are not there.
    pub const MISSED: Self = Self::of(Class::Missed);

    const fn of(class: Class) -> Self {
        Self(1 << class as u16)
    }

    /// As a number below 2 to the power of 16.
    pub const fn bits(self) -> u32 {
        self.0 as u32
    }

    /// Those in the lowest bits of a number.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits as u16)
    }

    /// These and others.
    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Whether one of these is among the others.
    pub const fn meets(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }
}

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// To a key.
    Key {
        /// Of which kind it is.
        class: Classes,
        /// What it is called.
        name: &'static str,
        /// Where the key is.
        database: u8,
        /// The key.
        key: Bytes,
        /// The client whose command did it, if the command [says so](codec::Facts::client).
        client: Option<u64>,
    },
    /// A script has published a message.
    Published {
        /// To subscribers of sharded channels.
        is_sharded: bool,
        /// Where to.
        channel: Bytes,
        /// What.
        message: Bytes,
    },
    /// Any key may have changed: databases were emptied or swapped, a snapshot took the place of the state, or more has
    /// happened than is noted.
    Any,
}

impl Event {
    fn bytes(&self) -> usize {
        EVENT_BYTES
            + match self {
                Self::Key { key, .. } => key.len(),
                Self::Published { channel, message, .. } => channel.len() + message.len(),
                Self::Any => 0,
            }
    }
}

/// What a replica has noted since it last handed something over.
#[derive(Default)]
pub(super) struct Noted {
    wanted: Classes,
    /// Of the present command.
    pub(super) client: Option<u64>,
    events: Vec<Event>,
    bytes: usize,
}

/// A copy of a state is written or read, and nothing happens to it.
impl Clone for Noted {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl fmt::Debug for Noted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Noted").field("events", &self.events.len()).finish_non_exhaustive()
    }
}

impl Noted {
    fn add(&mut self, event: Event) {
        if self.bytes > MAX_WAITING_BYTES {
            return;
        }
        self.bytes += event.bytes();
        self.events.push(if self.bytes > MAX_WAITING_BYTES { Event::Any } else { event });
    }

    fn add_if_wanted(&mut self, class: Class, name: &'static str, database: u8, key: &[u8]) {
        let class = Classes::of(class);
        if self.wanted.meets(class) {
            // Nobody's command ends a key's time.
            let client = self.client.filter(|_| class != Classes::EXPIRED);
            let key = Bytes::copy_from_slice(key);
            self.add(Event::Key { class, name, database, key, client });
        }
    }

    /// How many there are.
    pub(super) const fn len(&self) -> usize {
        self.events.len()
    }

    /// Forgets those behind the first ones: what they tell of was taken back.
    pub(super) fn truncate(&mut self, len: usize) {
        if self.events.len() > len {
            self.events.truncate(len);
            if self.bytes > MAX_WAITING_BYTES {
                self.events.push(Event::Any);
            }
        }
    }
}

impl State {
    /// Something has happened to a key of the selected database, by the name that Redis gives it. To be said right after the
    /// write; costs next to nothing if nobody on this node wants to hear anything.
    pub(in crate::machine) fn happened(&mut self, class: Class, event: &'static str, key: &[u8]) {
        if self.noted.wanted != Classes::NONE {
            self.note_event(class, event, key);
        }
    }

    #[cold]
    fn note_event(&mut self, class: Class, event: &'static str, key: &[u8]) {
        self.tell_if_new(key);
        self.noted.add_if_wanted(class, event, self.selected(), key);
    }

    /// Tells whether the last write has created this key. [`happened`](Self::happened) does so by itself: this is for a command whose
    /// first event is about another key.
    pub(in crate::machine) fn tell_if_new(&mut self, key: &[u8]) {
        let database = self.selected();
        let found = std::mem::take(&mut self.space.found);
        if found == Found::Expired {
            self.noted.add_if_wanted(Class::Expired, "expired", database, key);
        }
        if found != Found::Something {
            self.noted.add_if_wanted(Class::New, "new", database, key);
        }
    }

    /// The time of a key was over, and it is removed.
    pub(super) fn expired(&mut self, database: u8, key: &[u8]) {
        self.noted.add_if_wanted(Class::Expired, "expired", database, key);
    }

    /// Keys have changed that nobody names.
    pub(in crate::machine) fn any_happened(&mut self) {
        if self.noted.wanted != Classes::NONE {
            self.noted.add(Event::Any);
        }
    }

    /// A script publishes a message.
    pub(in crate::machine) fn published(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        let [channel, message] = [channel, message].map(Bytes::copy_from_slice);
        self.noted.add(Event::Published { is_sharded, channel, message });
    }
}

/// Where the machines of a node's groups tell the node what happens.
#[derive(Clone, Debug, Default)]
pub struct Feed(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    wanted: AtomicU16,
    waiting: Mutex<Waiting>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    events: Vec<Heard>,
    bytes: usize,
}

/// What a node hears of its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heard {
    /// What has happened.
    pub event: Event,
    /// It has happened since the group has [begun](Feed::begin): before, a node may only be catching up with what others have
    /// told long ago.
    pub is_new: bool,
}

impl Feed {
    /// The query that has a group tell what happens from now on as new; to be asked linearizably, so that it has caught up.
    pub fn begin() -> Bytes {
        Bytes::from_static(BEGIN)
    }

    /// Has the machines note these kinds of events from their next run of commands on, and no others.
    pub fn want(&self, classes: Classes) {
        self.0.wanted.store(classes.0, Relaxed);
    }

    /// Waits until something has happened; everything since the last call.
    pub async fn next(&self) -> Vec<Heard> {
        loop {
            let waiting = std::mem::take(&mut *self.lock());
            if !waiting.events.is_empty() {
                return waiting.events;
            }
            self.0.filled.notified().await;
        }
    }

    fn put(&self, events: impl IntoIterator<Item = Event>, is_new: bool) {
        let mut waiting = self.lock();
        for event in events {
            if waiting.bytes > MAX_WAITING_BYTES {
                break;
            }
            waiting.bytes += event.bytes();
            let event = if waiting.bytes > MAX_WAITING_BYTES { Event::Any } else { event };
            waiting.events.push(Heard { event, is_new });
        }
        drop(waiting);
        self.0.filled.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Machine {
    /// Notes from now on what the node wants to hear at present.
    pub(super) fn listen(&mut self) {
        self.state.noted.wanted = Classes(self.feed.0.wanted.load(Relaxed));
    }

    /// Tells the node what has happened.
    pub(super) fn tell(&mut self) {
        if self.state.noted.len() > 0 {
            let noted = std::mem::take(&mut self.state.noted);
            self.feed.put(noted.events, self.is_current.get());
        }
    }

    /// Another state has taken the place of this one.
    pub(super) fn tell_of_restore(&self) {
        self.feed.put([Event::Any], false);
    }
}

#[cfg(test)]
mod tests {
    use paxos::{ApplyCommand, Ballot, Chosen, ProposalId, StateMachine};

    use super::*;
    use crate::machine::{Copies, Level, codec, operations as op};

    /// Applies commands together; what the node hears.
    fn heard(machine: &mut Machine, feed: &Feed, commands: &[&Bytes]) -> Vec<Heard> {
        let slot = machine.applied().next();
        let command = |payload: &&Bytes| ApplyCommand {
            slot,
            ballot: Ballot::ZERO,
            id: ProposalId::default(),
            payload: Bytes::clone(payload),
        };
        let commands: Vec<_> = commands.iter().map(command).collect();
        let chosen = Chosen { upto: slot, commands: &commands };
        machine.apply(chosen, &mut Vec::new()).unwrap();
        std::mem::take(&mut *feed.lock()).events
    }

    fn command(operation: &op::Operation, operands: &[&[u8]]) -> Bytes {
        codec::encoded(0, operation.code, operands.iter().copied()).freeze()
    }

    fn set(key: &[u8]) -> Event {
        let class = Classes::of(Class::String);
        Event::Key { class, name: "set", database: 0, key: Bytes::copy_from_slice(key), client: None }
    }

    #[test]
    fn a_node_hears_what_it_wants_and_what_is_new_since_it_has_caught_up() {
        let feed = Feed::default();
        let mut machine = Machine::serving(Copies::default(), feed.clone());
        let [a, b] = [b"a", b"b"].map(|key| command(&op::SET, &[key, b"1"]));
        assert_eq!(heard(&mut machine, &feed, &[&a]), []);
        feed.want(Classes::of(Class::String));
        assert_eq!(heard(&mut machine, &feed, &[&a]), [Heard { event: set(b"a"), is_new: false }]);
        machine.query(Feed::begin());
        let expected = [b"a", b"b"].map(|key| Heard { event: set(key), is_new: true });
        assert_eq!(heard(&mut machine, &feed, &[&a, &b]), expected);
        feed.want(Classes::GENERIC);
        assert_eq!(heard(&mut machine, &feed, &[&a]), []);
    }

    #[test]
    fn what_a_transaction_takes_back_has_not_happened() {
        let feed = Feed::default();
        feed.want(Classes::ALL);
        let mut machine = Machine::serving(Copies::default(), feed.clone());
        machine.state.level = Level::NEWEST;
        let set = command(&op::SET, &[b"k", b"1"]);
        let grow = command(&op::SETRANGE, &[b"k", b"15000000", b"x"]);
        let get = command(&op::GET, &[b"k"]);
        let begun = command(&op::EXEC, &[b"0", &set]);
        let undone = command(&op::EXEC, &[b"0", &set, &grow, &get, &get, &get, &get, &get]);
        assert_eq!(heard(&mut machine, &feed, &[&undone]), []);
        assert_eq!(heard(&mut machine, &feed, &[&begun]).len(), 2, "new, set");
    }

    #[test]
    fn a_node_that_does_not_listen_costs_little_and_hears_that_it_has_missed_something() {
        let feed = Feed::default();
        feed.want(Classes::ALL);
        let mut state = State::default();
        state.noted.wanted = Classes::ALL;
        let key = vec![b'k'; 1 << 20];
        for _ in 0..100 {
            state.happened(Class::String, "set", &key);
        }
        assert!(state.noted.len() < 20 && state.noted.events.last() == Some(&Event::Any));
        for _ in 0..10 {
            feed.put(state.noted.events.clone(), true);
        }
        let waiting = feed.lock();
        assert!(waiting.events.len() < 20 && waiting.events.last().unwrap().event == Event::Any);
    }
}
