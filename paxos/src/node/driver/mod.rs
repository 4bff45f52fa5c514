//! Drives one group on this node: feeds inputs to the replica, executes its outputs, and manages the state
//! machine and waiting callers. A [worker](super::worker) calls it from its event loop.

/// Logs an event with the driver's group and node.
macro_rules! log {
    ($level:ident, $driver:expr, $($event:tt)*) => {
        tracing::$level!(group = %$driver.shared.id, node = %$driver.shared.node, $($event)*)
    };
}

mod answers;
mod applying;
mod audit;
mod foreign;
mod intake;
mod outputs;
mod poison;
mod reads;
mod snapshots;
mod status;

use std::{collections::BTreeSet, convert::Infallible, string::String, sync::Arc, time::Duration, vec::Vec};

use tokio::{sync::oneshot, time::Instant};

pub(super) use self::foreign::{Placeholder, UNAVAILABLE, Unconfirmed};
use self::{audit::Computation, reads::Reads, snapshots::SnapshotWork};
use super::{
    Environment,
    admission::Limiter,
    audit::Audit,
    event::Event,
    machine::Machine,
    offload::Offload,
    outbox::Outbox,
    shared::Shared,
    slow::{SlowLog, SlowLogs},
    storage,
    waiting::Waiting,
    watchdog::Activity,
};
use crate::{
    core::{Input, PersistId, Replica},
    types::{NodeId, Time},
};

/// The time budget of one iteration for answering reads, across all its groups.
const MAX_READ_TIME: Duration = Duration::from_millis(5);

/// The time budget of one iteration for applying commands, so that a large backlog does not delay heartbeats.
const MAX_APPLY_TIME: Duration = Duration::from_millis(5);

/// The minimum interval between unrequested updates of the gauges and the cached status.
const REFRESH: Duration = Duration::from_secs(1);

/// Why a group ends.
pub(super) enum End {
    /// The group was stopped on request.
    Stopped(String),
    /// The group cannot continue, but its replica can still report the outcome of open proposals.
    Halted(String),
    /// The replica violated an invariant and must not be called again.
    Broken(String),
}

/// The state that a worker's groups share during one event-loop iteration.
pub(super) struct Iteration {
    /// The start of the iteration, read after all its events had arrived.
    pub(super) now: Time,
    /// The most recent clock reading.
    pub(super) clock_read_at: Instant,
    /// When this iteration started applying commands. `answering_since` is the same for reads.
    pub(super) applying_since: Option<Instant>,
    pub(super) answering_since: Option<Instant>,
    /// Senders are indexes into the worker's list of busy groups.
    pub(super) outbox: Outbox<usize>,
    pub(super) writes: Vec<storage::Write>,
    pub(super) activity: Arc<Activity>,
}

impl Iteration {
    pub(super) fn new(now: Time) -> Self {
        Self {
            now,
            clock_read_at: Instant::now(),
            applying_since: None,
            answering_since: None,
            outbox: Outbox::default(),
            writes: Vec::new(),
            activity: Arc::default(),
        }
    }
}

pub(super) struct Driver {
    environment: Arc<Environment>,
    shared: Arc<Shared>,
    replica: Replica,
    /// The last write that the replica knows to be durable.
    durable: PersistId,
    machine: Machine,
    offload_applies: Offload,
    offload_queries: Offload,
    /// Whether the replica has been asked to hold back chosen entries.
    holds_apply: bool,
    waiting: Waiting,
    reads: Reads,
    audit: Audit,
    digest_computation: Option<Computation>,
    command_limiter: Limiter,
    read_limiter: Limiter,
    snapshots: SnapshotWork,
    unconfirmed: Unconfirmed,
    /// Whether the group is in the current iteration or has work left for the next one.
    pub(super) is_busy: bool,
    /// Peers to which the transport refused a message in the last iteration.
    refused: BTreeSet<NodeId>,
    slow: SlowLogs,
    /// When the gauges and status were last updated, and whether the replica was quiesced then.
    refreshed: Option<(Time, bool)>,
    /// Dropped once the group and its background jobs have ended.
    ended: oneshot::Sender<Infallible>,
}

impl Driver {
    pub(super) fn new(
        environment: Arc<Environment>,
        shared: Arc<Shared>,
        replica: Replica,
        machine: Machine,
        unconfirmed: Unconfirmed,
        ended: oneshot::Sender<Infallible>,
    ) -> Self {
        let config = &environment.config;
        let now = shared.clock.now();
        let limiter = |max| Limiter::new(config.target_delay, max, now);
        let offload = Offload::new(machine.may_block(), config);
        let status = replica.status(now);
        let uses_checkpoints = replica.wants_checkpoint();
        if status.damaged > 0 {
            shared.metrics.damaged_reads.increment();
        }
        Self {
            command_limiter: limiter(config.replica.max_pending_commands),
            read_limiter: limiter(config.replica.max_pending_reads),
            slow: SlowLogs {
                proposals: SlowLog::new(config.slow_proposal),
                applies: SlowLog::new(config.slow_apply),
                reads: SlowLog::new(config.slow_read),
            },
            audit: Audit::new(shared.node, now),
            digest_computation: None,
            environment,
            shared,
            replica,
            durable: PersistId(0),
            machine,
            offload_applies: offload,
            offload_queries: offload,
            holds_apply: false,
            waiting: Waiting::default(),
            reads: Reads::default(),
            snapshots: SnapshotWork::new(status.snapshot, uses_checkpoints),
            unconfirmed,
            is_busy: false,
            refused: BTreeSet::new(),
            refreshed: None,
            ended,
        }
    }

    /// The group's next timer deadline.
    pub(super) fn due(&self) -> Option<Time> {
        let due = [self.replica.deadline(), self.waiting.next_deadline(), self.audit.deadline()];
        due.into_iter().flatten().min()
    }

    /// Executes the outputs that result from this iteration's inputs.
    pub(super) fn act(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        let now = iteration.now;
        while let Some(peer) = self.refused.pop_first() {
            self.step(now, Input::SendRefused(peer));
        }
        while let Some(token) = self.waiting.pop_expired(now) {
            self.expire(now, token);
        }
        self.poll_audit(now);
        loop {
            while let Some(output) = self.replica.poll() {
                self.check_history(&output)?;
                self.execute(iteration, output)?;
            }
            if self.replica.is_state_foreign() {
                return Err(self.reject_state());
            }
            self.remove_obsolete_snapshots();
            if !self.shared.durable.wake_for(self.replica.awaits()) {
                return Ok(());
            }
            self.note_durable(now);
        }
    }

    /// Runs a blocking job outside the event loop and sends the group the resulting event. Without
    /// `storage_thread`, the job runs as a task.
    fn spawn_blocking(&mut self, job: impl FnOnce() -> Event + Send + 'static) {
        let (shared, jobs) = (self.shared.clone(), self.snapshots.jobs());
        if self.environment.config.storage_thread {
            jobs.spawn_blocking(move || shared.notify(job()));
        } else {
            jobs.spawn(async move { shared.notify(job()) });
        }
    }

    /// Steps the replica with `input`, after reporting any writes that have become durable.
    pub(super) fn step(&mut self, now: Time, input: Input) {
        self.note_durable(now);
        self.replica.step(now, input);
    }

    fn note_durable(&mut self, now: Time) {
        let durable = self.shared.durable.upto();
        if durable > self.durable {
            self.durable = durable;
            self.replica.step(now, Input::Persisted(durable));
        }
    }

    /// Answers reads and applies commands. This comes last because peer messages are more urgent.
    pub(super) fn end_iteration(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        self.is_busy = false;
        // Answer reads first, since `work` may lend the machine out.
        self.answer_reads(iteration);
        self.work(iteration)?;
        self.answer_reads(iteration);
        self.check_health()?;
        self.hold_apply(iteration.now);
        // The replica may have to send to other peers in place of an unreachable one.
        self.is_busy |= !self.refused.is_empty();
        self.refresh(iteration.now);
        Ok(())
    }
}
