//! The queues of clients that are blocked on keys. They are served in the order of their arrival.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use kvstore_engine::{Awaited, events::Classes};
use tokio::{sync::Notify, time::Instant};

use super::events::{Consumer, EventFilter};

/// How long blocking counts as active after the last client leaves: workers usually block again soon.
const RETURN_WINDOW: Duration = Duration::from_secs(10);

/// A database and a key.
type Key = (u8, Bytes);

#[derive(Debug)]
pub(crate) struct BlockedClients {
    filter: Arc<EventFilter>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    queues: BTreeMap<Key, Vec<Queue>>,
    next_id: u64,
    waiters: usize,
    last_departure: Option<Instant>,
}

/// The clients that wait for the same thing at one key. An unused queue is removed.
#[derive(Debug)]
struct Queue {
    awaited: Awaited,
    /// Sorted by ID, which is the order of arrival.
    waiting: VecDeque<(u64, Arc<Notify>)>,
    /// The clients that have left the queue to pop an element.
    claims: BTreeSet<u64>,
}

impl Queue {
    /// Wakes the first client, which wakes the next one when it leaves. `XREAD` consumes nothing, so all are
    /// woken.
    fn wake(&self) {
        let count = if self.awaited == Awaited::Stream { usize::MAX } else { 1 };
        self.waiting.iter().take(count).for_each(|(_, wakeup)| wakeup.notify_one());
    }

    /// The events that can make an element available. A consumer must also learn that its group is gone.
    fn classes(&self) -> Classes {
        match self.awaited {
            Awaited::List => Classes::LIST.and(Classes::GENERIC),
            Awaited::SortedSet => Classes::ZSET.and(Classes::GENERIC),
            Awaited::Stream => Classes::STREAM.and(Classes::GENERIC).and(Classes::CHANGE_STREAM),
            Awaited::ConsumerGroup(_) => Classes::ALL,
        }
    }

    fn position(&self, id: u64) -> usize {
        self.waiting.partition_point(|(other, _)| *other < id)
    }

    fn join(&mut self, waiter: &Waiter<'_>) {
        self.waiting.insert(self.position(waiter.id), (waiter.id, Arc::clone(&waiter.wakeup)));
    }

    fn leave(&mut self, id: u64) {
        let at = self.position(id);
        if self.waiting.get(at).is_some_and(|(found, _)| *found == id) {
            self.waiting.remove(at);
        }
    }
}

impl BlockedClients {
    pub(crate) fn new(filter: Arc<EventFilter>) -> Self {
        Self { filter, state: Mutex::default() }
    }

    /// Queues a client on some keys. To miss no write, read the keys linearizably after this call, and again
    /// whenever [`Waiter::woken`] returns.
    pub(crate) fn enqueue<'k>(
        &self,
        database: u8,
        keys: impl IntoIterator<Item = &'k [u8]>,
        awaited: Awaited,
    ) -> Waiter<'_> {
        let mut keys: Vec<_> = keys.into_iter().map(|key| (database, Bytes::copy_from_slice(key))).collect();
        keys.sort_unstable();
        keys.dedup();
        let mut state = self.lock();
        state.next_id += 1;
        state.waiters += 1;
        if state.waiters == 1 {
            self.filter.set(Consumer::Blocking, Classes::ALL);
        }
        let waiter = Waiter { blocked: self, id: state.next_id, awaited, keys, wakeup: Arc::default() };
        for key in &waiter.keys {
            state.with_queue(key, &waiter.awaited, |queue| queue.join(&waiter));
        }
        waiter
    }

    /// Whether a client is blocked, or was recently.
    pub(crate) fn is_active(&self) -> bool {
        let state = self.lock();
        state.waiters > 0 || state.last_departure.is_some_and(|at| at.elapsed() < RETURN_WINDOW)
    }

    /// The ID of the last client that has blocked.
    pub(crate) fn newest(&self) -> u64 {
        self.lock().next_id
    }

    /// The lowest ID of the clients that wait for `awaited` at a key, or are popping it.
    pub(crate) fn oldest(&self, database: u8, key: &Bytes, awaited: &Awaited) -> Option<u64> {
        self.lock().with_queue(&(database, key.clone()), awaited, |queue| {
            queue.waiting.front().map(|(id, _)| id).into_iter().chain(queue.claims.first()).min().copied()
        })
    }

    pub(crate) fn key_count(&self) -> usize {
        self.lock().queues.len()
    }

    pub(crate) fn is_awaited(&self, database: u8, key: &[u8]) -> bool {
        let state = self.lock();
        state.waiters > 0 && state.queues.contains_key(&(database, Bytes::copy_from_slice(key)))
    }

    pub(crate) fn wake(&self, class: Classes, database: u8, key: &Bytes) {
        let state = self.lock();
        let queues = state.queues.get(&(database, key.clone())).into_iter().flatten();
        queues.filter(|queue| queue.classes().intersects(class)).for_each(Queue::wake);
    }

    pub(crate) fn wake_all(&self) {
        self.lock().queues.values().flatten().for_each(Queue::wake);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Creates the queue if necessary, and removes it if `change` leaves it unused.
    fn with_queue<T>(&mut self, key: &Key, awaited: &Awaited, change: impl FnOnce(&mut Queue) -> T) -> T {
        // Most keys have a single queue.
        let queues = self.queues.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
        let at = queues.iter().position(|queue| queue.awaited == *awaited).unwrap_or_else(|| {
            queues.push(Queue {
                awaited: awaited.clone(),
                waiting: VecDeque::new(),
                claims: BTreeSet::new(),
            });
            queues.len() - 1
        });
        let result = change(&mut queues[at]);
        if queues[at].waiting.is_empty() && queues[at].claims.is_empty() {
            queues.swap_remove(at);
            if queues.is_empty() {
                self.queues.remove(key);
            }
        }
        result
    }
}

/// A client's place in the queues of its keys, until this is dropped.
#[derive(Debug)]
pub(crate) struct Waiter<'a> {
    blocked: &'a BlockedClients,
    id: u64,
    awaited: Awaited,
    /// Sorted.
    keys: Vec<Key>,
    wakeup: Arc<Notify>,
}

impl Waiter<'_> {
    /// Returns when an element may be available. Wakeups can be spurious.
    pub(crate) async fn woken(&self) {
        self.wakeup.notified().await;
    }

    /// Claims one of the `elements` at a key, if this client is first in the queue and not all are claimed. A
    /// client with several keys must try every key that has elements: only the head of a queue is woken, and
    /// the clients behind it rely on it to pass the wakeup on.
    pub(crate) fn claim(&self, key: &[u8], elements: usize) -> Option<Claim<'_>> {
        let key = self.key(key)?;
        let is_claimed = self.blocked.lock().with_queue(key, &self.awaited, |queue| {
            if elements <= queue.claims.len() {
                return false;
            }
            let is_first = queue.position(self.id) == 0;
            if is_first {
                queue.leave(self.id);
                queue.claims.insert(self.id);
            }
            if elements > queue.claims.len() {
                queue.wake();
            }
            is_first
        });
        is_claimed.then(|| Claim { waiter: self, key })
    }

    /// Whether this client is at the head of any of its queues.
    pub(crate) fn is_first(&self) -> bool {
        self.keys.iter().any(|key| {
            self.blocked.lock().with_queue(key, &self.awaited, |queue| queue.position(self.id) == 0)
        })
    }

    /// How many elements at one of this client's keys are claimed.
    pub(crate) fn claims(&self, key: &[u8]) -> usize {
        self.key(key)
            .map_or(0, |key| self.blocked.lock().with_queue(key, &self.awaited, |queue| queue.claims.len()))
    }

    fn key(&self, name: &[u8]) -> Option<&Key> {
        self.keys.get(self.keys.binary_search_by(|(_, known)| known[..].cmp(name)).ok()?)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.blocked.lock();
        for key in &self.keys {
            state.with_queue(key, &self.awaited, |queue| {
                queue.leave(self.id);
                // Passes on a wakeup that this client may not have acted on.
                if self.awaited != Awaited::Stream {
                    queue.wake();
                }
            });
        }
        state.waiters -= 1;
        if state.waiters == 0 {
            state.last_departure = Some(Instant::now());
            self.blocked.filter.set(Consumer::Blocking, Classes::NONE);
        }
    }
}

/// The right to pop one element. Dropping it puts the client back at its place in the queue.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    waiter: &'a Waiter<'a>,
    key: &'a Key,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.waiter.blocked.lock().with_queue(self.key, &self.waiter.awaited, |queue| {
            queue.claims.remove(&self.waiter.id);
            queue.join(self.waiter);
            queue.wake();
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    /// Whether the waiter has been woken since the last call.
    fn is_woken(waiter: &Waiter<'_>) -> bool {
        waiter.woken().now_or_never().is_some()
    }

    #[test]
    fn an_event_wakes_the_first_consumer_and_all_readers() {
        let blocked = BlockedClients::new(Arc::default());
        let wait = |awaited| blocked.enqueue(0, [&b"k"[..], b"other", b"k"], awaited);
        let group = |name: &'static str| Awaited::ConsumerGroup(name.into());
        let first = wait(Awaited::List);
        let second = wait(Awaited::List);
        let sorted = wait(Awaited::SortedSet);
        let readers = [(); 2].map(|()| wait(Awaited::Stream));
        let one = [(); 2].map(|()| wait(group("one")));
        let other = wait(group("other"));
        blocked.wake(Classes::LIST, 0, &KEY);
        assert!(is_woken(&first) && !is_woken(&second) && !is_woken(&sorted));
        blocked.wake(Classes::STREAM, 0, &KEY);
        assert!(is_woken(&readers[0]) && is_woken(&readers[1]));
        assert!(is_woken(&one[0]) && !is_woken(&one[1]) && is_woken(&other));
        blocked.wake(Classes::LIST, 1, &KEY);
        assert!(!is_woken(&first), "another database");
        blocked.wake(Classes::GENERIC, 0, &KEY);
        assert!(is_woken(&first) && is_woken(&sorted), "RENAME can bring a value of any type");
        drop(first);
        assert!(is_woken(&second), "the first client may have left an element");
        blocked.wake_all();
        assert!(is_woken(&second) && is_woken(&readers[0]));
        assert_eq!(blocked.key_count(), 2);
        drop((second, sorted, readers, one, other));
        assert!(blocked.key_count() == 0 && blocked.is_active());
    }

    #[test]
    fn elements_are_claimed_in_the_order_of_arrival_and_at_most_once() {
        let blocked = BlockedClients::new(Arc::default());
        let [first, second, third] = [(); 3].map(|()| blocked.enqueue(0, [&b"k"[..]], Awaited::List));
        assert!(second.claim(b"k", 2).is_none() && is_woken(&first), "the first client goes first");
        let first_claim = first.claim(b"k", 2).unwrap();
        assert!(is_woken(&second), "one element is left");
        let second_claim = second.claim(b"k", 2).unwrap();
        assert!(!is_woken(&third) && third.claim(b"k", 2).is_none());
        // The first client got nothing, and regains its place.
        drop(first_claim);
        assert!(is_woken(&first) && !is_woken(&third));
        assert!(third.claim(b"k", 2).is_none() && first.claim(b"k", 2).is_some());
        drop(second_claim);
        drop((first, second));
        assert!(is_woken(&third) && third.claim(b"k", 1).is_some());
    }
}
