//! What a comparison measures, and the load that it applies.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::inspection::Inspection;

/// Aging begins with this many entries of [`FILLER_BYTES`]. Small ones would take minutes to bring a store to the
/// size at which it reuses its files.
pub(crate) const FILLER_ENTRIES: u64 = 640;
pub(crate) const FILLER_BYTES: u64 = 256 << 10;

/// A store, a cluster or the disk itself, under one [`Workload`]. All methods panic on failure.
pub(crate) trait Subject {
    /// Writes and trims until the subject is in a steady state. Does nothing if it already is.
    fn age(&mut self);

    /// Applies the load, and returns the latency of each commit.
    fn commit(&mut self, until: Until) -> Vec<Duration>;

    /// Waits for deferred work that [`wait_until_idle`](super::wait_until_idle) cannot detect.
    fn flush(&mut self) {}

    /// How many times each payload is stored.
    fn copies(&self) -> u64 {
        1
    }

    /// Stops the subject and examines its files. Returns `None` if it keeps nothing on disk.
    fn finish(self: Box<Self>) -> Option<Inspection>;
}

/// A closed-loop load: each client waits for its commit before it starts the next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// The payload of one commit, in bytes.
    pub(crate) commit_bytes: u64,
    pub(crate) groups: u64,
    pub(crate) clients: u64,
}

/// When a client stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    Commits(u64),
    /// After the deadline, but not before its first commit.
    Deadline(Instant),
}

impl Until {
    pub(crate) fn is_reached(self, commits: usize) -> bool {
        match self {
            Self::Commits(limit) => commits as u64 >= limit,
            Self::Deadline(deadline) => commits > 0 && Instant::now() >= deadline,
        }
    }
}

/// The payload with the sequence number `index`. Payloads are pseudorandom and repeat only after 16 MiB, so
/// no engine benefits from compression.
pub(crate) fn payload(index: u64, bytes: u64) -> Bytes {
    const POOL_BYTES: u64 = 16 << 20;
    static POOL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut pool = vec![0; POOL_BYTES as usize];
        fastrand::Rng::with_seed(1).fill(&mut pool);
        pool.into()
    });
    let start = index % (POOL_BYTES / bytes) * bytes;
    POOL.slice(start as usize..(start + bytes) as usize)
}
