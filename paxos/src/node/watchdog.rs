//! Keeps a node's heartbeats flowing while a worker is stalled in a state machine call.
//!
//! A machine's first slow call cannot be moved to another thread, and may block the whole runtime. An
//! election would not help, since the next leader has to apply the same command. The watchdog thread
//! therefore sends the node's beats, and repeats the last heartbeat or heartbeat reply that each group sent
//! to each peer. Followers then do not time out, and a leader does not step down while its followers are
//! stalled in turn.
//!
//! The watchdog never touches a replica. To a peer the repeats are duplicates from the network, which the
//! protocol tolerates: they carry an old round, so they confirm no later read and extend no leader's lease.

use std::{
    any::Any,
    boxed::Box,
    convert::Infallible,
    io, mem,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::Duration,
    vec::Vec,
};

use tokio::runtime;

use super::{environment::Environment, outbox::Outbox};
use crate::{
    support::{SmallMap, tasks::spawn_thread, unwind::lock},
    types::{GroupId, NodeId},
    wire::Outgoing,
};

/// A stall is detected within two checks. The last heartbeat was sent at most half an election timeout before
/// the stall began, so the first repeat is sent before any peer times out.
const CHECKS_PER_ELECTION_TIMEOUT: u32 = 5;

/// A worker that is stalled for longer is presumed hung, and its groups are left to elect other leaders.
const MAX_STALLED_CHECKS: u32 = 10 * CHECKS_PER_ELECTION_TIMEOUT;

/// How often the groups are checked for an `apply` that does not return.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A worker whose task is in a call that may not return soon.
pub(super) trait Parked: Any + Send {
    /// Continues the worker in a new task, without the group that has `stalled` the old one. Returns the activity of
    /// the new task.
    fn resume(self: Box<Self>, stalled: &Activity) -> Arc<Activity>;
}

/// The state that a worker shares with the watchdog.
#[derive(Default)]
pub(super) struct Activity {
    /// Incremented at the start and at the end of each iteration, so it is odd during one.
    edges: AtomicU64,
    /// Set by the watchdog when it finds the worker stalled.
    was_stalled: AtomicBool,
    /// The last heartbeat or heartbeat reply to each peer, under the group's current leader.
    heartbeats: Mutex<SmallMap<GroupId, SmallMap<NodeId, Outgoing>>>,
    /// The worker, while its task calls a state machine on a runtime with other threads.
    pub(super) parked: Mutex<Option<Box<dyn Parked>>>,
}

impl Activity {
    /// Marks the start or the end of an iteration.
    pub(super) fn toggle(&self) {
        // Only the worker writes, so this needs no atomic increment.
        self.edges.store(self.edges.load(Relaxed).wrapping_add(1), Relaxed);
    }

    /// Whether the worker has been stalled since the last call.
    pub(super) fn take_stall(&self) -> bool {
        self.was_stalled.load(Relaxed) && self.was_stalled.swap(false, Relaxed)
    }

    pub(super) fn record_heartbeat(&self, group: GroupId, to: &[NodeId], frame: &Outgoing) {
        lock(&self.heartbeats).entry(group).or_default().extend(to.iter().map(|peer| (*peer, frame.clone())));
    }

    pub(super) fn forget_heartbeats(&self, group: GroupId) {
        lock(&self.heartbeats).remove(&group);
    }

    /// Moves the heartbeats of all groups but `kept`.
    pub(super) fn move_heartbeats(&self, to: &Self, kept: GroupId) {
        let moved: SmallMap<_, _> = lock(&self.heartbeats).extract_if(|group, _| *group != kept).collect();
        *lock(&to.heartbeats) = moved;
    }

    fn copy_heartbeats(&self, to: &mut Vec<(NodeId, Outgoing)>) {
        to.extend(lock(&self.heartbeats).values().flatten().map(|(peer, frame)| (*peer, frame.clone())));
    }
}

/// The watchdog's view of one worker.
struct Watched {
    activity: Weak<Activity>,
    /// `Activity::edges` at the last check.
    edges: u64,
    /// The number of consecutive checks that found the worker still in the same iteration.
    stalled_checks: u32,
}

impl Watched {
    fn new(activity: &Arc<Activity>) -> Self {
        Self { activity: Arc::downgrade(activity), edges: 0, stalled_checks: 0 }
    }

    /// If a state machine has stalled the worker, continues its other groups in a new task, and returns that.
    fn relieve(&self) -> Option<Self> {
        let activity = self.activity.upgrade().filter(|_| self.stalled_checks > 0)?;
        let parked = lock(&activity.parked).take()?;
        Some(Self::new(&parked.resume(&activity)))
    }

    /// Returns false once the worker has exited.
    fn check(&mut self) -> bool {
        let Some(activity) = self.activity.upgrade() else { return false };
        let edges = activity.edges.load(Relaxed);
        if edges % 2 == 1 && edges == self.edges {
            self.stalled_checks = self.stalled_checks.saturating_add(1);
            activity.was_stalled.store(true, Relaxed);
        } else {
            self.stalled_checks = 0;
        }
        self.edges = edges;
        true
    }

    const fn is_hung(&self) -> bool {
        self.stalled_checks > MAX_STALLED_CHECKS
    }
}

/// The watchdog thread. Dropping this stops it.
pub(super) struct Watchdog {
    workers: Arc<Mutex<Vec<Watched>>>,
    /// The thread exits when the sender is dropped.
    thread: Option<(mpsc::Sender<Infallible>, JoinHandle<()>)>,
}

impl Watchdog {
    pub(super) fn start(environment: Arc<Environment>) -> io::Result<Self> {
        let workers = Arc::new(Mutex::new(Vec::new()));
        let watched = workers.clone();
        let runtime = runtime::Handle::current();
        let (running, stopped) = mpsc::channel();
        let period = environment.config.replica.election_timeout / CHECKS_PER_ELECTION_TIMEOUT;
        let thread = spawn_thread("paxos-watchdog", move || {
            // A transport may rely on being called inside a runtime.
            let _entered = runtime.enter();
            let mut unchecked = Duration::ZERO;
            while stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                check(&environment, &watched);
                unchecked += period;
                if unchecked >= STALL_CHECK_INTERVAL {
                    check_machines(&environment, mem::take(&mut unchecked));
                }
            }
        })?;
        Ok(Self { workers, thread: Some((running, thread)) })
    }

    pub(super) fn watch(&self, activity: &Arc<Activity>) {
        lock(&self.workers).push(Watched::new(activity));
    }
}

impl Drop for Watchdog {
    /// Waits for the thread, which wakes immediately, so that it never sends on a closed transport.
    fn drop(&mut self) {
        if let Some((running, thread)) = self.thread.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

/// Raises the alarm for machines that have been applying one run for too long, on any thread.
fn check_machines(environment: &Environment, interval: Duration) {
    for group in environment.routes.all() {
        if group.guard.check_stall(interval) {
            group.notify(super::event::Event::Host(crate::host::Event::MachineWaits));
        }
    }
}

/// Sends heartbeats if a worker is stalled. The heartbeats cover the other workers' groups too, because a
/// blocked thread of a multi-thread runtime can hold up the runtime's timers and IO.
fn check(environment: &Environment, workers: &Mutex<Vec<Watched>>) {
    let mut workers = lock(workers);
    workers.retain_mut(Watched::check);
    let successors: Vec<_> = workers.iter().filter_map(Watched::relieve).collect();
    workers.extend(successors);
    if workers.iter().any(|worker| worker.stalled_checks == MAX_STALLED_CHECKS + 1) {
        tracing::warn!(
            node = %environment.identity.node,
            "the event loop has been blocked for ten election timeouts, probably by a state machine; its \
             groups may now elect other leaders"
        );
    }
    let covered = workers.iter().filter(|worker| !worker.is_hung());
    if covered.clone().all(|worker| worker.stalled_checks == 0) || environment.halt.reason().is_some() {
        return;
    }
    let mut outbox = Outbox::<()>::default();
    outbox.frames = environment.liveness.extra_beats(environment.identity);
    for activity in covered.filter_map(|worker| worker.activity.upgrade()) {
        activity.copy_heartbeats(&mut outbox.frames);
    }
    drop(workers);
    // A refused frame is repeated at the next check.
    outbox.flush(&*environment.transport, &environment.halt);
}
