//! Who listens to what on this node, and how messages get there.
//!
//! A message that a client publishes goes to this node's subscribers at once, and to the other nodes as a [letter](letters),
//! past the log: nobody keeps it. What scripts publish, and what happens to keys, each node tells its own subscribers when it
//! applies it.

mod letters;
pub(super) mod subscriptions;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::{Bytes, BytesMut};
use paxos::metrics::Counter;

use self::subscriptions::Kind;
use super::session::{End, Line, Session};
use crate::{machine::matches_within, resp::write};

/// How many bytes of names one client may listen to; each costs some more.
const MAX_NAME_BYTES: usize = 64 << 20;
const BYTES_A_NAME: usize = 64;

/// A pattern that takes more steps than this to be compared with a channel does not match it. Steps take a nanosecond, and
/// patterns that anybody uses some hundred of them.
const MAX_PATTERN_STEPS: u64 = 64 << 10;

/// The subscribers of this node.
#[derive(Debug, Default)]
pub(super) struct PubSub {
    listeners: RwLock<Listeners>,
    /// Scripts have published something since this node was started.
    scripts_publish: AtomicBool,
    /// Messages that clients have published here.
    pub(super) published: Counter,
    /// Messages that were given to a subscriber of this node.
    pub(super) delivered: Counter,
    /// Messages that did not get on their way to another node.
    pub(super) unsent: Counter,
    /// Subscribers that were disconnected because they did not keep up.
    pub(super) slow: Counter,
}

#[derive(Debug, Default)]
struct Listeners {
    /// Of each kind: who listens to a name.
    by_name: [HashMap<Bytes, BTreeMap<u64, Arc<Line>>>; 3],
    /// What each client listens to.
    by_client: HashMap<u64, Names>,
}

/// What one client listens to, of each kind.
#[derive(Debug, Default)]
struct Names {
    of: [BTreeSet<Bytes>; 3],
    bytes: usize,
}

const fn cost(name: &[u8]) -> usize {
    name.len() + BYTES_A_NAME
}

impl PubSub {
    /// Has a client listen to a name.
    pub(super) fn add(&self, session: &Session, kind: Kind, name: &[u8]) -> Result<(), String> {
        let mut listeners = self.listeners.write().unwrap_or_else(PoisonError::into_inner);
        let Listeners { by_name, by_client } = &mut *listeners;
        let names = by_client.entry(session.id).or_default();
        if names.of[kind as usize].contains(name) {
            return Ok(());
        }
        if names.bytes + cost(name) > MAX_NAME_BYTES {
            return Err("ERR this client listens to too many channels; use patterns".into());
        }
        // Everybody who listens shares the name.
        let by_name = &mut by_name[kind as usize];
        let name = by_name
            .get_key_value(name)
            .map_or_else(|| Bytes::copy_from_slice(name), |(name, _)| name.clone());
        names.bytes += cost(&name);
        names.of[kind as usize].insert(name.clone());
        by_name.entry(name).or_default().insert(session.id, Arc::clone(&session.line));
        session.line.subscriptions.0[kind as usize].fetch_add(1, Relaxed);
        Ok(())
    }

    /// Has a client listen to a name no more.
    pub(super) fn remove(&self, session: &Session, kind: Kind, name: &[u8]) {
        let mut listeners = self.listeners.write().unwrap_or_else(PoisonError::into_inner);
        listeners.remove(session, kind, name);
    }

    /// What a client listens to.
    pub(super) fn names(&self, client: u64, kind: Kind) -> Vec<Bytes> {
        let listeners = self.listeners.read().unwrap_or_else(PoisonError::into_inner);
        let names = listeners.by_client.get(&client);
        names.map(|names| names.of[kind as usize].iter().cloned().collect()).unwrap_or_default()
    }

    /// Has a client listen to nothing any more.
    pub(super) fn remove_all(&self, session: &Session) {
        if session.line.subscriptions.are_there() {
            for kind in Kind::ALL {
                self.names(session.id, kind).iter().for_each(|name| self.remove(session, kind, name));
            }
        }
    }

    /// Gives a message to the subscribers of this node; to how many.
    pub(super) fn deliver(&self, is_sharded: bool, channel: &[u8], message: &[u8]) -> u64 {
        self.deliver_if(|_| true, is_sharded, channel, message)
    }

    /// As [`deliver`](Self::deliver), to the subscribers among these clients only.
    pub(super) fn deliver_to(&self, clients: &BTreeSet<u64>, channel: &[u8], message: &[u8]) {
        self.deliver_if(|client| clients.contains(&client), false, channel, message);
    }

    fn deliver_if(
        &self,
        is_recipient: impl Fn(u64) -> bool,
        is_sharded: bool,
        channel: &[u8],
        message: &[u8],
    ) -> u64 {
        let listeners = self.listeners.read().unwrap_or_else(PoisonError::into_inner);
        let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
        let mut count = 0;
        if let Some(lines) = listeners.by_name[kind as usize].get(channel) {
            count += give(lines, &is_recipient, &encoded(kind, &[channel, message]));
        }
        if !is_sharded {
            for (pattern, lines) in &listeners.by_name[Kind::Pattern as usize] {
                if matches_within(pattern, channel, &mut { MAX_PATTERN_STEPS }).unwrap_or_default() {
                    count +=
                        give(lines, &is_recipient, &encoded(Kind::Pattern, &[pattern, channel, message]));
                }
            }
        }
        self.delivered.add(count);
        count
    }

    /// As [`deliver`](Self::deliver), of a message that a script has published.
    pub(super) fn deliver_of_script(&self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        self.scripts_publish.store(true, Relaxed);
        self.deliver(is_sharded, channel, message);
    }

    /// Whether scripts publish messages.
    pub(super) fn scripts_publish(&self) -> bool {
        self.scripts_publish.load(Relaxed)
    }

    /// The names that somebody listens to and that match, if a pattern is given.
    pub(super) fn active(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let listeners = self.listeners.read().unwrap_or_else(PoisonError::into_inner);
        let matches = |name: &&Bytes| {
            pattern.is_none_or(|pattern| {
                matches_within(pattern, name, &mut { MAX_PATTERN_STEPS }).unwrap_or_default()
            })
        };
        listeners.by_name[kind as usize].keys().filter(matches).cloned().collect()
    }

    /// How many clients listen to a name.
    pub(super) fn count(&self, kind: Kind, name: &[u8]) -> usize {
        let listeners = self.listeners.read().unwrap_or_else(PoisonError::into_inner);
        listeners.by_name[kind as usize].get(name).map_or(0, BTreeMap::len)
    }

    /// How many names somebody listens to.
    pub(super) fn len(&self, kind: Kind) -> usize {
        let listeners = self.listeners.read().unwrap_or_else(PoisonError::into_inner);
        listeners.by_name[kind as usize].len()
    }

    /// How many clients listen to anything.
    pub(super) fn clients(&self) -> usize {
        self.listeners.read().unwrap_or_else(PoisonError::into_inner).by_client.len()
    }
}

impl Listeners {
    fn remove(&mut self, session: &Session, kind: Kind, name: &[u8]) {
        let Some(names) = self.by_client.get_mut(&session.id) else {
            return;
        };
        if !names.of[kind as usize].remove(name) {
            return;
        }
        names.bytes -= cost(name);
        if names.of.iter().all(BTreeSet::is_empty) {
            self.by_client.remove(&session.id);
        }
        session.line.subscriptions.0[kind as usize].fetch_sub(1, Relaxed);
        if let Some(lines) = self.by_name[kind as usize].get_mut(name) {
            lines.remove(&session.id);
            if lines.is_empty() {
                self.by_name[kind as usize].remove(name);
            }
        }
    }
}

/// Pushes a message to the recipients and returns their number. A client that does not keep up is disconnected.
fn give(lines: &BTreeMap<u64, Arc<Line>>, is_recipient: impl Fn(u64) -> bool, push: &Bytes) -> u64 {
    let mut count = 0;
    for (_, line) in lines.iter().filter(|(client, _)| is_recipient(**client)) {
        if !line.push(push) {
            line.end_it(End::Behind);
        }
        count += 1;
    }
    count
}

/// A message as subscribers get it.
fn encoded(kind: Kind, parts: &[&[u8]]) -> Bytes {
    let bytes: usize = parts.iter().map(|part| part.len() + 32).sum();
    let mut push = BytesMut::with_capacity(bytes + 32);
    write::push(&mut push, 1 + parts.len());
    write::bulk(&mut push, format!("{}message", kind.prefix()).as_bytes());
    parts.iter().for_each(|part| write::bulk(&mut push, part));
    push.freeze()
}
