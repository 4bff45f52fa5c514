//! The watches that wait at one replica, by topic.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    format,
    string::String,
    sync::Mutex,
};

use tokio::sync::{Notify, watch};

use crate::{
    cause::UnavailableCause,
    service::error::Error,
    support::unwind::lock,
    typed::topics::{Changed, Topic},
};

const MAX_WATCHES: usize = 100_000;

#[derive(Default)]
pub(crate) struct Watchers {
    table: Mutex<Table>,
    /// Somebody has begun to wait for this replica.
    pub(crate) demand: Notify,
}

#[derive(Default)]
struct Table {
    /// The number of watches, and their signal. Those without a topic wake after every command.
    topics: BTreeMap<Option<Topic>, (usize, watch::Sender<()>)>,
    count: usize,
    /// Random. It names a period in which this replica's state has only advanced, and has kept up with the group.
    epoch: Option<u64>,
    runs: u64,
    closed: Option<String>,
}

impl Table {
    fn wake_all(&self) {
        self.topics.values().for_each(|(_, signal)| signal.send_replace(()));
    }
}

pub(crate) struct Subscription<'a> {
    watchers: &'a Watchers,
    topic: Option<Topic>,
    signal: watch::Receiver<()>,
}

impl Watchers {
    pub(crate) fn subscribe(&self, topic: Option<Topic>) -> Result<Subscription<'_>, Error> {
        let mut table = lock(&self.table);
        if table.count == MAX_WATCHES {
            return Err(Error::rejected(format!(
                "{MAX_WATCHES} watches and feeds already wait at this replica; share them, or shard the service"
            )));
        }
        table.count += 1;
        self.demand.notify_one();
        let (count, signal) = table.topics.entry(topic).or_default();
        *count += 1;
        Ok(Subscription { watchers: self, topic, signal: signal.subscribe() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.table).count == 0
    }

    /// Called once queries can see a run of commands.
    pub(super) fn notify(&self, changed: &Changed) {
        let mut table = lock(&self.table);
        table.runs += 1;
        let Changed::Only(topics) = changed else { return table.wake_all() };
        let topics = topics.iter().copied().map(Some).chain([None]);
        topics.filter_map(|topic| table.topics.get(&topic)).for_each(|(_, signal)| signal.send_replace(()));
    }

    /// Ends the epoch, so that each watch starts again with a linearizable read.
    pub(crate) fn reset(&self) {
        let mut table = lock(&self.table);
        table.epoch = None;
        table.wake_all();
    }

    /// Fails all current and later watches.
    pub(crate) fn close(&self, why: String) {
        lock(&self.table).closed.get_or_insert(why);
        self.reset();
    }
}

impl Subscription<'_> {
    /// The epoch, and the number of runs so far.
    pub(crate) fn progress(&self) -> Result<(u64, u64), Error> {
        let mut table = lock(&self.watchers.table);
        match &table.closed {
            Some(why) => Err(Error::unavailable(UnavailableCause::Stopped, why)),
            None => Ok((*table.epoch.get_or_insert_with(|| fastrand::u64(1..)), table.runs)),
        }
    }

    pub(crate) async fn changed(&mut self) {
        // The sender exists as long as this subscription is counted.
        let _ = self.signal.changed().await;
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut table = lock(&self.watchers.table);
        table.count -= 1;
        if let Entry::Occupied(mut entry) = table.topics.entry(self.topic) {
            entry.get_mut().0 -= 1;
            if entry.get().0 == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_wakes_its_topics_and_the_watches_without_one() {
        let watchers = Watchers::default();
        let all =
            [Some("key 1"), Some("key 2"), None].map(|name| watchers.subscribe(name.map(Topic::of)).unwrap());
        let woken = || all.each_ref().map(|it| it.signal.has_changed().unwrap());
        watchers.notify(&Changed::Only([Topic::of(format_args!("key {}", all.len() - 2))].into()));
        assert_eq!(woken(), [true, false, true]);
        watchers.notify(&Changed::All);
        assert_eq!(woken(), [true; 3]);
        drop(all);
        assert!(watchers.is_empty() && lock(&watchers.table).topics.is_empty());
    }
}
