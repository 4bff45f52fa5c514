//! `ACL LOG`: the commands and logins that this node has denied.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use tokio::time::Instant;

use crate::{resp::excerpt, settings::Tuned};

/// A denial that repeats within this time is counted in the existing entry.
const GROUPING_WINDOW: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct Log {
    entries: Mutex<Entries>,
    max_entries: Tuned,
}

#[derive(Debug, Default)]
struct Entries {
    newest_first: VecDeque<Entry>,
    next_id: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    pub(crate) count: u64,
    /// `auth`, `command`, `key` or `channel`.
    pub(crate) reason: &'static str,
    pub(crate) object: String,
    pub(crate) username: String,
    pub(crate) client: String,
    pub(crate) created: SystemTime,
    pub(crate) updated: SystemTime,
    /// `updated` on the monotonic clock.
    pub(crate) last_seen: Instant,
}

impl Log {
    pub(super) fn new(max_entries: Tuned) -> Self {
        Self { entries: Mutex::default(), max_entries }
    }

    /// `client` is the connection's line in `CLIENT LIST`.
    pub(crate) fn record(&self, client: &str, reason: &'static str, object: &[u8], username: &str) {
        let client = client.trim_end().to_owned();
        let object = excerpt(object);
        let username = excerpt(username.as_bytes());
        let last_seen = Instant::now();
        let updated = SystemTime::now();
        let mut entries = self.lock();
        let is_repeat = |entry: &&mut Entry| {
            (entry.reason, &entry.object, &entry.username) == (reason, &object, &username)
                && entry.last_seen.elapsed() < GROUPING_WINDOW
        };
        if let Some(entry) = entries.newest_first.iter_mut().find(is_repeat) {
            entry.count += 1;
            entry.last_seen = last_seen;
            entry.updated = updated;
            entry.client = client;
            return;
        }
        let id = entries.next_id;
        entries.next_id += 1;
        let entry =
            Entry { id, count: 1, reason, object, username, client, created: updated, updated, last_seen };
        entries.newest_first.push_front(entry);
        entries.newest_first.truncate(usize::try_from(self.max_entries.get()).unwrap_or(usize::MAX));
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.lock().newest_first.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.lock().newest_first.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
