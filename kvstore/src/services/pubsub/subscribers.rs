//! This node's subscriptions, and the delivery of messages to them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use kvstore_engine::glob::matches_within;
use paxos::{Node, NodeId, metrics::Counter};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{
    broadcast::{self, Checkpoint},
    losses::{Loss, Losses},
    relay::Relay,
    remote::RemoteSubscribers,
    sharing::Sharing,
};
use crate::{
    cluster::Cluster,
    coordinator::{RequestError, invalid},
    resp::write,
    services::clients::{ClientHandle, Session, SubscriptionKind as Kind},
};

/// The limit on the total size of one client's channel names, each with some overhead.
const MAX_NAME_BYTES: usize = 64 << 20;
const OVERHEAD_PER_NAME: usize = 64;

/// A pattern match fails after this many steps (about 1 ns each). Realistic patterns need a few hundred.
const MAX_PATTERN_STEPS: u64 = 64 << 10;

/// How often checkpoints are sent while clients publish.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after the transport has refused a message. Meanwhile its queue has space for other traffic.
const RETRY_DELAY: Duration = Duration::from_millis(10);

type Subscribers = BTreeMap<u64, Arc<ClientHandle>>;

#[derive(Debug, Default)]
pub(crate) struct PubSub {
    table: RwLock<Table>,
    relay: Relay,
    losses: Mutex<Losses>,
    pub(crate) remote: RemoteSubscribers,
    pub(crate) sharing: Sharing,
    /// Messages published by this node's clients.
    pub(crate) published: Counter,
    /// Messages queued for this node's subscribers.
    pub(crate) delivered: Counter,
    /// Messages that could not be sent to another node.
    pub(crate) unsent: Counter,
}

/// The arrays are indexed by [`Kind`].
#[derive(Debug, Default)]
struct Table {
    by_name: [HashMap<Bytes, Subscribers>; 3],
    by_client: HashMap<u64, Subscriptions>,
}

#[derive(Debug, Default)]
struct Subscriptions {
    names: [BTreeSet<Bytes>; 3],
    bytes: usize,
    /// When the first of them began.
    since: Option<Instant>,
}

impl PubSub {
    pub(crate) fn subscribe(&self, session: &Session, kind: Kind, name: &[u8]) -> Result<(), RequestError> {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        let Table { by_name, by_client } = &mut *table;
        let (by_name, Subscriptions { names, bytes, since }) =
            (&mut by_name[kind as usize], by_client.entry(session.id).or_default());
        let names = &mut names[kind as usize];
        if names.contains(name) {
            return Ok(());
        }
        if *bytes + name.len() + OVERHEAD_PER_NAME > MAX_NAME_BYTES {
            return Err(invalid!("this client is subscribed to too many channels; use patterns"));
        }
        // All subscribers share one copy of the name.
        let name = by_name
            .get_key_value(name)
            .map_or_else(|| Bytes::copy_from_slice(name), |(name, _)| name.clone());
        *bytes += name.len() + OVERHEAD_PER_NAME;
        names.insert(name.clone());
        since.get_or_insert_with(Instant::now);
        self.sharing.mark(kind, &name);
        by_name.entry(name).or_default().insert(session.id, Arc::clone(&session.handle));
        session.handle.set_subscriptions(kind, names.len());
        Ok(())
    }

    pub(crate) fn unsubscribe(&self, session: &Session, kind: Kind, name: &[u8]) {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        let Table { by_name, by_client } = &mut *table;
        let Some(Subscriptions { names, bytes, .. }) = by_client.get_mut(&session.id) else { return };
        let Some(removed) = names[kind as usize].take(name) else { return };
        self.sharing.mark(kind, &removed);
        *bytes -= name.len() + OVERHEAD_PER_NAME;
        session.handle.set_subscriptions(kind, names[kind as usize].len());
        if names.iter().all(BTreeSet::is_empty) {
            by_client.remove(&session.id);
        }
        if let Some(subscribers) = by_name[kind as usize].get_mut(name) {
            subscribers.remove(&session.id);
            if subscribers.is_empty() {
                by_name[kind as usize].remove(name);
            }
        }
    }

    pub(crate) fn unsubscribe_all(&self, session: &Session) {
        for kind in Kind::ALL.into_iter().filter(|kind| session.handle.subscriptions(*kind) > 0) {
            self.names(session.id, kind).iter().for_each(|name| self.unsubscribe(session, kind, name));
        }
    }

    /// A client's subscriptions.
    pub(crate) fn names(&self, client: u64, kind: Kind) -> Vec<Bytes> {
        self.read()
            .by_client
            .get(&client)
            .into_iter()
            .flat_map(|own| &own.names[kind as usize])
            .cloned()
            .collect()
    }

    /// Publishes a message on all nodes; returns the number of recipients.
    pub(crate) fn publish(
        &self,
        node: Option<&Node>,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> u64 {
        self.published.increment();
        if let Some(node) = node {
            self.unsent.add(self.relay.publish(node, is_sharded, channel, payload));
        }
        self.deliver(is_sharded, channel, payload) + self.remote.recipients(is_sharded, channel)
    }

    /// Whether publishers must call [`wait_for_capacity`](Self::wait_for_capacity) first.
    pub(crate) fn is_congested(&self) -> bool {
        self.relay.is_congested()
    }

    /// Waits until the other nodes have taken most of the earlier messages.
    pub(crate) async fn wait_for_capacity(&self) {
        self.relay.wait_for_capacity().await;
    }

    /// Handles a message or a checkpoint from another node.
    pub(crate) fn receive(&self, from: NodeId, broadcast: Bytes) {
        if let Some(checkpoint) = Checkpoint::decode(&broadcast) {
            let loss = self.losses().record_checkpoint(from, &checkpoint);
            self.report(&loss);
        } else if let Some((is_sharded, channel, payload)) = broadcast::decode(broadcast) {
            self.losses().record_message(from, &channel);
            self.deliver(is_sharded, &channel, &payload);
        }
    }

    /// Sends backlogs and checkpoints, and watches for failed senders. Never returns.
    pub(crate) async fn run(&self, cluster: &Cluster) {
        struct Finish<'a>(&'a Relay, &'a Cluster);
        impl Drop for Finish<'_> {
            fn drop(&mut self) {
                self.1.peers.node().inspect(|node| self.0.finish(node));
            }
        }
        let _finish = Finish(&self.relay, cluster);
        let retry = async {
            loop {
                self.relay.wait_for_backlog().await;
                sleep(RETRY_DELAY).await;
                cluster.peers.node().inspect(|node| self.unsent.add(self.relay.flush(node, Instant::now())));
            }
        };
        let tick = async {
            let mut ticks = interval(TICK_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                cluster.peers.node().inspect(|node| self.tick(node));
            }
        };
        tokio::join!(retry, tick);
    }

    fn tick(&self, node: &Node) {
        self.unsent.add(self.relay.tick(node, Instant::now()));
        let live = node.peers().into_iter().filter(|peer| peer.alive != Some(false));
        let loss = self.losses().record_peers(&live.map(|peer| (peer.node, peer.incarnation)).collect());
        self.report(&loss);
    }

    fn report(&self, loss: &Loss) {
        if !loss.buckets.is_empty() {
            self.disconnect(loss.age, |channel| loss.may_concern(channel));
        }
    }

    /// Disconnects the clients that may have missed a message: those that have been subscribed for at least
    /// `age`, to any pattern or to a channel that passes `is_affected`.
    pub(crate) fn disconnect(&self, age: Duration, is_affected: impl Fn(&[u8]) -> bool) {
        let (table, mut clients) = (self.read(), 0);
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

    /// Delivers a message to the local subscribers, and returns their number.
    pub(crate) fn deliver(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> u64 {
        self.deliver_if(|_| true, is_sharded, channel, payload)
    }

    /// Like `deliver`, but only to the subscribers whose client ID passes `is_recipient`.
    pub(crate) fn deliver_if(
        &self,
        is_recipient: impl Fn(u64) -> bool,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> u64 {
        let table = self.read();
        let mut count = 0;
        let mut push = |subscribers: &Subscribers, message: Bytes| {
            for (_, handle) in subscribers.iter().filter(|(client, _)| is_recipient(**client)) {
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
        self.delivered.add(count);
        count
    }

    /// The names that have a subscriber on any node and match `pattern`, if it is given.
    pub(crate) fn active(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let mut names = [self.local_names(kind), self.remote.names(kind)].concat();
        names.retain(|name| pattern.is_none_or(|pattern| matches(pattern, name)));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The number of subscribers on all nodes.
    pub(crate) fn subscriber_count(&self, kind: Kind, name: &[u8]) -> u64 {
        self.local_count(kind, name) + self.remote.count(kind, name)
    }

    pub(super) fn local_names(&self, kind: Kind) -> Vec<Bytes> {
        self.read().by_name[kind as usize].keys().cloned().collect()
    }

    pub(super) fn local_count(&self, kind: Kind, name: &[u8]) -> u64 {
        self.read().by_name[kind as usize].get(name).map_or(0, |subscribers| subscribers.len() as u64)
    }

    /// The number of names with at least one subscriber on this node.
    pub(crate) fn name_count(&self, kind: Kind) -> usize {
        self.read().by_name[kind as usize].len()
    }

    /// The number of clients with at least one subscription.
    pub(crate) fn client_count(&self) -> usize {
        self.read().by_client.len()
    }

    fn losses(&self) -> MutexGuard<'_, Losses> {
        self.losses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_within(pattern, name, &mut { MAX_PATTERN_STEPS }).unwrap_or_default()
}

/// The RESP3 push for a message.
fn message(kind: Kind, parts: &[&[u8]]) -> Bytes {
    let mut push = BytesMut::with_capacity(parts.iter().map(|part| part.len() + 32).sum::<usize>() + 32);
    write::push(&mut push, 1 + parts.len());
    write::bulk(&mut push, format!("{}message", kind.prefix()).as_bytes());
    parts.iter().for_each(|part| write::bulk(&mut push, part));
    push.freeze()
}
