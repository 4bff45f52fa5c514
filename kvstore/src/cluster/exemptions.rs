//! When the commands of a group need no timestamp, and when they may get one; see `timestamps` and `clock_offset`.

use std::sync::atomic::{AtomicBool, AtomicU64};

use paxos::Read;

/// A group's clock offset at a linearizable read, at which its log lacked no step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub(super) offset: i64,
    /// The node's [last jump](paxos::node::ClusterClock::jumped_to_ms) before that read.
    pub(super) jumped_to: u64,
}

/// Until when commands need no timestamp, by this machine's wall clock, which a suspension does not stop.
#[derive(Debug, Default)]
pub(super) struct Exemptions {
    current: AtomicU64,
    /// A stale read says nothing about the keys that the local replica lacks.
    stale: AtomicU64,
    pub(super) is_renewing: AtomicBool,
}

impl Exemptions {
    pub(super) const fn of(&self, read: Read) -> &AtomicU64 {
        if may_be_stale(read) { &self.stale } else { &self.current }
    }
}

pub(super) const fn may_be_stale(read: Read) -> bool {
    !matches!(read, Read::Linearizable | Read::Lease)
}
