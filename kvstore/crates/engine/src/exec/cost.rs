//! The cost table and the meter.
//!
//! A cost unit is roughly 30 ns of work, or 8 bytes of memory. Every replica, and every restart, repeats the
//! work of a command, so each command has a [budget](crate::spec::Limits), which a script or transaction
//! shares with the commands in it. Costs decide which commands fail, so they are replicated behavior: a price
//! may only change with a new cluster version.
//!
//! A price follows the measured time of a release build. It should not exceed one unit for every 4 ns that
//! Redis takes for the same work, so that the budget covers a second of Redis' time.

use std::cell::Cell;

use crate::spec::{Behavior, ClusterVersion, Overrun};

const V3: ClusterVersion = ClusterVersion::V3;
const V4: ClusterVersion = ClusterVersion::V4;

/// A command of the log or of a transaction.
pub(crate) const COMMAND: Price = each(5);
/// Data that a script or transaction adds, and large allocations that a short command can cause.
pub(crate) const ALLOCATED_BYTES: Price = one_per(8).since(V4).reports(Overrun::Bytes);
/// Measuring a reply that turns out to be too large, which a script could otherwise repeat for free.
pub(crate) const REJECTED_REPLY: Price = each(16_000_000).since(V4);
/// Iterating over all hash slots, even if they are empty.
pub(crate) const SLOT_SWEEP: Price = each(4_000);
/// Finding the position at which `SCAN` or `RANDOMKEY` starts.
pub(crate) const KEY_SEEK: Price = each(40).before(V4, SLOT_SWEEP);
/// Advancing a scan to the next hash slot.
pub(crate) const SLOT_VISITS: Price = one_per(4).since(V4);
pub(crate) const KEY_VISIT: Price = each(4);
pub(crate) const RANDOM_KEY_CANDIDATE: Price = each(2).since(V4);
pub(crate) const GLOB_STEPS: Price = one_per(16);

/// Creating or serializing a string that is much longer than the command.
pub(crate) const STRING_BYTES: Price = one_per(64);
/// Padding, scanning or rewriting a stored string.
pub(crate) const STRING_PASS: Price = one_per(256).since(V4).reports(Overrun::Bytes);
pub(crate) const BITOP_BYTES: Price = one_per(32).before(V4, one_per(256));
pub(crate) const BITFIELD_OPERATION: Price = each(2);
pub(crate) const LCS_COMPARISONS: Price = one_per(10);
pub(crate) const HYPERLOGLOG_KEY: Price = each(400).reports(Overrun::Entries);
/// Decoding a HyperLogLog in order to change it.
pub(crate) const HYPERLOGLOG_WRITE: Price = each(200).since(V4);

/// Copying a packed collection in order to change it.
pub(crate) const PACKED_BYTES: Price = one_per(256);
/// Copying or hashing members.
pub(crate) const MEMBER_BYTES: Price = one_per(64).since(V3).reports(Overrun::Bytes);
/// Hashing or comparing the members of sets, and the weights of `SORT`.
pub(crate) const COMPARED_BYTES: Price = one_per(32);
pub(crate) const MEMBER_VISIT: Price = each(2);
pub(crate) const MEMBER_LOOKUP: Price = each(10);
/// Adding, changing or removing a set member or hash field.
pub(crate) const MEMBER_WRITE: Price = each(40);
/// Checking a hash field for expiry while sampling.
pub(crate) const HASH_FIELD_SKIP: Price = each(1);
pub(crate) const SORT_ELEMENT: Price = each(10);

pub(crate) const LIST_VISITS: Price = one_per(4);
pub(crate) const LIST_COMPARED_BYTES: Price = one_per(256);
pub(crate) const LIST_WRITE: Price = each(8).before(V4, each(40));
pub(crate) const LIST_BUILD_ELEMENT: Price = each(2);

pub(crate) const SET_ADD: Price = each(16).since(V4);
pub(crate) const SET_UNION_MEMBER: Price = each(4);
pub(crate) const SET_BUILD_MEMBER: Price = each(8);

pub(crate) const ZSET_WRITE: Price = each(50).before(V4, each(100));
pub(crate) const ZSET_UNION_MEMBER: Price = each(10);
pub(crate) const ZSET_BUILD_MEMBER: Price = each(20);
/// Computing the distance of a member from the center of a search.
pub(crate) const GEO_CANDIDATE: Price = each(8);

pub(crate) const STREAM_READ: Price = each(16).before(V4, each(4)).reports(Overrun::Entries);
pub(crate) const STREAM_PENDING_READ: Price = each(8).reports(Overrun::Entries);
/// Describing a group, a consumer or a pending entry.
pub(crate) const STREAM_INFO_ITEM: Price = each(16).reports(Overrun::Entries);
pub(crate) const STREAM_WRITE: Price = each(30).before(V4, each(80)).reports(Overrun::Entries);
/// Delivering or acknowledging an entry, which changes the lists of both the group and the consumer.
pub(crate) const STREAM_PENDING_WRITE: Price = each(40).before(V4, each(160)).reports(Overrun::Entries);
pub(crate) const STREAM_CLAIM: Price = each(60).before(V4, each(240)).reports(Overrun::Entries);

pub(crate) const SCRIPT_COMPILATION: Price = each(1_000).reports(Overrun::Script);
pub(crate) const SCRIPT_SOURCE_BYTE: Price = each(1).reports(Overrun::Script);
/// Indexing a function, which every change to the libraries repeats for all of them.
pub(crate) const FUNCTION_INDEXING: Price = each(10).reports(Overrun::Script);
/// Steps of the Lua interpreter.
pub(crate) const SCRIPT_STEPS: Price = one_per(4).before(V4, each(1));
/// Calling a function of Lua's library, in addition to the steps that it counts.
pub(crate) const SCRIPT_LIBRARY_CALL: Price = each(2).since(V4);
/// A `redis.call`, in addition to what the command itself is charged.
pub(crate) const SCRIPT_CALL: Price = each(16).before(V4, each(4));
/// An argument of a `redis.call`. This covers the key lookups, which commands do not pay for themselves.
pub(crate) const SCRIPT_CALL_ARGUMENT: Price = each(8).since(V4);
/// The arguments, stored strings and reply of a `redis.call`.
pub(crate) const SCRIPT_CALL_BYTES: Price = one_per(128).before(V4, one_per(32));
/// The arguments, stored strings and reply of a command in a transaction.
pub(crate) const TRANSACTION_BYTES: Price = one_per(128).since(V4);

/// `units` for every `per` items, rounded down.
#[derive(Clone, Copy, Debug)]
struct Rate {
    units: u64,
    per: usize,
}

impl Rate {
    #[inline]
    const fn total(self, items: usize) -> u64 {
        self.units.saturating_mul((items / self.per) as u64)
    }

    const fn times(self, passes: usize) -> Self {
        Self { units: self.units.saturating_mul(passes as u64), ..self }
    }
}

/// An entry of the cost table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Price {
    rate: Rate,
    /// The first cluster version with `rate`.
    since: ClusterVersion,
    /// The rate at earlier versions; `None` if the work is free.
    earlier: Option<Rate>,
    overrun: Overrun,
}

const fn each(units: u64) -> Price {
    Price::new(Rate { units, per: 1 })
}

const fn one_per(items: usize) -> Price {
    Price::new(Rate { units: 1, per: items })
}

impl Price {
    const fn new(rate: Rate) -> Self {
        Self { rate, since: ClusterVersion::FIRST, earlier: None, overrun: Overrun::Members }
    }

    const fn since(self, since: ClusterVersion) -> Self {
        Self { since, ..self }
    }

    const fn before(self, since: ClusterVersion, earlier: Self) -> Self {
        Self { since, earlier: Some(earlier.rate), ..self }
    }

    const fn reports(self, overrun: Overrun) -> Self {
        Self { overrun, ..self }
    }

    /// The price of doing the same work `passes` times.
    pub(crate) const fn times(self, passes: usize) -> Self {
        let earlier = match self.earlier {
            Some(rate) => Some(rate.times(passes)),
            None => None,
        };
        Self { rate: self.rate.times(passes), earlier, ..self }
    }

    #[inline]
    fn rate_at(self, version: ClusterVersion) -> Option<Rate> {
        if version < self.since { self.earlier } else { Some(self.rate) }
    }

    /// The number of items that one unit pays for, given a price of the form `one_per(items)`.
    pub(crate) fn items_per_unit(self, version: ClusterVersion) -> u64 {
        self.rate_at(version).unwrap_or(self.rate).per as u64
    }

    /// The cost of `items` at a cluster version.
    #[inline]
    pub(crate) fn total(self, items: usize, version: ClusterVersion) -> u64 {
        // Each branch divides by a constant, which is faster than selecting the divisor first.
        if version < self.since {
            self.earlier.map_or(0, |rate| rate.total(items))
        } else {
            self.rate.total(items)
        }
    }
}

/// The remaining budget of a command.
#[derive(Clone, Debug)]
pub(crate) struct Meter(Cell<u64>);

impl Meter {
    pub(crate) const fn new(budget: u64) -> Self {
        Self(Cell::new(budget))
    }

    pub(crate) fn remaining(&self) -> u64 {
        self.0.get()
    }

    pub(crate) fn set_remaining(&self, units: u64) {
        self.0.set(units);
    }

    /// Deducts the cost of `items`, down to zero. Fails if the budget did not cover it.
    #[inline]
    pub(crate) fn charge(&self, price: Price, items: usize, version: ClusterVersion) -> Result<(), Overrun> {
        let cost = price.total(items, version);
        let before = self.remaining();
        self.set_remaining(before.saturating_sub(cost));
        // The kinds of overrun differ for no good reason, but the differences are replicated behavior.
        let is_covered = match price.overrun {
            Overrun::Bytes => cost < before || price.rate_at(version).is_none(),
            _ => cost <= before,
        };
        if !is_covered && price.overrun == Overrun::Entries && Behavior::at(version).refunds_entry_overruns {
            self.set_remaining(before);
        }
        if is_covered { Ok(()) } else { Err(price.overrun) }
    }
}
