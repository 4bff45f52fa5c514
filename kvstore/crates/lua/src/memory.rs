//! The live memory of a run: when to collect garbage, and when the run has exceeded its limit.
//!
//! Only a collection can measure how much data is live, so the schedule of collections decides where a run fails.
//! The schedule is therefore replicated behavior, and depends only on the bytes that the run has been charged.
//!
//! Live data is what the script can still reach, its `KEYS` and `ARGV`, and the result or reply that it is
//! building. A string counts with its length, a table as 160 bytes, a list item as 32 and any other field as 96.
//! Garbage may add a quarter to the limit, and data that was dropped since the last collection still counts while a
//! function such as `cjson.encode` builds its result. The arguments of all of a script's calls may total 2 GiB.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::fault::{Exhausted, Fault};

/// The cap on a run's memory. Strings have 32-bit offsets, so it stays well below 4 GiB to leave a margin for
/// garbage and for the few bytes that are not charged.
pub(super) const MAX_BYTES: u64 = 2 << 30;

/// A run allocates at least this much between two collections, so most runs need none.
const MIN_INTERVAL_BYTES: u64 = 1 << 20;

/// A run that uses more than this must pass its [`MemoryGate`].
const SMALL_RUN_BYTES: u64 = 2 << 20;

/// Bounds the total memory of scripts that run in parallel. Of the runs that share a gate, only one at a time
/// uses more than 2 MiB. The others block when they reach that size, in order, so their results are unaffected.
#[derive(Debug, Default)]
pub struct MemoryGate {
    tickets: Mutex<Tickets>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct Tickets {
    issued: u64,
    served: u64,
}

impl MemoryGate {
    /// Creates an open gate.
    pub const fn new() -> Self {
        Self { tickets: Mutex::new(Tickets { issued: 0, served: 0 }), released: Condvar::new() }
    }

    fn pass(&'static self) -> Permit {
        let mut tickets = self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let ticket = tickets.issued;
        tickets.issued += 1;
        drop(self.released.wait_while(tickets, |tickets| tickets.served != ticket));
        Permit(self)
    }
}

/// Keeps a gate closed until it is dropped.
#[derive(Debug)]
struct Permit(&'static MemoryGate);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.tickets.lock().unwrap_or_else(PoisonError::into_inner).served += 1;
        self.0.released.notify_all();
    }
}

/// Tracks the memory of a run.
///
/// `used` may exceed `limit` by a quarter, and a collection is scheduled at least that often. A run therefore
/// fails only if the live data at the last collection, plus what one instruction allocates, exceeds `limit`,
/// and a run close to its limit does not spend all its time collecting.
#[derive(Debug)]
pub(super) struct Meter {
    limit: u64,
    /// The live bytes at the last scheduled collection, plus all allocations since.
    used: u64,
    /// The most live bytes so far.
    peak: u64,
    /// The value of `used` above which the next collection is scheduled.
    scheduled: u64,
    /// Equal to `scheduled`, or 0 in tests that collect at every opportunity.
    due: u64,
    /// `used` may grow to this value without further checks.
    admitted: u64,
    gate: Option<&'static MemoryGate>,
    permit: Option<Permit>,
}

impl Meter {
    /// Has no limit, and never schedules a collection.
    pub(super) const IDLE: Self = Self {
        limit: u64::MAX,
        used: 0,
        peak: 0,
        scheduled: u64::MAX,
        due: u64::MAX,
        admitted: u64::MAX,
        gate: None,
        permit: None,
    };

    pub(super) fn new(limit: Option<u64>, gate: Option<&'static MemoryGate>, is_eager: bool) -> Self {
        let limit = limit.map_or(u64::MAX, |limit| limit.min(MAX_BYTES));
        let scheduled = MIN_INTERVAL_BYTES.min(limit / 4);
        let due = if is_eager { 0 } else { scheduled };
        let admitted = SMALL_RUN_BYTES.min(limit);
        Self { limit, used: 0, peak: 0, scheduled, due, admitted, gate, permit: None }
    }

    /// Counts an allocation before it is made.
    #[inline]
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Fault> {
        self.used = self.used.saturating_add(bytes as u64);
        self.check(0)
    }

    /// Fails unless there is space for `bytes`, which are either temporary or counted later.
    #[inline]
    pub(super) fn check(&mut self, bytes: usize) -> Result<(), Fault> {
        let used = self.used.saturating_add(bytes as u64);
        if used <= self.admitted || self.admit(used) {
            Ok(())
        } else {
            Err(Fault::Exhausted(Exhausted::Bytes))
        }
    }

    #[cold]
    fn admit(&mut self, used: u64) -> bool {
        let ceiling = self.limit.saturating_add(self.limit / 4);
        if used > ceiling {
            return false;
        }
        self.permit = self.gate.map(MemoryGate::pass);
        self.admitted = ceiling;
        true
    }

    /// Whether to collect garbage before allocating `upcoming` bytes.
    #[inline]
    pub(super) const fn is_due(&self, upcoming: usize) -> bool {
        self.used.saturating_add(upcoming as u64) > self.due
    }

    /// Records the result of a collection, and schedules the next one.
    pub(super) fn collected(&mut self, live: usize, upcoming: usize) -> Result<(), Fault> {
        if self.used.saturating_add(upcoming as u64) <= self.scheduled {
            return Ok(());
        }
        self.used = live as u64;
        self.peak = self.peak.max(self.used);
        let needed = self.used.saturating_add(upcoming as u64);
        if needed > self.limit {
            return Err(Fault::Exhausted(Exhausted::Bytes));
        }
        // Marking takes time in proportion to the live data, and sweeping in proportion to its peak.
        let interval = self.used.max(self.peak / 8).max(MIN_INTERVAL_BYTES).min(self.limit / 4);
        self.scheduled = needed.saturating_add(interval);
        if self.due > 0 {
            self.due = self.scheduled;
        }
        Ok(())
    }

    /// Lets the next run pass the gate.
    pub(super) fn release(&mut self) {
        self.permit = None;
    }
}
