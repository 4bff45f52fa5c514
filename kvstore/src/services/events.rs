//! Selects the events that the state machines record. Recording costs time, so they record only the classes
//! that some consumer on this node needs.

use std::sync::{Mutex, OnceLock, PoisonError};

use kvstore_engine::events::{Classes, Feed};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Consumer {
    Notifications,
    Blocking,
    Tracking,
    Monitors,
}

#[derive(Debug, Default)]
pub(crate) struct EventFilter {
    feed: OnceLock<Feed>,
    /// Indexed by [`Consumer`].
    needed: Mutex<[Classes; 4]>,
}

impl EventFilter {
    /// Sets the feed that the state machines were created with. Takes effect only before any other call.
    pub(crate) fn set_feed(&self, feed: Feed) {
        let _ = self.feed.set(feed);
    }

    pub(crate) fn feed(&self) -> &Feed {
        self.feed.get_or_init(Feed::default)
    }

    /// Replaces the classes that a consumer needs.
    pub(crate) fn set(&self, consumer: Consumer, classes: Classes) {
        let mut needed = self.needed.lock().unwrap_or_else(PoisonError::into_inner);
        needed[consumer as usize] = classes;
        self.feed().subscribe(needed.iter().copied().fold(Classes::NONE, Classes::and));
    }
}
