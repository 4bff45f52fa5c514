//! Turns changes of keys into invalidation messages.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use kvstore_engine::events::{Classes, Event, Notification};
use paxos::{NodeId, metrics::Counter};
use tokio::time::{sleep, timeout};

use super::{
    message::Invalidation,
    redirects::Redirects,
    table::{Counts, Table},
};
use crate::{
    cluster::Cluster,
    coordinator::RequestError,
    resp::write,
    services::{
        clients::{Clients, TrackingOptions},
        events::{Consumer, EventFilter},
    },
    settings::Tuned,
};

/// A node that cannot reach a group's leader for this long may be missing writes.
const STALENESS_LIMIT: Duration = Duration::from_secs(1);
/// How often the table is checked against a `tracking-table-max-keys` that may have been lowered.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The check yields after evicting this many keys.
const EVICTIONS_PER_SLICE: usize = 256;

#[derive(Debug)]
pub(crate) struct Tracking {
    table: Mutex<Table>,
    max_keys: Tuned,
    filter: Arc<EventFilter>,
    clients: Arc<Clients>,
    pub(crate) redirects: Redirects,
    pub(crate) invalidations: Counter,
}

impl Tracking {
    pub(crate) fn new(filter: Arc<EventFilter>, clients: Arc<Clients>, max_keys: Tuned) -> Self {
        let redirects = Redirects::new(clients.clone());
        Self {
            table: Mutex::default(),
            max_keys,
            filter,
            clients,
            redirects,
            invalidations: Counter::default(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.table().counts()
    }

    /// A client's prefixes, sorted.
    pub(crate) fn prefixes(&self, client: u64) -> Vec<Bytes> {
        self.table().prefixes(client)
    }

    /// Enables tracking for a client, or changes its options and adds prefixes. `target_node` is the node
    /// that the `REDIRECT` target is connected to, or `None` if the target is local or there is none.
    pub(crate) fn enable(
        &self,
        client: u64,
        options: TrackingOptions,
        prefixes: &[&[u8]],
        target_node: Option<NodeId>,
    ) -> Result<(), RequestError> {
        let mut table = self.table();
        let previous_target = table.options(client).and_then(|options| options.redirect);
        table.add(client, options, prefixes)?;
        if let Some(target) = previous_target.filter(|target| Some(*target) != options.redirect) {
            self.redirects.remove(client, target);
        }
        if let Some((target, node)) = options.redirect.zip(target_node) {
            self.redirects.add(client, target, node);
        }
        self.filter.set(Consumer::Tracking, Classes::CHANGES);
        Ok(())
    }

    pub(crate) fn disable(&self, client: u64) {
        let mut table = self.table();
        if let Some(target) = table.options(client).and_then(|options| options.redirect) {
            self.redirects.remove(client, target);
        }
        table.remove(client);
        if table.counts().clients == 0 {
            self.filter.set(Consumer::Tracking, Classes::NONE);
            // Without events, nothing else would remove them.
            table.clear_readers();
        }
    }

    /// Records the keys that a client is about to read.
    pub(crate) fn record_reads<'a>(&self, client: u64, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut table = self.table();
        for key in keys {
            table.record(client, key);
            // Evict only what this key has added, and leave a lowered limit to `enforce_key_limit`.
            self.evict(&mut table, self.max_keys.get());
            while self.evict(&mut table, 0) {}
        }
    }

    /// Never returns.
    pub(crate) async fn enforce_key_limit(&self) {
        loop {
            sleep(LIMIT_CHECK_INTERVAL).await;
            while (0..EVICTIONS_PER_SLICE).all(|_| self.evict(&mut self.table(), self.max_keys.get())) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Invalidates one key for its readers if the table is too large, and returns whether it was.
    fn evict(&self, table: &mut Table, max_keys: u64) -> bool {
        let Some(key) = table.next_eviction(max_keys) else { return false };
        for reader in table.take_readers(&key) {
            self.send(table, reader, Invalidation::Keys(vec![key.clone()]));
        }
        true
    }

    /// Adds the tracked keys that these events have changed to `stale`.
    pub(crate) fn collect(&self, notifications: &[Notification], stale: &mut StaleKeys) {
        let mut table = self.table();
        if table.counts().clients == 0 {
            return;
        }
        // A read from now on sees all of these writes, so one invalidation per key is enough.
        let mut changed: BTreeMap<&Bytes, Option<u64>> = BTreeMap::new();
        for Notification { event, .. } in notifications {
            match event {
                Event::Reset => {
                    stale.0.clear();
                    return self.invalidate_all(&mut table);
                }
                Event::Key { class, key, client, .. } if class.intersects(Classes::CHANGES) => {
                    let writer = changed.entry(key).or_insert(*client);
                    *writer = writer.filter(|_| writer == client);
                }
                _ => {}
            }
        }
        changed.into_iter().for_each(|(key, writer)| stale.add(&mut table, key, writer));
    }

    /// Sends each client one message with all of its stale keys; in broadcast mode, one per prefix.
    pub(crate) fn invalidate(&self, stale: StaleKeys) {
        for ((client, _), keys) in stale.0 {
            self.send(&self.table(), client, Invalidation::Keys(keys));
        }
    }

    /// Flushes all clients' caches whenever this node may be missing a group's writes. Never returns.
    pub(crate) async fn guard_against_staleness(&self, cluster: &Cluster, group: usize) {
        let mut has_left = cluster.replicas.get(group).is_none();
        let mut changes = cluster.view.subscribe();
        loop {
            let leaves = async {
                while has_left || cluster.serving(group).is_some() {
                    // `view` owns the sender, so this cannot fail.
                    let _ = changes.changed().await;
                }
            };
            let _ = timeout(STALENESS_LIMIT, leaves).await;
            // After its removal from a group, this node serves no more of its keys.
            let replica = cluster.serving(group);
            let had_left = std::mem::replace(&mut has_left, replica.is_none());
            if self.counts().clients == 0 || (has_left && had_left) {
                continue;
            }
            let barrier = async { replica?.read_barrier().await.ok() };
            if !matches!(timeout(STALENESS_LIMIT, barrier).await, Ok(Some(_))) {
                self.invalidate_all(&mut self.table());
            }
        }
    }

    fn invalidate_all(&self, table: &mut Table) {
        table.clear_readers();
        table.clients().for_each(|client| self.send(table, client, Invalidation::All));
    }

    fn send(&self, table: &Table, client: u64, invalidation: Invalidation) {
        let Some(options) = table.options(client) else { return };
        self.invalidations.increment();
        let Some(target) = options.redirect.filter(|target| *target != client) else {
            self.clients.with(client, |session| invalidation.deliver(session, false));
            return;
        };
        if !self.redirects.send(target, invalidation) {
            let mut broken = BytesMut::new();
            write::push(&mut broken, 2);
            write::bulk(&mut broken, b"tracking-redir-broken");
            write::count(&mut broken, target);
            self.clients.with(client, |session| session.resp3.then(|| session.handle.push(&broken.freeze())));
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The keys to invalidate, by client and prefix. The prefix is empty for keys that the client has read.
#[derive(Debug, Default)]
pub(crate) struct StaleKeys(BTreeMap<(u64, Bytes), Vec<Bytes>>);

impl StaleKeys {
    /// `writer` is the `NOLOOP` tag of the only client that has changed the key, if there is one.
    fn add(&mut self, table: &mut Table, key: &Bytes, writer: Option<u64>) {
        let readers = table.take_readers(key);
        let mut recipients = table.clients_with_prefix_of(key);
        readers.iter().for_each(|reader| _ = recipients.entry(*reader).or_default());
        recipients.retain(|client, _| {
            writer.is_none() || table.options(*client).and_then(|it| it.no_loop) != writer
        });
        // The writer keeps its cached value, so the key stays tracked for it.
        readers
            .iter()
            .filter(|it| !recipients.contains_key(it))
            .for_each(|writer| table.record(*writer, key));
        recipients.into_iter().for_each(|recipient| self.0.entry(recipient).or_default().push(key.clone()));
    }
}
