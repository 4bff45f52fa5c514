//! The channel from a node's state machines to its subscribers.

use std::{
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use paxos::NodeId;
use tokio::sync::Notify;

use crate::exec::{Classes, Event, EventBuffer, LookupCounters};

/// Collects the events of all groups of a node. Clones share one queue.
#[derive(Clone, Debug, Default)]
pub struct Feed(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    classes: AtomicU32,
    /// 0 for all nodes.
    publisher: AtomicU64,
    queue: Mutex<Queue>,
    filled: Notify,
    has_lost: AtomicBool,
    lookups: LookupCounters,
}

#[derive(Debug, Default)]
struct Queue {
    events: EventBuffer,
    /// [`Notification::is_new`] for each event.
    are_new: Vec<bool>,
}

/// An event, as a node receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The event.
    pub event: Event,
    /// Whether the group had [caught up](crate::Machine::mark_caught_up) before the event. If not, the event
    /// comes from replaying old log entries, and other nodes may have published it long ago.
    pub is_new: bool,
}

impl Feed {
    /// Sets the classes of keyspace events that the machines record, from their next batch on.
    pub fn subscribe(&self, classes: Classes) {
        self.0.classes.store(classes.bits(), Relaxed);
    }

    /// Records the messages of scripts only if `node` has proposed them; with `None`, all of them.
    pub fn publish_only_for(&self, node: Option<NodeId>) {
        self.0.publisher.store(node.map_or(0, |node| node.0), Relaxed);
    }

    pub(super) fn publisher(&self) -> Option<NodeId> {
        Some(self.0.publisher.load(Relaxed)).filter(|node| *node > 0).map(NodeId)
    }

    /// The keyspace hits and misses of the machines' queries.
    pub fn lookups(&self) -> &LookupCounters {
        &self.0.lookups
    }

    /// Waits for events and returns all that have occurred since the previous call.
    pub async fn next(&self) -> Vec<Notification> {
        loop {
            let notifications = self.take();
            if !notifications.is_empty() {
                return notifications;
            }
            self.0.filled.notified().await;
        }
    }

    /// Whether events have been dropped or skipped by a snapshot since the previous call. If so, an
    /// [`Event::Reset`] stands in for them.
    pub fn take_loss(&self) -> bool {
        self.0.has_lost.swap(false, Relaxed)
    }

    pub(super) fn record_loss(&self) {
        self.0.has_lost.store(true, Relaxed);
    }

    pub(crate) fn take(&self) -> Vec<Notification> {
        let Queue { mut events, are_new } = mem::take(&mut *self.lock());
        events.take().into_iter().zip(are_new).map(|(event, is_new)| Notification { event, is_new }).collect()
    }

    pub(super) fn classes(&self) -> Classes {
        Classes::from_bits(self.0.classes.load(Relaxed))
    }

    pub(super) fn send(&self, events: impl IntoIterator<Item = Event>, is_new: bool) {
        let mut queue = self.lock();
        events.into_iter().for_each(|event| queue.events.push(event));
        if queue.events.has_overflowed() {
            self.record_loss();
        }
        let len = queue.events.len();
        queue.are_new.resize(len, is_new);
        drop(queue);
        self.0.filled.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
