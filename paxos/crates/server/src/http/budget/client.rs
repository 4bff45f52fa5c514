//! The calls of one connection.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos_transports::internal::Ticket;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{holder::Holder, port::Budget};

/// Each connection may have a watch and another call, however many the port has.
const FREE_CALLS: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// A response can be abandoned only with its connection.
    Http1,
    Http2,
}

pub(crate) struct Client {
    pub(crate) budget: Arc<Budget>,
    pub(crate) peer: SocketAddr,
    pub(super) protocol: Protocol,
    ticket: Ticket,
    /// Its parts of the budget's totals.
    pub(super) bytes: AtomicUsize,
    open: AtomicUsize,
    /// The number of large chunks that have not been written, and the size of the newest one.
    pub(super) large_chunks: AtomicUsize,
    pub(super) chunk_bytes: AtomicUsize,
    /// Notified for each of those that has been written.
    pub(super) turn: Notify,
    /// Cancelled if only closing the connection frees its memory.
    pub(crate) disconnect: CancellationToken,
    calls: Mutex<Calls>,
}

struct Calls {
    /// Oldest first.
    open: BTreeMap<u64, Weak<dyn Holder>>,
    next: u64,
    /// Those that may have an effect. They protect the connection from eviction.
    busy: usize,
    idle_since: Instant,
}

impl Client {
    pub(super) fn new(
        budget: Arc<Budget>,
        peer: SocketAddr,
        protocol: Protocol,
        ticket: Ticket,
    ) -> Arc<Self> {
        Arc::new(Self {
            budget,
            peer,
            protocol,
            ticket,
            bytes: 0.into(),
            open: 0.into(),
            large_chunks: 0.into(),
            chunk_bytes: 0.into(),
            turn: Notify::new(),
            disconnect: CancellationToken::new(),
            calls: Mutex::new(Calls { open: BTreeMap::new(), next: 0, busy: 0, idle_since: Instant::now() }),
        })
    }

    pub(super) fn may_begin(&self) -> bool {
        let open = self.open.load(Relaxed);
        open < FREE_CALLS || self.budget.calls.allows(self.budget.max_calls(), open, 1)
    }

    /// Returns the id with which to [`finish`](Self::finish) it.
    pub(super) fn begin(&self, call: Weak<dyn Holder>) -> u64 {
        self.budget.calls.add(&self.open, 1);
        let mut calls = self.lock();
        let id = calls.next;
        calls.next += 1;
        calls.open.insert(id, call);
        id
    }

    pub(super) fn protect(&self) {
        let mut calls = self.lock();
        calls.busy += 1;
        if calls.busy == 1 {
            self.ticket.protect();
        }
    }

    pub(super) fn finish(&self, id: u64, was_busy: bool) {
        self.budget.calls.remove(&self.open, 1);
        let mut calls = self.lock();
        calls.open.remove(&id);
        if calls.open.is_empty() {
            calls.idle_since = Instant::now();
        }
        if was_busy {
            calls.busy -= 1;
            if calls.busy == 0 {
                self.ticket.expose();
            }
        }
    }

    /// Oldest first.
    pub(crate) fn calls(&self) -> Vec<Arc<dyn Holder>> {
        self.lock().open.values().filter_map(Weak::upgrade).collect()
    }

    /// Never drop a call under this lock, which its drop takes.
    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` while it has a call.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        Some(self.lock()).filter(|calls| calls.open.is_empty()).map(|calls| calls.idle_since)
    }

    /// What a stream must await before it asks for its next chunk, if the connection is behind and the port is
    /// tight. A burst of events for many watches then waits in the service, where they usually share memory.
    ///
    /// They may not, so only another budget's worth may wait. Further streams go ahead, and risk their end.
    pub(crate) fn wait_for_turn(&self) -> Option<impl Future<Output = ()> + Send> {
        /// Other clients may relieve the port, which notifies nobody.
        const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

        struct Deferred<'a>(&'a AtomicUsize, usize);
        impl Drop for Deferred<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(self.1, Relaxed);
            }
        }

        let is_congested = || self.large_chunks.load(Relaxed) > 0 && self.budget.is_tight();
        if !is_congested() {
            return None;
        }
        let deferred = Deferred(&self.budget.deferred, self.chunk_bytes.load(Relaxed));
        if deferred.0.fetch_add(deferred.1, Relaxed) + deferred.1 > self.budget.limit {
            return None;
        }
        Some(async move {
            let _deferred = deferred;
            // Another stream may have taken the place of the chunk that was written.
            while is_congested() {
                let _ = timeout(RECHECK_INTERVAL, self.turn.notified()).await;
            }
        })
    }

    /// For a stream that has had its turn, but no large chunk.
    pub(crate) fn pass_turn(&self) {
        self.turn.notify_one();
    }
}
