//! The time and the seed of the command that is being applied.
//!
//! They are thread-local, because they have to reach the service through wrappers and traits that know nothing
//! about them.

use core::cell::RefCell;
use std::{
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec::Vec,
};

use crate::{poison::scope::with, types::ProposalId};

/// What a command may know of the outside world. It is the same on every replica, and after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// See [`now`].
    pub time: SystemTime,
    /// See [`seed`].
    pub seed: u64,
}

/// A [`Context`] as the log has it. Most commands never ask for theirs, so it is converted only on demand.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) time_ms: u64,
    pub(crate) seed: u64,
}

#[derive(Clone, Copy)]
enum Current {
    Logged(Stamp),
    Given(Context),
}

/// The contexts of a run's commands, in order.
struct Run {
    contexts: Vec<(ProposalId, Stamp)>,
    /// Where the next command probably is. A machine may skip duplicates, or start the run again.
    next: usize,
}

std::thread_local! {
    static RUN: RefCell<Run> = const { RefCell::new(Run { contexts: Vec::new(), next: 0 }) };
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

impl Context {
    /// A context for [`scope`](Self::scope).
    pub const fn new(time: SystemTime, seed: u64) -> Self {
        Self { time, seed }
    }

    /// The context of the command that this thread is applying, if it has one.
    pub fn current() -> Option<Self> {
        Some(match CURRENT.with_borrow(|current| *current)? {
            Current::Logged(Stamp { time_ms, seed }) => {
                Self::new(UNIX_EPOCH + Duration::from_millis(time_ms), seed)
            }
            Current::Given(context) => context,
        })
    }

    /// Runs `test` with this context, so that it can call a service's `apply` without a [`Machine`](crate::service::Machine).
    pub fn scope<T>(self, test: impl FnOnce() -> T) -> T {
        with(&CURRENT, Some(Current::Given(self)), test)
    }
}

/// The time of the command that is being applied, to the millisecond. It never decreases from one command to
/// the next.
///
/// The node that accepts a command reads its clock. If that clock is more than a second from the median of the
/// voters' clocks, the node uses the median instead.
///
/// # Panics
///
/// Outside the `apply` of a service that runs in a [`Machine`](crate::service::Machine), for example in a query, or in a
/// command of [version](crate::typed::Service::VERSION) 0 before all nodes are upgraded.
pub fn now() -> SystemTime {
    required().time
}

/// A random number that belongs to the command that is being applied. It is not suitable for secrets.
///
/// If you seed a generator with it, choose one whose output does not change between its releases.
///
/// # Panics
///
/// As [`now`].
pub fn seed() -> u64 {
    required().seed
}

fn required() -> Context {
    Context::current().expect(
        "`now` and `seed` are available only in the `apply` of a `paxos::service::Machine`; in a unit test, use \
         `Context::scope`",
    )
}

/// Runs `apply` for a run whose commands have these contexts.
pub(crate) fn with_run<T>(contexts: Vec<(ProposalId, Stamp)>, apply: impl FnOnce() -> T) -> T {
    with(&RUN, Run { contexts, next: 0 }, apply)
}

/// Runs `execute` in the context of a command of the current run, if it has one.
pub(super) fn with_command<T>(id: ProposalId, execute: impl FnOnce() -> T) -> T {
    let context = RUN.with_borrow_mut(|Run { contexts, next }| {
        let indexed = contexts.iter().enumerate();
        let mut from_next = indexed.clone().skip(*next).chain(indexed);
        let (index, (_, context)) = from_next.find(|(_, (other, _))| *other == id)?;
        *next = index + 1;
        Some(*context)
    });
    match context {
        Some(stamp) => with(&CURRENT, Some(Current::Logged(stamp)), execute),
        None => execute(),
    }
}
