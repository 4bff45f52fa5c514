//! How much a command or a query may still read. The service holds what it has read in memory, and its result a second time.

use std::{
    cell::{Cell, OnceCell},
    sync::{Condvar, Mutex, PoisonError},
};

use paxos::internal::stored;

use super::{
    fault::{Fault, Kind},
    lock::lock,
};

/// Twice the largest value. Whether a command succeeds depends on these two, so they cannot change.
const MAX_READ_BYTES: usize = 128 << 20;
/// What each read counts in addition to its key and its value.
const READ_BYTES: usize = 64;
/// Only one query of the process at a time reads more than this.
const LARGE_BYTES: usize = 8 << 20;
/// What each read costs a short query, in addition to its bytes.
const ROW_COST: usize = 1 << 10;
/// A short query reads up to a thousand small rows, or a megabyte.
const SHORT_COST: usize = 1 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Reader {
    /// A timer, the library itself, or a command that was logged before its group had the limit.
    #[default]
    Unlimited,
    Command,
    Query,
}

#[derive(Default)]
pub(super) struct Allowance {
    reader: Cell<Reader>,
    bytes: Cell<usize>,
    /// What a short query may still cost.
    short_cost: Cell<Option<usize>>,
    permit: OnceCell<LargePermit>,
}

impl Allowance {
    pub(super) fn of(reader: Reader) -> Self {
        Self { reader: reader.into(), ..Self::default() }
    }

    pub(super) fn of_short_query() -> Self {
        Self { short_cost: Some(SHORT_COST).into(), ..Self::of(Reader::Query) }
    }

    /// Whether a short query has cost all that it may.
    pub(super) fn is_long(&self) -> bool {
        self.short_cost.get() == Some(0)
    }

    /// What a value counts. For a command, that must be the same on every replica, which takes a pass over it.
    pub(super) fn size(&self, cbor: &[u8]) -> usize {
        if self.reader.get() == Reader::Command { stored::size(cbor) } else { cbor.len() }
    }

    /// Counts a read for which the engine has returned `stored` bytes, and the service receives `bytes`.
    pub(super) fn charge(&self, stored: usize, bytes: usize) -> Result<(), Fault> {
        // The read that uses up the cost still succeeds.
        if self.is_long() {
            return Err(too_long());
        }
        self.short_cost.update(|left| Some(left?.saturating_sub(ROW_COST + stored)));
        let what = match self.reader.get() {
            Reader::Unlimited => return Ok(()),
            Reader::Command => "command",
            Reader::Query => "query",
        };
        self.bytes.update(|read| read + READ_BYTES + bytes);
        if self.bytes.get() > MAX_READ_BYTES {
            return Err(
                Kind::Refused.because(format!("the {what} reads more than {MAX_READ_BYTES} bytes; split it"))
            );
        }
        if self.bytes.get() > LARGE_BYTES && self.reader.get() == Reader::Query {
            // A short query never waits, because its reader is reserved.
            if self.short_cost.get().is_some() {
                self.short_cost.set(Some(0));
                return Err(too_long());
            }
            self.permit.get_or_init(LargePermit::acquire);
        }
        Ok(())
    }

    /// Runs `scan` without counting its reads, if it belongs to a query.
    pub(super) fn exempt<T>(&self, scan: impl FnOnce() -> T) -> T {
        if self.reader.get() != Reader::Query {
            return scan();
        }
        self.reader.set(Reader::Unlimited);
        let result = scan();
        self.reader.set(Reader::Query);
        result
    }
}

fn too_long() -> Fault {
    Kind::Revoked.because("the query is long, and will run again")
}

/// The right to be a large query. There is one per process, because all shards of a node share its memory.
struct LargePermit;

static IS_TAKEN: Mutex<bool> = Mutex::new(false);
static RELEASED: Condvar = Condvar::new();

impl LargePermit {
    fn acquire() -> Self {
        let free = RELEASED.wait_while(lock(&IS_TAKEN), |is_taken| *is_taken);
        *free.unwrap_or_else(PoisonError::into_inner) = true;
        Self
    }
}

impl Drop for LargePermit {
    fn drop(&mut self) {
        *lock(&IS_TAKEN) = false;
        RELEASED.notify_one();
    }
}
