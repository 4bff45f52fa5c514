//! All connections of this node, and the limit on their buffers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Incarnation, NodeId, metrics::Counter};

use super::{
    activity::Usage,
    handle::{ClientHandle, Disconnect},
    session::{Endpoints, Session},
};
use crate::settings::Tuning;

const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A backup retains the values that are overwritten while it runs, and only a few may run at once.
const MAX_BACKUP_STALL: Duration = Duration::from_mins(1);
/// A connection releases its buffers after this long without traffic.
const BUFFER_LIFETIME: Duration = Duration::from_secs(1);
/// While all buffers together exceed this or `maxmemory-clients`, a connection releases its own whenever they are empty.
const MAX_RETAINED_BYTES: u64 = 16 << 20;

/// The connected clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    tuning: Arc<Tuning>,
    /// This process numbers its clients from `id_base + 1`.
    id_base: AtomicU64,
    total: AtomicU64,
    /// Boxed, because rising IDs leave the nodes of the tree half empty.
    sessions: Mutex<BTreeMap<u64, Box<Session>>>,
    buffered_bytes: AtomicUsize,
    /// The capacity of all buffers, used or not.
    allocated_bytes: AtomicUsize,
    is_stopping: AtomicBool,
    /// Clients disconnected for [`Disconnect::BufferLimit`].
    pub(crate) buffer_limit_disconnects: Counter,
    /// Clients disconnected for [`Disconnect::PushLimit`].
    pub(crate) push_limit_disconnects: Counter,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
}

impl Clients {
    pub(crate) fn new(tuning: Arc<Tuning>) -> Self {
        Self { tuning, ..Self::default() }
    }

    /// The number of connected clients.
    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    /// The number of connections since startup.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Makes client IDs differ from those of other nodes and of this node's recent incarnations. In decimal,
    /// a client ID is the node ID, three digits of the incarnation, and a nine-digit counter. The node ID is
    /// reduced modulo 8191 to keep client IDs below 2^53, so that JavaScript represents them exactly.
    pub(crate) fn set_id_range(&self, node: NodeId, incarnation: Incarnation) {
        self.id_base.store((node.0 % 8191 * 1000 + incarnation.0 % 1000) * 1_000_000_000, Relaxed);
    }

    pub(crate) fn connect(&self, endpoints: Endpoints) -> Session {
        let id = self.id_base.load(Relaxed) + self.total.fetch_add(1, Relaxed) + 1;
        let session = Session::new(id, endpoints, self.tuning.push_limits.clone());
        self.update(&session);
        if self.is_stopping.load(Relaxed) {
            session.handle.drain();
        }
        session
    }

    /// Publishes a session's changes to other tasks.
    pub(crate) fn update(&self, session: &Session) {
        self.lock().insert(session.id, Box::new(session.clone()));
    }

    /// Publishes a connection's usage, and adds its new traffic to the totals.
    pub(crate) fn report(&self, session: &Session, usage: Usage) {
        let before = session.handle.activity.replace_usage(usage);
        if usage.capacity() != before.capacity() {
            self.allocated_bytes.fetch_add(usage.capacity().wrapping_sub(before.capacity()), Relaxed);
        }
        for (total, new) in [
            (&self.received_bytes, usage.received - before.received),
            (&self.sent_bytes, usage.sent - before.sent),
        ] {
            if new > 0 {
                total.add(new);
            }
        }
    }

    pub(crate) fn remove(&self, session: &Session) {
        self.set_buffered(session, 0, 0, usize::MAX);
        self.allocated_bytes.fetch_sub(session.handle.activity.usage().capacity(), Relaxed);
        self.lock().remove(&session.id);
    }

    /// Records the size of a client's buffers. If all clients together exceed `limit`, the one with the
    /// largest buffers is disconnected. As in Redis, clients with `CLIENT NO-EVICT` do not count.
    pub(crate) fn set_buffered(&self, session: &Session, commands: usize, replies: usize, limit: usize) {
        let before = session.handle.set_buffered(commands, replies);
        let now = commands + replies;
        self.buffered_bytes.fetch_add(now, Relaxed);
        let total = self.buffered_bytes.fetch_sub(before, Relaxed) - before;
        if now <= before || total <= limit {
            return;
        }
        let sessions = self.lock();
        let size = |handle: &ClientHandle| handle.buffered().iter().sum::<usize>();
        // Clients that are being disconnected are about to release their buffers.
        let staying = sessions.values().filter(|it| !it.no_evict).map(|it| &*it.handle);
        let staying = staying.filter(|handle| handle.disconnect_reason().is_none());
        if staying.clone().map(size).sum::<usize>() > limit
            && let Some(largest) = staying.max_by_key(|handle| size(handle))
        {
            largest.disconnect(Disconnect::BufferLimit);
        }
    }

    /// Whether connections must not keep empty buffers.
    pub(crate) fn retain_too_much(&self) -> bool {
        self.allocated_bytes.load(Relaxed) as u64 > MAX_RETAINED_BYTES.min(self.tuning.client_memory_limit())
    }

    /// Whether a connection has empty buffers that it has not used recently.
    pub(crate) fn has_stale_buffers(session: &Session) -> bool {
        let usage = session.handle.activity.usage();
        usage.capacity() > 0 && usage.input + usage.output == 0 && session.idle_time() >= BUFFER_LIFETIME
    }

    /// The buffers, queued commands and push messages of all clients.
    pub(crate) fn memory(&self) -> usize {
        self.lock().values().map(|it| it.memory()).sum()
    }

    #[cfg(test)]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes.load(Relaxed)
    }

    /// Wakes the connections with stale buffers, ends stalled backups, and enforces the `timeout` setting, except while `is_paused`. Never returns.
    pub(crate) async fn watch_idle(&self, is_paused: impl Fn() -> bool) {
        loop {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
            if self.allocated_bytes.load(Relaxed) > 0 {
                self.lock()
                    .values()
                    .filter(|it| Self::has_stale_buffers(it))
                    .for_each(|it| it.handle.wakeup.notify_one());
            }
            self.for_each(|session| {
                let is_due = &session.handle.is_backup_due;
                if is_due.load(Relaxed)
                    && session.idle_time() > MAX_BACKUP_STALL
                    && is_due.swap(false, Relaxed)
                {
                    tracing::warn!(
                        client = session.id,
                        "abandoning a backup whose client has stopped reading"
                    );
                    session.handle.drain();
                }
            });
            let timeout = Duration::from_secs(self.tuning.idle_seconds.get());
            if timeout.is_zero() || is_paused() {
                continue;
            }
            self.for_each(|session| {
                let is_waiting = session.is_monitor
                    || session.handle.is_subscribed()
                    || session.handle.is_blocked()
                    || session.handle.is_reading_backup.load(Relaxed);
                if !is_waiting && session.idle_time() > timeout {
                    session.handle.drain();
                }
            });
        }
    }

    /// Drains all current and future connections.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
        self.for_each(|session| session.handle.drain());
    }

    /// Disconnects the clients that match, and returns their number.
    pub(crate) fn kill(&self, matches: impl Fn(&Session) -> bool) -> usize {
        self.collect(|session| matches(session).then(|| session.handle.disconnect(Disconnect::Killed))).len()
    }

    /// `None` if the client is not connected.
    pub(crate) fn with<T>(&self, id: u64, use_session: impl FnOnce(&Session) -> T) -> Option<T> {
        self.lock().get(&id).map(Box::as_ref).map(use_session)
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.lock().contains_key(&id)
    }

    pub(crate) fn for_each(&self, visit: impl FnMut(&Session)) {
        self.lock().values().map(Box::as_ref).for_each(visit);
    }

    pub(crate) fn collect<T>(&self, select: impl FnMut(&Session) -> Option<T>) -> Vec<T> {
        self.lock().values().map(Box::as_ref).filter_map(select).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Box<Session>>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn above_the_total_limit_the_client_with_the_largest_buffers_is_disconnected() {
        let clients = Clients::default();
        let [small, large, last] = [(); 3].map(|()| clients.connect(Endpoints::of("127.0.0.1:50000", "")));
        clients.set_buffered(&small, 10, 10, 100);
        clients.set_buffered(&large, 30, 30, 100);
        assert_eq!(clients.buffered_bytes(), 80);
        clients.set_buffered(&last, 0, 40, 100);
        let reasons = || [&small, &large, &last].map(|session| session.handle.disconnect_reason());
        assert_eq!(reasons(), [None, Some(Disconnect::BufferLimit), None]);
        // Its buffers no longer count against the others.
        clients.set_buffered(&last, 0, 41, 100);
        assert_eq!(reasons(), [None, Some(Disconnect::BufferLimit), None]);
        clients.remove(&large);
        assert_eq!(clients.buffered_bytes(), 61);
    }
}
