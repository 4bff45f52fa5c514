//! Drives a group on this node: gives its replica what arrives, carries out what the replica wants, and looks after the
//! state machine and the users who wait. A [worker](super::worker) calls it, in turns.

/// Logs an event with the group and the node of a driver.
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
    outbox::Outbox,
    shared::Shared,
    slow::{SlowLog, SlowLogs},
    storage,
    waiting::Waiting,
};
use crate::{
    core::{Input, PersistId, Replica},
    types::{NodeId, Time},
};

/// For how long a turn answers reads, of all its groups, before it looks at everything else again.
const MAX_READ_TIME: Duration = Duration::from_millis(5);

/// For how long a turn applies what is chosen, before it looks at everything else again: heartbeats must not be late
/// because much was chosen at once.
const MAX_APPLY_TIME: Duration = Duration::from_millis(5);

/// How often gauges and the last known status follow the replica at the most, if nobody asks for them.
const REFRESH: Duration = Duration::from_secs(1);

/// Why a group ends.
pub(super) enum End {
    /// The node stops: nothing is wrong with the group.
    Stopped(String),
    /// The group cannot go on; its replica can still be asked what became of the open proposals.
    Halted(String),
    /// The replica itself broke an invariant; it must not be called again.
    Broken(String),
}

/// A turn is one round of work of the groups that share a worker. This is what they have in common during it.
pub(super) struct Iteration {
    /// When it began: after everything that it takes in had arrived.
    pub(super) now: Time,
    /// The last look at the clock.
    pub(super) clock_read_at: Instant,
    /// Since when chosen commands are applied in this turn, or reads answered.
    pub(super) applying_since: Option<Instant>,
    pub(super) answering_since: Option<Instant>,
    /// The senders are numbered as the busy groups.
    pub(super) outbox: Outbox<usize>,
    pub(super) writes: Vec<storage::Write>,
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
        }
    }
}

pub(super) struct Driver {
    environment: Arc<Environment>,
    shared: Arc<Shared>,
    replica: Replica,
    /// Up to which of its writes the replica knows that they are durable.
    durable: PersistId,
    machine: Machine,
    /// The replica keeps to itself what is to be applied.
    holds_apply: bool,
    waiting: Waiting,
    reads: Reads,
    audit: Audit,
    digest_computation: Option<Computation>,
    command_limiter: Limiter,
    read_limiter: Limiter,
    snapshots: SnapshotWork,
    unconfirmed: Unconfirmed,
    /// The group has a part in the present turn, or left something for the next one.
    pub(super) is_busy: bool,
    /// Peers to which the transport refused a message in the last turn.
    refused: BTreeSet<NodeId>,
    slow: SlowLogs,
    /// When gauges and status followed the replica last, and whether it rested then.
    refreshed: Option<(Time, bool)>,
    /// Dropped when everything has ended.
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

    /// When the group wants a turn whatever arrives.
    pub(super) fn due(&self) -> Option<Time> {
        let due = [self.replica.deadline(), self.waiting.next_deadline(), self.audit.deadline()];
        due.into_iter().flatten().min()
    }

    /// Carries out what follows from everything that was taken in.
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

    /// Runs a job that may block outside of the turns; the group is told the event that it returns. In tests whose clock is
    /// paused it runs as a task.
    fn spawn_blocking(&mut self, job: impl FnOnce() -> Event + Send + 'static) {
        let (shared, jobs) = (self.shared.clone(), self.snapshots.jobs());
        if self.environment.config.storage_thread {
            jobs.spawn_blocking(move || shared.notify(job()));
        } else {
            jobs.spawn(async move { shared.notify(job()) });
        }
    }

    /// Gives the replica an input, after what the store has done meanwhile.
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

    /// Does what others wait for less urgently than peers for messages.
    pub(super) fn end_iteration(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        self.is_busy = false;
        // The machine may be away for a while then.
        self.answer_reads(iteration);
        self.work(iteration)?;
        self.answer_reads(iteration);
        self.hold_apply(iteration.now);
        // Others may have to be asked in place of a peer that cannot be reached.
        self.is_busy |= !self.refused.is_empty();
        self.refresh(iteration.now);
        Ok(())
    }
}
