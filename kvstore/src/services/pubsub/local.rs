//! The subscriptions of this node's clients, and the delivery of messages to them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::pattern::matches;
use crate::{
    coordinator::{RequestError, invalid},
    resp::write,
    services::clients::{ClientHandle, Session, SubscriptionKind as Kind},
};

/// The limit on the total size of one client's channel names, each with some overhead.
const MAX_NAME_BYTES: usize = 64 << 20;
/// The same for a client that needs no login.
const MAX_PUBLIC_NAME_BYTES: usize = 8 << 10;
const OVERHEAD_PER_NAME: usize = 64;

type Subscribers = BTreeMap<u64, Arc<ClientHandle>>;

#[derive(Debug, Default)]
pub(crate) struct LocalSubscribers(RwLock<Table>);

/// The arrays are indexed by [`Kind`].
#[derive(Debug, Default)]
struct Table {
    by_name: [HashMap<Bytes, Subscribers>; 3],
    by_client: HashMap<u64, Subscriptions>,
    /// The subscribers that need no login. They receive only Sentinel events, so they are not counted.
    public: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Subscriptions {
    names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// When the first of them began.
    since: Option<Instant>,
}

impl LocalSubscribers {
    /// Returns the name, unless the client is subscribed already.
    pub(super) fn add(
        &self,
        session: &Session,
        kind: Kind,
        name: &[u8],
    ) -> Result<Option<Bytes>, RequestError> {
        let mut table = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let Table { by_name, by_client, public } = &mut *table;
        let by_name = &mut by_name[kind as usize];
        let Subscriptions { names, bytes, since } = by_client.entry(session.id).or_default();
        let names = &mut names[kind as usize];
        if names.contains(name) {
            return Ok(None);
        }
        if *bytes + name.len() + OVERHEAD_PER_NAME
            > if session.endpoints.is_public { MAX_PUBLIC_NAME_BYTES } else { MAX_NAME_BYTES }
        {
            return Err(invalid!("this client is subscribed to too many channels; use patterns"));
        }
        // All subscribers share one copy of the name.
        let name = by_name
            .get_key_value(name)
            .map_or_else(|| Bytes::copy_from_slice(name), |(name, _)| name.clone());
        *bytes += name.len() + OVERHEAD_PER_NAME;
        names.insert(name.clone());
        since.get_or_insert_with(Instant::now);
        public.extend(session.endpoints.is_public.then_some(session.id));
        by_name.entry(name.clone()).or_default().insert(session.id, Arc::clone(&session.handle));
        session.handle.set_subscriptions(kind, names.len());
        Ok(Some(name))
    }

    /// Returns the name, if the client was subscribed.
    pub(super) fn remove(&self, session: &Session, kind: Kind, name: &[u8]) -> Option<Bytes> {
        let mut table = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let Table { by_name, by_client, public } = &mut *table;
        let Subscriptions { names, bytes, .. } = by_client.get_mut(&session.id)?;
        let removed = names[kind as usize].take(name)?;
        *bytes -= name.len() + OVERHEAD_PER_NAME;
        session.handle.set_subscriptions(kind, names[kind as usize].len());
        if names.iter().all(BTreeSet::is_empty) {
            by_client.remove(&session.id);
            public.remove(&session.id);
        }
        if let Some(subscribers) = by_name[kind as usize].get_mut(name) {
            subscribers.remove(&session.id);
            if subscribers.is_empty() {
                by_name[kind as usize].remove(name);
            }
        }
        Some(removed)
    }

    /// A client's subscriptions.
    pub(crate) fn of_client(&self, client: u64, kind: Kind) -> Vec<Bytes> {
        self.read()
            .by_client
            .get(&client)
            .into_iter()
            .flat_map(|own| &own.names[kind as usize])
            .cloned()
            .collect()
    }

    /// Disconnects the clients that may have missed a message: those that have been subscribed for at least
    /// `age`, to any pattern or to a channel that passes `is_affected`.
    pub(crate) fn disconnect(&self, age: Duration, is_affected: impl Fn(&[u8]) -> bool) {
        let table = self.read();
        let mut clients = 0;
        let is_old = |client| {
            table.by_client.get(client).and_then(|it| it.since).is_some_and(|at| at.elapsed() >= age)
        };
        for kind in Kind::ALL {
            let names = table.by_name[kind as usize].iter();
            let affected = names.filter(|(name, _)| kind == Kind::Pattern || is_affected(name));
            for (client, handle) in affected.flat_map(|(_, subscribers)| subscribers) {
                if is_old(client) && !handle.is_closing() {
                    handle.drain();
                    clients += 1;
                }
            }
        }
        if clients > 0 {
            tracing::warn!(clients, "disconnecting subscribers that may have missed messages");
        }
    }

    /// Queues a message for the subscribers that pass `is_recipient`, and returns their number.
    pub(super) fn deliver_if(
        &self,
        is_recipient: impl Fn(u64, &ClientHandle) -> bool,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> u64 {
        let table = self.read();
        let mut count = 0;
        let mut push = |subscribers: &Subscribers, message: Bytes| {
            for (_, handle) in subscribers.iter().filter(|(client, handle)| is_recipient(**client, handle)) {
                handle.push(&message);
                count += 1;
            }
        };
        let kind = if is_sharded { Kind::Shard } else { Kind::Channel };
        if let Some(subscribers) = table.by_name[kind as usize].get(channel) {
            push(subscribers, message(kind, &[channel, payload]));
        }
        for (pattern, subscribers) in table.by_name[Kind::Pattern as usize].iter().take_while(|_| !is_sharded)
        {
            if matches(pattern, channel) {
                push(subscribers, message(Kind::Pattern, &[pattern, channel, payload]));
            }
        }
        count
    }

    pub(super) fn names(&self, kind: Kind) -> Vec<Bytes> {
        self.read().by_name[kind as usize].keys().cloned().collect()
    }

    pub(super) fn count(&self, kind: Kind, name: &[u8]) -> u64 {
        let table = self.read();
        let Some(subscribers) = table.by_name[kind as usize].get(name) else { return 0 };
        let public = table.public.iter().filter(|client| subscribers.contains_key(client)).count();
        (subscribers.len() - public) as u64
    }

    /// The number of names with at least one subscriber on this node.
    pub(crate) fn name_count(&self, kind: Kind) -> usize {
        self.read().by_name[kind as usize].len()
    }

    /// The number of clients with at least one subscription.
    pub(crate) fn client_count(&self) -> usize {
        self.read().by_client.len()
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The RESP3 push for a message.
fn message(kind: Kind, parts: &[&[u8]]) -> Bytes {
    let mut push = BytesMut::with_capacity(parts.iter().map(|part| part.len() + 32).sum::<usize>() + 32);
    write::push(&mut push, 1 + parts.len());
    write::bulk(&mut push, format!("{}message", kind.prefix()).as_bytes());
    parts.iter().for_each(|part| write::bulk(&mut push, part));
    push.freeze()
}
