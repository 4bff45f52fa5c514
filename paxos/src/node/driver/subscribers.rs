//! Answers the requests of a group's [subscriptions](crate::node::Subscription).
//!
//! Subscribers pull entries from the log, so nothing is copied or queued for them when entries are applied.

use std::{boxed::Box, collections::BTreeMap, sync::Arc, vec::Vec};

use tokio::sync::oneshot;

use crate::{
    core::{Replica, Tail},
    host::{self, Loaded},
    node::{
        environment::Environment,
        event::Event,
        load::{Load, Range},
        log_request::{Remains, SubscribeError, Wanted},
        shared::Shared,
        storage::{self, Job},
    },
    snapshot::{Origins, SnapshotHeader},
    types::{Entry, Slot},
};

/// The distance between marks. A new subscription reads at most about this many entries before its first.
const MARK_SLOTS: u64 = 1_024;
/// Small, because a read from the store delays its writes.
const MAX_READ_BYTES: usize = 1 << 20;

pub(in crate::node) struct Subscribers {
    /// The duplicate filter after some slots. The log can only be interpreted from such a mark on.
    marks: BTreeMap<Slot, Origins>,
    next_mark: Slot,
    /// Requests that wait until their slot has been applied.
    waiting: Vec<(Slot, Wanted)>,
}

impl Subscribers {
    /// For a replica that starts from `snapshot`.
    pub(in crate::node) fn new(snapshot: Option<&SnapshotHeader>) -> Self {
        let mut marks = BTreeMap::new();
        marks.insert(Slot::ZERO, Origins::default());
        marks.extend(snapshot.map(|header| (header.upto, header.origins.clone())));
        Self { marks, next_mark: Slot(MARK_SLOTS), waiting: Vec::new() }
    }

    #[cold]
    pub(super) fn mark(&mut self, header: &SnapshotHeader) {
        self.marks.insert(header.upto, header.origins.clone());
    }

    pub(super) fn add(&mut self, slot: Slot, wanted: Wanted) {
        self.waiting.retain(|(_, wanted)| !wanted.is_abandoned());
        self.waiting.push((slot, wanted));
    }

    /// Whether [`serve`](Self::serve) may have work.
    #[inline]
    pub(super) fn is_due(&self, applied: Slot) -> bool {
        applied >= self.next_mark || !self.waiting.is_empty()
    }

    pub(super) fn serve(
        &mut self,
        replica: &Replica,
        applied: Slot,
        group: &Arc<Shared>,
        store: &storage::Handle,
    ) {
        let (emitted, origins) = replica.origins();
        let trimmed = replica.trimmed();
        if emitted >= self.next_mark {
            self.marks = self.marks.split_off(&trimmed);
            self.marks.insert(emitted, origins.clone());
            self.next_mark = emitted.plus(MARK_SLOTS);
        }
        // A state machine on disk is ahead of a replica that has just started.
        let applied = applied.min(emitted);
        let marks = &self.marks;
        let truncated = || truncated(&self.marks, trimmed, emitted);
        for (slot, wanted) in self.waiting.extract_if(.., |(slot, _)| *slot <= applied) {
            match wanted {
                Wanted::Applied(reply) => _ = reply.send(Ok(applied)),
                Wanted::Mark(reply) if slot == emitted => _ = reply.send(Ok((slot, origins.clone()))),
                Wanted::Mark(reply) => _ = reply.send(mark(marks, trimmed, slot).ok_or_else(truncated)),
                Wanted::Entries(reply) if slot <= trimmed => _ = reply.send(Err(truncated())),
                Wanted::Entries(reply) => match replica.tail(slot, applied, MAX_READ_BYTES) {
                    Tail::Cached(entries) => _ = reply.send(Ok(entries)),
                    Tail::Stored(last) => store.send(Job::Load(load(group.clone(), slot, last, reply))),
                },
            }
        }
    }

    /// Keeps the slots up to `last` readable after the driver has ended.
    pub(super) fn remains(
        &self,
        replica: &Replica,
        last: Slot,
        group: &Arc<Shared>,
        node: &Arc<Environment>,
    ) -> Remains {
        let marks = self.marks.clone();
        let trimmed = replica.trimmed();
        let last = last.min(replica.origins().0);
        let snapshots = node.snapshots.as_ref().map(Arc::downgrade);
        let group = Arc::downgrade(group);
        let node = Arc::downgrade(node);
        let serve = move |slot, wanted| {
            let Some((group, node)) = group.upgrade().zip(node.upgrade()).filter(|_| slot <= last) else {
                return;
            };
            let truncated = || truncated(&marks, trimmed, last);
            match wanted {
                Wanted::Applied(reply) => _ = reply.send(Ok(last)),
                Wanted::Mark(reply) => _ = reply.send(mark(&marks, trimmed, slot).ok_or_else(truncated)),
                Wanted::Entries(reply) if slot <= trimmed => _ = reply.send(Err(truncated())),
                Wanted::Entries(reply) => node.storage.send(Job::Load(load(group, slot, last, reply))),
            }
        };
        Remains { last, trimmed, snapshots, serve: Box::new(serve) }
    }
}

/// The last mark up to `slot` from which the log is complete.
fn mark(marks: &BTreeMap<Slot, Origins>, trimmed: Slot, slot: Slot) -> Option<(Slot, Origins)> {
    let mark = marks.range(..=slot).next_back().filter(|(slot, _)| **slot >= trimmed);
    mark.map(|(slot, origins)| (*slot, origins.clone()))
}

fn truncated(marks: &BTreeMap<Slot, Origins>, trimmed: Slot, last: Slot) -> SubscribeError {
    SubscribeError::Truncated { first: marks.range(trimmed..).next().map_or(last, |(slot, _)| *slot).next() }
}

fn load(
    group: Arc<Shared>,
    first: Slot,
    last: Slot,
    reply: oneshot::Sender<Result<Vec<Entry>, SubscribeError>>,
) -> Load {
    let range = Range { group: group.id, first, last, max_bytes: MAX_READ_BYTES };
    let done = move |mut loaded: Loaded| {
        let consecutive =
            loaded.entries.drain(..).zip(first.0..).take_while(|((slot, _), next)| slot.0 == *next);
        let entries: Vec<_> = consecutive.map(|((_, accepted), _)| accepted.entry).collect();
        let _ = reply.send(if entries.is_empty() {
            Err(SubscribeError::Damaged { slot: first })
        } else {
            Ok(entries)
        });
        if !loaded.damaged.is_empty() {
            group.notify(Event::Host(host::Event::Damaged(loaded)));
        }
    };
    Load { range, done: Box::new(done) }
}
