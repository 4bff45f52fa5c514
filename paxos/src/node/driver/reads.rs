//! Answers reads once their slot is applied. A query runs in one of three places:
//!
//! - *Parallel*: on a blocking thread, against a [`ParallelReader`](crate::ParallelReader): the machine's
//!   own, or one over a frozen copy of its state if the query is declared slow.
//! - *Serial*: on a blocking thread that has the machine to itself, if queries are
//!   [offloaded](crate::node::offload) or declared slow, or the machine is lent out. Batches of queries
//!   alternate with runs of commands, so neither starves the other.
//! - *Inline*: on the group's thread, in all other cases.
//!
//! A read stays in `Waiting` until it is answered, so it counts against the admission limits while it runs.

use std::{collections::BTreeSet, iter, mem, sync::Arc, time::Duration, vec, vec::Vec};

use bytes::Bytes;
use tokio::time::Instant;

use super::{Driver, Iteration, MAX_READ_TIME};
use crate::{
    core::{Rejection, Token},
    error::ReadError,
    node::{
        event::Event,
        machine::{FrozenReader, SharedReader},
        query::{Executed, Failure, Job},
        read_queue::{ParallelRead, ReadQueue},
        request::{Queries, Read, ReadRequest},
        waiting::Waiter,
    },
    types::{Ballot, Time},
};

/// The maximum number of reads in one serial batch.
const MAX_BATCH_READS: usize = 64;

/// The reads that run on other threads or wait for a thread.
#[derive(Default)]
pub(super) struct Reads {
    parallel: Arc<ReadQueue>,
    /// Tokens are assigned in increasing order, so this is a FIFO queue.
    serial: BTreeSet<Token>,
    /// The reads that other threads have or may take, including those in `parallel`.
    dispatched: BTreeSet<Token>,
    /// The running reads whose deadline has passed.
    overdue: BTreeSet<Token>,
    /// Whether a serial batch was the last to use the machine. If so, the machine's next queued step runs
    /// before another batch.
    pub(super) yields_to_apply: bool,
    /// An empty buffer, reused so that a single inline query allocates nothing.
    spare_answers: Vec<Bytes>,
}

/// Statistics for the read limiter on reads that were answered together. Only reads that a quorum confirmed
/// are counted.
struct Completed {
    count: usize,
    fastest: Duration,
}

impl Completed {
    const NONE: Self = Self { count: 0, fastest: Duration::MAX };
}

impl Driver {
    pub(super) fn answer_reads(&mut self, iteration: &mut Iteration) {
        if self.snapshots.restoring.is_some() {
            return;
        }
        let mut completed = Completed::NONE;
        // The state does not change during this call, so one frozen copy serves all slow reads.
        let frozen = FrozenReader::new();
        while let Some((token, request)) = self.waiting.next_read(self.machine.applied()) {
            // A query can be arbitrarily expensive, and a long iteration would delay heartbeats.
            let since = *iteration.answering_since.get_or_insert(iteration.clock_read_at);
            if iteration.clock_read_at - since > MAX_READ_TIME {
                self.is_busy = true;
                break;
            }
            let queries = &request.queries;
            let mut answers = mem::take(&mut self.reads.spare_answers);
            if matches!(queries, Queries::Barrier(_)) || queries.is_abandoned() {
                iteration.clock_read_at = self.complete_read(token, Ok(&mut answers), &mut completed);
            } else if queries.inspection().is_none()
                && let Some(reader) = self.machine.reader_for(queries.all())
            {
                self.waiting.dequeue_read(token);
                self.queue_parallel_read(token, reader);
            } else if self.machine.declares_slow_query(queries.all()) {
                match self.machine.frozen_reader_for(queries.all(), &frozen) {
                    Some(reader) => self.queue_parallel_read(token, reader),
                    None => _ = self.reads.serial.insert(token),
                }
                self.waiting.dequeue_read(token);
            } else if !self.offload_queries.is_on(iteration.clock_read_at)
                && let Some(result) = self.machine.query_inline(queries, &mut answers)
            {
                let now = self.complete_read(token, result.map(|()| &mut answers), &mut completed);
                self.offload_queries.note(now - iteration.clock_read_at, now);
                iteration.clock_read_at = now;
            } else {
                self.waiting.dequeue_read(token);
                self.reads.serial.insert(token);
            }
            answers.clear();
            self.reads.spare_answers = answers;
        }
        self.note_completed(&completed, iteration.clock_read_at);
        self.freeze_for_slow_reads(&frozen);
        self.start_parallel_reads();
        self.start_serial_reads(iteration.now);
    }

    /// Moves slow reads from the serial queue to a frozen copy of the state, if the machine can make one.
    /// These arrived while the machine was lent out, so it could not declare them slow then.
    fn freeze_for_slow_reads(&mut self, frozen: &FrozenReader) {
        if self.machine.is_lent() {
            return;
        }
        // The next serial batch can take only this many reads, so the others are examined later.
        let mut kept = 0;
        let mut moved = Vec::new();
        for &token in &self.reads.serial {
            if let Some(ReadRequest { queries, .. }) = self.waiting.read(token)
                && self.machine.declares_slow_query(queries.all())
                && let Some(reader) = self.machine.frozen_reader_for(queries.all(), frozen)
            {
                moved.push((token, reader));
            } else {
                kept += 1;
                if kept == MAX_BATCH_READS {
                    break;
                }
            }
        }
        for (token, reader) in moved {
            self.reads.serial.remove(&token);
            self.queue_parallel_read(token, reader);
        }
    }

    fn queue_parallel_read(&mut self, token: Token, reader: SharedReader) {
        if let Some(job) = self.dispatch_read(token) {
            self.reads.parallel.push(ParallelRead { job, reader });
        }
    }

    fn start_parallel_reads(&mut self) {
        while !self.reads.dispatched.is_empty()
            && !self.machine.is_restore_next()
            && let Some(read) = self.reads.parallel.take()
        {
            if self.forget_if_abandoned(read.job.token) {
                self.reads.parallel.skip();
                continue;
            }
            self.machine.retain_state();
            let (queue, shared) = (self.reads.parallel.clone(), self.shared.clone());
            self.spawn_blocking(move || {
                let finished = |executed| shared.notify(Event::ViewClosed { executed, is_last: false });
                Event::ViewClosed { executed: queue.run(read, finished), is_last: true }
            });
        }
    }

    fn start_serial_reads(&mut self, now: Time) {
        if self.reads.serial.is_empty() || (self.reads.yields_to_apply && self.machine.has_step()) {
            return;
        }
        let Some(machine) = self.machine.lend() else { return };
        self.reads.yields_to_apply = true;
        let tokens: Vec<_> = iter::from_fn(|| self.reads.serial.pop_first()).take(MAX_BATCH_READS).collect();
        let jobs: Vec<_> = tokens.into_iter().filter_map(|token| self.dispatch_read(token)).collect();
        let is_declared_slow = jobs.iter().any(|job| machine.declares_slow_query(&job.queries));
        if is_declared_slow {
            self.waiting.pause_timeouts(now);
        }
        let shared = self.shared.clone();
        self.spawn_blocking(move || {
            let began = Instant::now();
            let (mut executed, mut postponed) = (vec![], vec![]);
            for job in jobs {
                if executed.is_empty() || began.elapsed() <= MAX_READ_TIME {
                    executed.push(job.on_machine(&*machine));
                } else {
                    postponed.push(job.token);
                }
            }
            shared.notify(Event::MachineReturned(machine));
            Event::Queried { executed, postponed, took: (!is_declared_slow).then(|| began.elapsed()) }
        });
    }

    /// Forgets a read if its caller has gone, and returns whether it did.
    fn forget_if_abandoned(&mut self, token: Token) -> bool {
        let is_abandoned = self.waiting.read(token).is_none_or(|read| read.queries.is_abandoned());
        if is_abandoned {
            self.reads.dispatched.remove(&token);
            self.waiting.remove(token, &self.shared.admissions);
        }
        is_abandoned
    }

    /// Copies a read for another thread. `None` if its caller has gone.
    fn dispatch_read(&mut self, token: Token) -> Option<Job> {
        if self.forget_if_abandoned(token) {
            return None;
        }
        let queries = &self.waiting.read(token)?.queries;
        self.reads.dispatched.insert(token);
        Some(Job {
            token,
            queries: queries.all().to_vec(),
            max_answer_bytes: queries.max_answer_bytes(),
            inspection: queries.inspection().cloned(),
        })
    }

    /// A parallel read has finished, and so has its thread if `is_last`.
    pub(super) fn view_closed(&mut self, executed: Executed, is_last: bool) {
        if is_last {
            self.machine.release_state();
        }
        self.queried([executed], &[]);
    }

    /// Answers the reads that another thread has executed, and requeues those that it had no time for.
    pub(super) fn queried(&mut self, executed: impl IntoIterator<Item = Executed>, postponed: &[Token]) {
        let mut completed = Completed::NONE;
        for Executed { token, answers } in executed {
            self.reads.dispatched.remove(&token);
            self.reads.overdue.remove(&token);
            match answers {
                Ok(mut answers) => self.complete_read(token, Ok(&mut answers), &mut completed),
                Err(failure) => self.complete_read(token, Err(failure), &mut completed),
            };
        }
        self.note_completed(&completed, Instant::now());
        for &token in postponed {
            self.reads.dispatched.remove(&token);
            self.reads.serial.insert(token);
            if self.reads.overdue.remove(&token) {
                self.expire_read(token);
            }
        }
    }

    /// Dispatches the queued reads again, because a restored machine may have a different reader, or none.
    pub(super) fn requeue_reads(&mut self) {
        for token in self.reads.parallel.drain() {
            self.reads.dispatched.remove(&token);
            self.waiting.enqueue_read(token);
        }
    }

    /// Expires a read whose slot is known and whose deadline has passed. A query that has started is left to
    /// finish.
    pub(super) fn expire_read(&mut self, token: Token) {
        if self.reads.dispatched.contains(&token) && !self.reads.parallel.remove(token) {
            self.reads.overdue.insert(token);
        } else {
            self.reads.dispatched.remove(&token);
            self.reads.serial.remove(&token);
            self.reject(token, Rejection::Expired);
        }
    }

    /// Sends a read its result, unless it ran under a lease that has ended since. Returns the current time.
    fn complete_read(
        &mut self,
        token: Token,
        result: Result<&mut Vec<Bytes>, Failure>,
        completed: &mut Completed,
    ) -> Instant {
        let now = Instant::now();
        let Some(Waiter::Read { request, lease, .. }) = self.waiting.remove(token, &self.shared.admissions)
        else {
            return now;
        };
        if !request.queries.is_abandoned() && !self.lease_holds(lease, now) {
            self.read_without_lease(request);
            return now;
        }
        let ReadRequest { read, queries, since, .. } = request;
        if queries.inspection().is_none() {
            self.note_request();
        }
        let took = now.saturating_duration_since(since);
        if lease.is_none() && !matches!(read, Read::Stale { .. }) {
            completed.count += queries.all().len();
            completed.fastest = completed.fastest.min(took);
        }
        match result {
            Ok(answers) => queries.answer(answers, self.machine.applied()),
            Err(failure) => queries.refuse(self.query_failed(failure)),
        }
        let metrics = &self.shared.metrics;
        match read {
            Read::Lease if lease.is_some() => metrics.lease_reads.increment(),
            Read::Lease => metrics.lease_fallbacks.increment(),
            Read::Linearizable => {
                metrics.read_index_duration.record(took);
                if let Some(suppressed) = self.slow.reads.note(took, now) {
                    log!(warn, self, millis = took.as_millis() as u64, suppressed, "slow read");
                }
            }
            Read::Stale { .. } => {}
        }
        now
    }

    fn query_failed(&self, failure: Failure) -> ReadError {
        self.shared.metrics.rejected.failed.increment();
        match failure {
            // Clients can cause these errors at will, so they must not fill the log.
            Failure::Error(error) => {
                log!(debug, self, why = %error, "a query failed");
                ReadError::Failed(error.0)
            }
            Failure::Panic(why) => {
                log!(error, self, %why, "a query failed");
                ReadError::Failed(why)
            }
        }
    }

    fn note_completed(&mut self, completed: &Completed, now: Instant) {
        if completed.count > 0 {
            let (admission, time) = (&self.shared.admissions.reads, self.shared.clock.time_of(now));
            self.read_limiter.completed(admission, time, completed.count, completed.fastest);
        }
    }

    /// Whether the lease of this ballot, if one is needed, holds at `now`.
    fn lease_holds(&self, lease: Option<Ballot>, now: Instant) -> bool {
        lease.is_none_or(|ballot| {
            let held = self.replica.lease();
            held.is_some_and(|(held, until)| held == ballot && self.shared.clock.time_of(now) < until)
        })
    }
}
