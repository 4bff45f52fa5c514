//! Clients that wait for something to happen to keys.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::{machine::events::Classes, server::Shared};

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) enum Interest {
    /// Elements of lists: each is for one client.
    Elements,
    /// Members of sorted sets: each is for one client.
    Members,
    /// Entries of streams: all who wait get them.
    Entries,
    /// Entries of streams that this group has not got: each is for one of its consumers.
    GroupEntries(Bytes),
}

impl Interest {
    /// Which events may bring it. A consumer also wants to hear that its group is gone.
    fn classes(&self) -> Classes {
        match self {
            Self::Elements => Classes::LIST.and(Classes::GENERIC),
            Self::Members => Classes::ZSET.and(Classes::GENERIC),
            Self::Entries => Classes::STREAM.and(Classes::GENERIC),
            Self::GroupEntries(_) => Classes::ALL,
        }
    }
}

/// Who has had something comes again soon, as a rule.
const SOON: Duration = Duration::from_secs(10);

/// A key and its database.
type Place = (u8, Bytes);

/// All clients of this node that wait for keys.
#[derive(Debug, Default)]
pub(in crate::server) struct Watches {
    queues: Mutex<HashMap<Place, Vec<Queue>>>,
    last_id: AtomicU64,
    count: AtomicUsize,
    /// When the last one had left.
    left_at: Mutex<Option<Instant>>,
}

/// Those who wait for the same at one key. Never empty.
#[derive(Debug)]
struct Queue {
    interest: Interest,
    /// In the order in which they came, that of their ids.
    waiting: VecDeque<(u64, Arc<Notify>)>,
    /// How many have left it to take something.
    taking: usize,
}

impl Queue {
    /// Calls those who may find something: who takes it leaves the queue, and then it is the next one's turn.
    fn call(&self) {
        let several = if self.interest == Interest::Entries { usize::MAX } else { 1 };
        self.waiting.iter().take(several).for_each(|(_, called)| called.notify_one());
    }

    fn position(&self, id: u64) -> usize {
        self.waiting.partition_point(|(other, _)| *other < id)
    }

    fn join(&mut self, id: u64, called: &Arc<Notify>) {
        self.waiting.insert(self.position(id), (id, Arc::clone(called)));
    }

    fn leave(&mut self, id: u64) {
        let at = self.position(id);
        if self.waiting.get(at).is_some_and(|(found, _)| *found == id) {
            self.waiting.remove(at);
        }
    }
}

/// A client that waits for something to happen to some keys, until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct Watch<'a> {
    shared: &'a Shared,
    id: u64,
    interest: Interest,
    places: Vec<Place>,
    called: Arc<Notify>,
}

impl Shared {
    /// Waits for something to happen to keys of a database. Look at them behind this call, linearizably, and again whenever
    /// [`changed`](Watch::changed) ends: then nothing is missed.
    pub(in crate::server) fn watch_keys<'k>(
        &self,
        database: u8,
        keys: impl IntoIterator<Item = &'k [u8]>,
        interest: Interest,
    ) -> Watch<'_> {
        let mut places: Vec<_> =
            keys.into_iter().map(|key| (database, Bytes::copy_from_slice(key))).collect();
        places.sort_unstable();
        places.dedup();
        let id = self.watches.last_id.fetch_add(1, Relaxed);
        let watch = Watch { shared: self, id, interest, places, called: Arc::default() };
        for place in &watch.places {
            watch.with_queue(place, |queue| queue.join(id, &watch.called));
        }
        if self.watches.count.fetch_add(1, Relaxed) == 0 {
            self.choose_events();
        }
        watch
    }
}

impl Watch<'_> {
    /// Waits until there may be something for this client; may end early.
    pub(in crate::server) async fn changed(&self) {
        self.called.notified().await;
    }

    /// Lets this client take one of so many elements at a key, if it is its turn and those before it leave one. It is no longer in
    /// the queue while it does so, and if it has got nothing it is back in its old place. Who waits for several keys must try all
    /// that have something: the first one is called once, and the others rely on it.
    pub(in crate::server) fn take(&self, key: &[u8], elements: usize) -> Option<Taking<'_>> {
        let at = self.places.binary_search_by(|(_, watched)| watched[..].cmp(key)).ok()?;
        let place = &self.places[at];
        self.with_queue(place, |queue| {
            if elements <= queue.taking {
                return None;
            }
            if queue.position(self.id) > 0 {
                // It has seen something before those whose turn it is.
                queue.call();
                return None;
            }
            queue.leave(self.id);
            queue.taking += 1;
            if elements > queue.taking {
                queue.call();
            }
            Some(Taking { watch: self, place })
        })
    }

    /// Works on the queue of this client at a key.
    fn with_queue<T>(&self, place: &Place, work: impl FnOnce(&mut Queue) -> T) -> T {
        let mut all = self.shared.watches.lock();
        let queues = all.entry(place.clone()).or_default();
        let at = queues.iter().position(|queue| queue.interest == self.interest).unwrap_or_else(|| {
            // As a rule there is no other one.
            queues.reserve_exact(1);
            queues.push(Queue { interest: self.interest.clone(), waiting: VecDeque::new(), taking: 0 });
            queues.len() - 1
        });
        let queue = &mut queues[at];
        let result = work(queue);
        if queue.waiting.is_empty() && queue.taking == 0 {
            queues.swap_remove(at);
            if queues.is_empty() {
                all.remove(place);
            }
        }
        result
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        for place in &self.places {
            self.with_queue(place, |queue| {
                queue.leave(self.id);
                // It may have been called, and has not looked.
                if self.interest != Interest::Entries {
                    queue.call();
                }
            });
        }
        let watches = &self.shared.watches;
        if watches.count.fetch_sub(1, Relaxed) == 1 {
            *watches.left_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            self.shared.choose_events();
        }
    }
}

/// A client takes something, until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct Taking<'a> {
    watch: &'a Watch<'a>,
    place: &'a Place,
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        let Watch { id, called, .. } = self.watch;
        self.watch.with_queue(self.place, |queue| {
            queue.taking -= 1;
            queue.join(*id, called);
            queue.call();
        });
    }
}

impl Watches {
    /// Whether anybody waits.
    pub(super) fn are_there(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Whether anybody waits, or is about to come again.
    pub(super) fn are_expected(&self) -> bool {
        let left_at = || *self.left_at.lock().unwrap_or_else(PoisonError::into_inner);
        self.are_there() || left_at().is_some_and(|at| at.elapsed() < SOON)
    }

    /// How many keys clients wait for.
    pub(in crate::server) fn keys(&self) -> usize {
        self.lock().len()
    }

    /// Whether anybody waits for this key.
    pub(in crate::server) fn is_awaited(&self, database: u8, key: &[u8]) -> bool {
        self.are_there() && self.lock().contains_key(&(database, Bytes::copy_from_slice(key)))
    }

    /// Something has happened to a key.
    pub(super) fn wake(&self, class: Classes, database: u8, key: &Bytes) {
        if self.are_there()
            && let Some(queues) = self.lock().get(&(database, key.clone()))
        {
            queues.iter().filter(|queue| queue.interest.classes().intersects(class)).for_each(Queue::call);
        }
    }

    /// Something may have happened to any key.
    pub(in crate::server) fn wake_all(&self) {
        self.lock().values().flatten().for_each(Queue::call);
    }

    /// Others who call this wait until what it returns is dropped.
    pub(super) fn hold(&self) -> impl Sized + '_ {
        self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Place, Vec<Queue>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use paxos::{ClusterId, NodeId, node::Read};
    use tokio::time::timeout;

    use super::*;
    use crate::{
        machine::NodeAddresses,
        resp::Limits,
        server::{Route, Settings, Shutdown},
    };

    fn server() -> Arc<Shared> {
        let settings = Settings {
            node: NodeId(1),
            cluster: "test".into(),
            cluster_id: ClusterId(1),
            storage: "none".into(),
            addresses: NodeAddresses::default(),
            route: Route::Forward,
            max_clients: 10,
            shutdown: Shutdown::No,
            request_timeout: Duration::from_secs(1),
            read: Read::Linearizable,
            limits: Limits::default(),
        };
        Shared::new(settings, Vec::new())
    }

    const KEY: Bytes = Bytes::from_static(b"k");

    /// Whether it has been called since this was asked last.
    async fn is_called(watch: &Watch<'_>) -> bool {
        timeout(Duration::ZERO, watch.changed()).await.is_ok()
    }

    #[tokio::test]
    async fn events_call_the_first_of_those_who_take_and_all_who_read() {
        let server = server();
        let watch = |interest| server.watch_keys(0, [&b"k"[..], b"other", b"k"], interest);
        let group = |name: &'static str| Interest::GroupEntries(name.into());
        let (first, second) = (watch(Interest::Elements), watch(Interest::Elements));
        let (member, readers) = (watch(Interest::Members), [(); 2].map(|()| watch(Interest::Entries)));
        let (one, other) = ([(); 2].map(|()| watch(group("one"))), watch(group("other")));
        server.watches.wake(Classes::LIST, 0, &KEY);
        assert!(is_called(&first).await && !is_called(&second).await && !is_called(&member).await);
        server.watches.wake(Classes::STREAM, 0, &KEY);
        assert!(is_called(&readers[0]).await && is_called(&readers[1]).await);
        assert!(is_called(&one[0]).await && !is_called(&one[1]).await && is_called(&other).await);
        server.watches.wake(Classes::LIST, 1, &KEY);
        assert!(!is_called(&first).await, "in another database");
        server.watches.wake(Classes::GENERIC, 0, &KEY);
        assert!(is_called(&first).await && is_called(&member).await, "any value may have come there");
        drop(first);
        assert!(is_called(&second).await, "the first one may have left something");
        server.watches.wake_all();
        assert!(is_called(&second).await && is_called(&readers[0]).await);
        assert_eq!(server.watches.keys(), 2);
        drop((second, member, readers, one, other));
        assert!(!server.watches.are_there() && server.watches.keys() == 0);
        assert!(server.watches.are_expected());
    }

    #[tokio::test]
    async fn as_many_take_at_once_as_there_are_elements_in_the_order_in_which_they_came() {
        let server = server();
        let watch = || server.watch_keys(0, [&b"k"[..]], Interest::Elements);
        let (first, second, third) = (watch(), watch(), watch());
        assert!(
            second.take(b"k", 2).is_none() && is_called(&first).await,
            "the first one has its turn first"
        );
        let takes = first.take(b"k", 2).unwrap();
        assert!(is_called(&second).await, "there is one more");
        let takes_too = second.take(b"k", 2).unwrap();
        assert!(!is_called(&third).await && third.take(b"k", 2).is_none());
        // It has got nothing, and has its place again.
        drop(takes);
        assert!(is_called(&first).await && !is_called(&third).await);
        assert!(third.take(b"k", 2).is_none() && first.take(b"k", 2).is_some());
        drop(takes_too);
        drop((first, second));
        assert!(is_called(&third).await && third.take(b"k", 1).is_some());
    }
}
