//! How much a client listens to.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What can be listened to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Kind {
    Channel,
    /// All channels whose names match.
    Pattern,
    /// A sharded channel. Every node serves all of them.
    Shard,
}

impl Kind {
    pub(in crate::server) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    /// What precedes `subscribe`, `unsubscribe` and `message` in the words of Redis.
    pub(in crate::server) const fn prefix(self) -> &'static str {
        match self {
            Self::Channel => "",
            Self::Pattern => "p",
            Self::Shard => "s",
        }
    }
}

/// How many names of each kind a client listens to, as others see it.
#[derive(Debug, Default)]
pub(in crate::server) struct Subscriptions(pub(super) [AtomicUsize; 3]);

impl Subscriptions {
    pub(in crate::server) fn count(&self, kind: Kind) -> usize {
        self.0[kind as usize].load(Relaxed)
    }

    /// Whether the client listens to anything.
    pub(in crate::server) fn are_there(&self) -> bool {
        Kind::ALL.iter().any(|kind| self.count(*kind) > 0)
    }

    /// The number that Redis tells after a change: channels and patterns count together.
    pub(in crate::server) fn shown(&self, kind: Kind) -> usize {
        match kind {
            Kind::Shard => self.count(kind),
            _ => self.count(Kind::Channel) + self.count(Kind::Pattern),
        }
    }
}
