//! What a command or a query knows besides the state, such as the time, and what a command says that it has changed.
//!
//! It is thread-local, because it has to reach the service through wrappers and traits that know nothing about it.

use core::{
    cell::{Cell, RefCell},
    fmt::Display,
    mem,
};
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec::Vec,
};

use super::topics::{Changed, Topic};
use crate::types::ProposalId;

/// Keeps fencing tokens exact in JSON until the year 2109.
pub(crate) const TOKENS_PER_MILLISECOND: u64 = 1 << 11;

/// What a command may know of the outside world. It is the same on every replica, and after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// See [`now`].
    pub time: SystemTime,
    /// See [`seed`].
    pub seed: u64,
    /// See [`fencing_token`].
    pub fencing_token: u64,
    /// See [`available_since`].
    pub available_since: SystemTime,
    /// See [`downtime`].
    pub downtime: Duration,
    /// See [`version`].
    pub version: u32,
}

/// A [`Context`] as the log has it. Most commands never ask for theirs, so it is converted only on demand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) time_ms: u64,
    pub(crate) seed: u64,
    pub(crate) token: u64,
    pub(crate) since_ms: u64,
    pub(crate) downtime_ms: u64,
    pub(crate) version: u32,
    pub(crate) limits_reads: bool,
}

impl Stamp {
    fn context(self) -> Context {
        let time = |millis| UNIX_EPOCH + Duration::from_millis(millis);
        Context {
            time: time(self.time_ms),
            seed: self.seed,
            fencing_token: self.token,
            available_since: time(self.since_ms),
            downtime: Duration::from_millis(self.downtime_ms),
            version: self.version,
        }
    }
}

/// Supplies the context of a query, if that asks for it.
pub(crate) trait QueryClock: Send + Sync {
    fn read(&self) -> Stamp;
}

struct Scope {
    /// The contexts of a run's commands, in order, for a machine that does not get them with the commands.
    run: Vec<(ProposalId, Stamp)>,
    /// Where the next command probably is. A machine may skip duplicates, or start the run again.
    next: usize,
    /// That of [`Context::scope`]. The stamp of a command within it takes precedence.
    given: Option<Context>,
    query: Option<Arc<dyn QueryClock>>,
    changed: Changed,
}

std::thread_local! {
    static SCOPE: RefCell<Scope> =
        const { RefCell::new(Scope { run: Vec::new(), next: 0, given: None, query: None, changed: Changed::All }) };
    /// That of the command that is being applied. It is apart from the scope, because it is set so often.
    static STAMP: Cell<Option<Stamp>> = const { Cell::new(None) };
}

/// Runs `call` with `value` in a field of the scope, and restores the field even after a panic.
#[inline]
fn with<V, T>(field: impl Fn(&mut Scope) -> &mut V, value: V, call: impl FnOnce() -> T) -> T {
    struct Restore<V, F: Fn(&mut Scope) -> &mut V>(V, F);

    impl<V, F: Fn(&mut Scope) -> &mut V> Drop for Restore<V, F> {
        fn drop(&mut self) {
            SCOPE.with_borrow_mut(|scope| mem::swap(self.1(scope), &mut self.0));
        }
    }

    let _restore = Restore(SCOPE.with_borrow_mut(|scope| mem::replace(field(scope), value)), field);
    call()
}

/// Likewise for the stamp.
#[inline]
fn replacing_stamp<T>(stamp: Option<Stamp>, call: impl FnOnce() -> T) -> T {
    struct Restore(Option<Stamp>);

    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            STAMP.set(self.0);
        }
    }

    let _restore = Restore(STAMP.replace(stamp));
    call()
}

impl Context {
    /// A context for [`scope`](Self::scope), with the fencing token 1, no outage and every version active.
    pub const fn new(time: SystemTime, seed: u64) -> Self {
        Self {
            time,
            seed,
            fencing_token: 1,
            available_since: UNIX_EPOCH,
            downtime: Duration::ZERO,
            version: u32::MAX,
        }
    }

    /// The context of the command that this thread is applying, if it has one.
    pub fn current() -> Option<Self> {
        STAMP.get().map(Stamp::context).or_else(|| SCOPE.with_borrow(|scope| scope.given))
    }

    /// Runs `test` with this context, so that it can call a service's `apply` without a [`Machine`](crate::service::Machine).
    pub fn scope<T>(self, test: impl FnOnce() -> T) -> T {
        with(|scope| &mut scope.given, Some(self), || replacing_stamp(None, test))
    }
}

/// The time of the command that is being applied, to the millisecond. It never decreases from one command to
/// the next.
///
/// It is the [cluster time](crate::node::ClusterClock) at which a node has accepted the command or answers the query. A node
/// that does not know cluster time gives a stale query the last time that it knew, and repeats any other query later.
///
/// When most clocks jump forward, it follows before the next command. A time that is stored as `now() + duration` after such
/// a correction is therefore not reached early.
///
/// # Panics
///
/// Outside the `apply`, the `query` and the `timer` of a service that runs in a [`Machine`](crate::service::Machine), or in a
/// command of [version](crate::typed::Service::VERSION) 0 before all nodes are upgraded.
pub fn now() -> SystemTime {
    of_command_or_query().time
}

/// The time since which the group has been available without interruption. Nobody may have been able to renew a lease
/// before it, so count a lease from this time if it is later than the last renewal.
///
/// Every change of the leader counts as an interruption, as do an upgrade, a restore, a pause of most nodes and a step of cluster time. So does a
/// stall of the leader for two seconds while the service has a [timer](crate::typed::TypedStateMachine::timer).
///
/// # Panics
///
/// As [`now`].
pub fn available_since() -> SystemTime {
    of_command_or_query().available_since
}

/// The total length of the group's [interruptions](available_since). Store a lease as `now() - downtime() + TTL`, and let it
/// end at that time plus `downtime()`: each outage then extends it by only its own length.
///
/// If no running node knows when an outage began, it counts from the last command before it.
/// A service that has run on release 0.2.4 or earlier must raise its `VERSION` to use this, and may call it only once that
/// [`version`] is active.
///
/// # Panics
///
/// As [`now`].
pub fn downtime() -> Duration {
    of_command_or_query().downtime
}

/// The active [version](crate::typed::Service::VERSION) of the service. All replicas see it rise at the same command, so
/// `apply` can switch to a new behavior with it.
///
/// # Panics
///
/// As [`now`].
pub fn version() -> u32 {
    of_command_or_query().version
}

/// A number that is greater for every later command of the group, and small enough for SQL and JSON.
///
/// It is derived from the time. After a restore it therefore exceeds the tokens that the backup lacks, if the
/// clocks are past the last cluster time of the old cluster.
///
/// # Panics
///
/// As [`now`], and in a query.
pub fn fencing_token() -> u64 {
    required().fencing_token
}

/// A random number that belongs to the command that is being applied. It is not suitable for secrets.
///
/// If you seed a generator with it, choose one whose output does not change between its releases.
///
/// # Panics
///
/// As [`now`], and in a query.
pub fn seed() -> u64 {
    required().seed
}

/// Called by `apply`: says that the answers to the queries with this [topic](crate::typed::Service::topic) may have
/// changed. Their [watches](crate::service::Watch) then run them again. Anywhere else it does nothing.
pub fn changed(topic: impl Display) {
    let topic = Topic::of(topic);
    SCOPE.with_borrow_mut(|scope| scope.changed.add(topic));
}

/// Like [`changed`], for every topic.
pub fn changed_all() {
    SCOPE.with_borrow_mut(|scope| scope.changed = Changed::All);
}

pub(crate) fn collect_changes<T>(apply: impl FnOnce() -> T) -> (T, Changed) {
    let collect = || (apply(), SCOPE.with_borrow_mut(|scope| mem::take(&mut scope.changed)));
    with(|scope| &mut scope.changed, Changed::Only(Vec::new()), collect)
}

fn required() -> Context {
    Context::current().expect(
        "this is available only in the `apply` of a `paxos::service::Machine`; in a unit test, use \
         `Context::scope`",
    )
}

fn of_command_or_query() -> Context {
    let of_query = || SCOPE.with_borrow(|scope| Some(scope.query.as_ref()?.read().context()));
    Context::current().or_else(of_query).unwrap_or_else(required)
}

pub(crate) fn with_query<T>(clock: Arc<dyn QueryClock>, answer: impl FnOnce() -> T) -> T {
    with(|scope| &mut scope.query, Some(clock), answer)
}

/// Runs `apply` for a run whose commands have these contexts.
pub(crate) fn with_run<T>(contexts: Vec<(ProposalId, Stamp)>, apply: impl FnOnce() -> T) -> T {
    SCOPE.with_borrow_mut(|scope| scope.next = 0);
    with(|scope| &mut scope.run, contexts, apply)
}

/// The context of a command of the current run, if it has one.
pub(crate) fn find(id: ProposalId) -> Option<Stamp> {
    SCOPE.with_borrow_mut(|Scope { run, next, .. }| {
        let indexed = run.iter().enumerate();
        let mut from_next = indexed.clone().skip(*next).chain(indexed);
        let (index, (_, stamp)) = from_next.find(|(_, (other, _))| *other == id)?;
        *next = index + 1;
        Some(*stamp)
    })
}

/// Runs `execute` in the context of a command, if that has one.
#[inline]
pub(crate) fn with_stamp<T>(stamp: Option<Stamp>, execute: impl FnOnce() -> T) -> T {
    replacing_stamp(stamp.or_else(|| STAMP.get()), execute)
}
