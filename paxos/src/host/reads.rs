//! Answers reads once their slot is applied. A query runs in one of three places:
//!
//! - *Parallel*: in a job, against a [`ParallelReader`](crate::ParallelReader): the machine's own, or one
//!   over a frozen copy of its state if the query is declared slow.
//! - *Serial*: in a job that has the machine to itself, if queries are [offloaded](super::offload) or declared
//!   slow, or the machine is lent out. Batches of queries alternate with runs of commands, so neither starves
//!   the other.
//! - *Inline*: in the cycle, in all other cases.
//!
//! The linearizable reads that arrive in one cycle share a waiter and its confirmation, which begins after the
//! last of them. Those that can run inline then do so one after the other, and each of the others gets a waiter
//! of its own.
//!
//! A read stays in [`Waiting`](super::waiting::Waiting) until it is answered. The exception is a *direct* read,
//! which has nothing to wait for and runs between two cycles.

use std::{collections::BTreeSet, iter, slice, sync::Arc, vec, vec::Vec};

use bytes::Bytes;

use super::{
    condition::Need,
    context::{Base, Budget, Context, MAX_READ_TIME},
    freshness::Freshness,
    io::{Answer, Caller, Io},
    job::{Done, Job, JobKind, SerialReads},
    machine::FrozenReader,
    offload::Offload,
    query::{Dispatched, Executed, Failure, Query, Read},
    read_queue::{Attempt, ParallelRead, ReadQueue, SharedReader},
    waiting::{OpenRead, Waiter},
};
use crate::{
    cause::UnavailableCause,
    core::{Input, Rejection, Token},
    state_machine::{FaultKind, QueryError},
    support::unwind::caught,
    types::{Ballot, Slot, Time},
};

/// The maximum number of reads in one serial batch.
const MAX_BATCH_READS: usize = 64;

/// The reads that run in jobs or wait for one.
pub(super) struct Reads {
    pub(super) freshness: Freshness,
    offload: Offload,
    parallel: Arc<ReadQueue>,
    /// The number of unfinished jobs that take reads from `parallel`.
    parallel_jobs: usize,
    /// Tokens are assigned in increasing order, so this is a FIFO queue.
    serial: BTreeSet<Token>,
    /// The reads that jobs have or may take, including those in `parallel`.
    dispatched: BTreeSet<Token>,
    /// The running reads whose deadline has passed.
    overdue: BTreeSet<Token>,
    /// Direct reads may start until this time, which each inline read renews. They therefore cannot postpone the
    /// next cycle for long, and the replica does not quiesce while they continue.
    direct_until: Time,
    /// An empty buffer, reused so that a single inline query allocates nothing.
    spare_answers: Vec<Bytes>,
}

impl Reads {
    pub(super) fn new(offload: Offload) -> Self {
        Self {
            freshness: Freshness::default(),
            offload,
            parallel: Arc::default(),
            parallel_jobs: 0,
            serial: BTreeSet::new(),
            dispatched: BTreeSet::new(),
            overdue: BTreeSet::new(),
            direct_until: Time::default(),
            spare_answers: Vec::new(),
        }
    }

    /// Whether a job may be reading the machine's state without holding the machine.
    pub(super) const fn uses_state(&self) -> bool {
        self.parallel_jobs > 0
    }

    /// Opens a read, and asks the replica for the slot that must be applied first.
    pub(super) fn open<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        caller: I::Caller,
        read: Read,
        query: Query,
        deadline: Time,
    ) {
        let open = OpenRead { query, deadline: cx.waiting.deadline(deadline), slot: None, lease: None };
        let slot = match read {
            Read::Linearizable => return cx.waiting.gather(caller, open),
            Read::Lease => {
                let token = cx.waiting.add(Waiter::reading(caller, open), None);
                return cx.step(Input::ReadByLease { token });
            }
            // `cx.now` may be long before the read began, if the thread was paused.
            Read::Bounded { max_staleness } if self.freshness.admits(cx.io.clock(), max_staleness) => {
                cx.group.metrics.bounded_reads.increment();
                cx.machine.applied()
            }
            Read::Bounded { .. } => {
                cx.group.metrics.bounded_fallbacks.increment();
                return cx.waiting.gather(caller, open);
            }
            Read::Stale { at_least } => at_least,
        };
        let token = cx.waiting.add(Waiter::reading(caller, open), None);
        cx.waiting.note_read_slot(token, slot, None);
    }

    /// Begins to confirm the linearizable reads that have been opened since the last call.
    pub(super) fn confirm_gathered<I: Io>(cx: &mut Context<'_, I>) {
        while let Some(token) = cx.waiting.add_gathered() {
            cx.step(Input::Read { token });
        }
    }

    /// Runs a direct read. `None` if the read must be [opened](Self::open) instead, which also reports errors.
    pub(super) fn answer_directly<C>(
        &mut self,
        base: &Base<C>,
        read: Read,
        query: &Bytes,
        clock: impl Fn() -> Time,
    ) -> Option<Bytes> {
        let began = clock();
        let queries = slice::from_ref(query);
        let (slot, lease_ends) = match read {
            Read::Bounded { max_staleness } if self.freshness.admits(began, max_staleness) => {
                (Slot::ZERO, None)
            }
            Read::Linearizable | Read::Bounded { .. } => return None,
            Read::Lease => (base.replica.commit_index(), Some(base.replica.lease()?.1)),
            Read::Stale { at_least } => (at_least, None),
        };
        let is_inline = began < self.direct_until
            && slot <= base.machine.applied()
            && !base.machine.steps.is_paused
            && base.group.is_visible()
            && !self.offload.is_on(began);
        let machine = is_inline.then(|| base.machine.for_short(queries))??;
        let answer = caught("query panicked", || machine.try_query(query.clone()));
        let now = clock();
        self.offload.note(now.since(began), now);
        let answer = answer.ok()?.ok().filter(|_| lease_ends.is_none_or(|end| now < end))?;
        match read {
            Read::Lease => base.group.metrics.lease_reads.increment(),
            Read::Bounded { .. } => base.group.metrics.bounded_reads.increment(),
            Read::Linearizable | Read::Stale { .. } => {}
        }
        Some(answer)
    }

    /// Answers or dispatches the reads whose slot is applied.
    pub(super) fn answer<I: Io>(&mut self, cx: &mut Context<'_, I>, budget: &mut Budget) {
        if cx.machine.restoring().is_some() {
            return;
        }
        self.freshness.on_applied(cx.machine.applied());
        // The state does not change during this call, so one frozen copy serves all slow reads.
        let frozen = FrozenReader::new();
        while let Some(token) = cx.waiting.next_read(cx.machine.applied()) {
            // A query can be arbitrarily expensive, and a long cycle would delay heartbeats.
            if !budget.may_read() {
                cx.is_busy = true;
                break;
            }
            let companions = cx.waiting.take_companions(token);
            self.start(cx, budget, token, &frozen);
            for (caller, read) in companions {
                if budget.may_read()
                    && !self.offload.is_on(budget.clock)
                    && !matches!(read.query, Query::Barrier)
                    && !caller.is_abandoned()
                    && let Some(machine) = cx.machine.for_short(read.query.all())
                {
                    let result = read.query.run(machine, &mut self.spare_answers);
                    self.end_inline(cx, budget, (caller, read), result);
                } else {
                    let token = cx.waiting.add(Waiter::reading(caller, read), None);
                    cx.waiting.enqueue_read(token);
                }
            }
        }
        if !self.serial.is_empty() {
            self.freeze_for_slow_reads(cx, &frozen);
        }
        self.start_parallel(cx);
        self.start_serial(cx);
    }

    /// Answers a read whose slot is applied, or queues it for a job.
    fn start<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        budget: &mut Budget,
        token: Token,
        frozen: &FrozenReader,
    ) {
        cx.waiting.dequeue_read(token);
        let Some((caller, query)) = cx.waiting.caller(token).zip(cx.waiting.query(token)) else { return };
        if matches!(query, Query::Barrier) || caller.is_abandoned() {
            budget.clock = complete(cx, token, Ok(&mut Vec::new()));
        } else if let Err(failure) = cx.machine.check_trusted() {
            budget.clock = complete(cx, token, Err(failure));
        } else if !query.is_inspection()
            && let Some(reader) = cx.machine.reader_for(query.all())
        {
            self.queue_parallel(cx, token, reader);
        } else if cx.machine.declares_slow_query(query.all()) {
            match cx.machine.frozen_reader_for(query.all(), frozen) {
                Some(reader) => self.queue_parallel(cx, token, reader),
                None => _ = self.serial.insert(token),
            }
        } else if !self.offload.is_on(budget.clock)
            && let Some(machine) = cx.machine.get()
        {
            let result = query.run(machine, &mut self.spare_answers);
            if let Some(Waiter { caller, read: Some(read), .. }) = cx.waiting.remove(token) {
                self.end_inline(cx, budget, (caller, read), result);
            }
        } else {
            self.serial.insert(token);
        }
    }

    /// Answers a read that has just run in the cycle, from `spare_answers`.
    #[inline]
    fn end_inline<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        budget: &mut Budget,
        (caller, read): (I::Caller, OpenRead),
        result: Result<(), Failure>,
    ) {
        let now = deliver(cx, caller, read, result.map(|()| &mut self.spare_answers));
        self.spare_answers.clear();
        self.offload.note(now.since(budget.clock), now);
        budget.clock = now;
        self.direct_until = now.plus(MAX_READ_TIME);
    }

    /// Moves slow reads from the serial queue to a frozen copy of the state, if the machine can make one.
    /// These arrived while the machine was lent out, so it could not declare them slow then.
    fn freeze_for_slow_reads<I: Io>(&mut self, cx: &mut Context<'_, I>, frozen: &FrozenReader) {
        if cx.machine.get().is_none() {
            return;
        }
        // The next serial batch can take only this many reads, so the others are examined later.
        let mut kept = 0;
        let mut moved = Vec::new();
        for &token in &self.serial {
            if let Some(query) = cx.waiting.query(token)
                && cx.machine.declares_slow_query(query.all())
                && let Some(reader) = cx.machine.frozen_reader_for(query.all(), frozen)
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
            self.serial.remove(&token);
            self.queue_parallel(cx, token, reader);
        }
    }

    fn queue_parallel<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token, reader: SharedReader) {
        if let Some(read) = self.dispatch(cx, token) {
            self.parallel.push(ParallelRead { read, reader });
        }
    }

    fn start_parallel<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        while !self.dispatched.is_empty()
            && !cx.machine.steps.is_restore_next()
            && let Some(first) = self.parallel.take()
        {
            if self.forget_if_abandoned(cx, first.inner.read.token) {
                self.parallel.skip(first);
                continue;
            }
            self.parallel_jobs += 1;
            let queue = self.parallel.clone();
            cx.io.spawn(Job::new(JobKind::ParallelReads, move |runner| {
                let clock = runner.clock;
                let finished = |attempt| runner.report(Done::ParallelRead { attempt, is_last: false });
                let attempt = queue.run(first, clock, finished);
                runner.report(Done::ParallelRead { attempt, is_last: true });
            }));
        }
    }

    fn start_serial<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if self.serial.is_empty() {
            return;
        }
        let Some(machine) = cx.machine.lend_for_reads() else { return };
        let tokens: Vec<_> = iter::from_fn(|| self.serial.pop_first()).take(MAX_BATCH_READS).collect();
        let reads: Vec<_> = tokens.into_iter().filter_map(|token| self.dispatch(cx, token)).collect();
        let is_declared_slow = reads.iter().any(|read| machine.declares_slow_query(read.query.all()));
        if is_declared_slow {
            cx.waiting.pause_timeouts(cx.now);
        }
        cx.io.spawn(Job::new(JobKind::SerialReads, move |runner| {
            let began = runner.now();
            let mut executed = vec![];
            let mut postponed = vec![];
            for read in reads {
                if executed.is_empty() || runner.now().since(began) <= MAX_READ_TIME {
                    executed.push(read.on_machine(&*machine));
                } else {
                    postponed.push(read.token);
                }
            }
            let took = (!is_declared_slow).then(|| runner.now().since(began));
            runner.report(Done::SerialReads(SerialReads { machine, executed, postponed, took }));
        }));
    }

    /// Ends a read if its caller has gone, and returns whether it did.
    fn forget_if_abandoned<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token) -> bool {
        let is_abandoned = cx.waiting.caller(token).is_none_or(Caller::is_abandoned);
        if is_abandoned {
            self.dispatched.remove(&token);
            cx.answer(token, Answer::Abandoned);
        }
        is_abandoned
    }

    /// Copies a read for a job. `None` if its caller has gone.
    fn dispatch<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token) -> Option<Dispatched> {
        if self.forget_if_abandoned(cx, token) {
            return None;
        }
        let query = cx.waiting.query(token)?;
        self.dispatched.insert(token);
        Some(Dispatched { token, query: query.clone() })
    }

    /// Answers a parallel read, or lets it wait for an unreserved view. Its job has ended too if `is_last`.
    pub(super) fn parallel_done<I: Io>(&mut self, cx: &mut Context<'_, I>, attempt: Attempt, is_last: bool) {
        self.parallel_jobs -= usize::from(is_last);
        match attempt {
            Attempt::Executed(executed) => self.executed(cx, executed),
            Attempt::TooLong(read) => {
                let token = read.read.token;
                self.parallel.push_long(read);
                if self.overdue.remove(&token) {
                    self.expire(cx, token);
                }
            }
        }
    }

    /// Reclaims the machine from a serial batch, answers its reads, and requeues those that it had no time
    /// for.
    pub(super) fn serial_done<I: Io>(&mut self, cx: &mut Context<'_, I>, batch: SerialReads) {
        cx.waiting.resume_timeouts(cx.now);
        cx.machine.reclaim_from_reads(batch.machine);
        if let Some(took) = batch.took {
            self.offload.note(took, cx.now);
        }
        for executed in batch.executed {
            self.executed(cx, executed);
        }
        for token in batch.postponed {
            self.dispatched.remove(&token);
            self.serial.insert(token);
            if self.overdue.remove(&token) {
                self.expire(cx, token);
            }
        }
    }

    fn executed<I: Io>(&mut self, cx: &mut Context<'_, I>, Executed { token, answers }: Executed) {
        self.dispatched.remove(&token);
        self.overdue.remove(&token);
        match answers {
            Ok(mut answers) => complete(cx, token, Ok(&mut answers)),
            Err(failure) => complete(cx, token, Err(failure)),
        };
    }

    /// Dispatches the queued reads again, because a restored machine may have a different reader, or none.
    pub(super) fn requeue<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        for token in self.parallel.drain() {
            self.dispatched.remove(&token);
            cx.waiting.enqueue_read(token);
        }
    }

    /// Expires a read whose slot is known and whose deadline has passed. A query that has started is left to
    /// finish.
    pub(super) fn expire<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token) {
        if self.dispatched.contains(&token) && !self.parallel.remove(token) {
            self.overdue.insert(token);
            return;
        }
        self.dispatched.remove(&token);
        self.serial.remove(&token);
        let is_applied = cx.waiting.read_slot(token).is_some_and(|slot| slot <= cx.machine.applied());
        if is_applied && cx.machine.restoring().is_none() && !cx.group.has_left() {
            cx.answer(token, Answer::ReadersBusy);
        } else {
            cx.reject(token, Rejection::Expired);
        }
    }
}

/// Another node may have led between the leases of two ballots.
fn is_still_held(lease: Option<(Ballot, Time)>, ballot: Ballot, now: Time) -> bool {
    lease.is_some_and(|(held, until)| held == ballot && now < until)
}

/// [Delivers](deliver) the result of a read that has no companions, unless it has ended.
fn complete<I: Io>(cx: &mut Context<'_, I>, token: Token, result: Result<&mut Vec<Bytes>, Failure>) -> Time {
    match cx.waiting.remove(token) {
        Some(Waiter { caller, read: Some(read), .. }) => deliver(cx, caller, read, result),
        _ => cx.io.clock(),
    }
}

/// Sends a read its result, and returns the current time. If the read relied on a lease that has ended since,
/// it is repeated through a quorum instead.
#[inline]
fn deliver<I: Io>(
    cx: &mut Context<'_, I>,
    caller: I::Caller,
    OpenRead { query, deadline, lease, .. }: OpenRead,
    result: Result<&mut Vec<Bytes>, Failure>,
) -> Time {
    let now = cx.io.clock();
    let holds = |ballot| is_still_held(cx.replica.lease(), ballot, now);
    let refusal = match &result {
        Err(Failure::Error(QueryError { kind: FaultKind::Damaged, why })) => {
            Some((UnavailableCause::Withheld, why.clone()))
        }
        Err(Failure::Error(QueryError { kind: FaultKind::Unavailable, why })) => {
            Some((UnavailableCause::Waiting, why.clone()))
        }
        _ => cx.group.refusal(Need::Any).filter(|_| !query.is_inspection()),
    };
    if let Some((cause, why)) = refusal {
        cx.io.answer(caller, Answer::Refused(cause, why));
    } else if lease.is_none_or(holds) || caller.is_abandoned() {
        let applied = cx.machine.applied();
        let by_lease = lease.is_some();
        cx.io.answer(caller, Answer::Read { query, result, applied, by_lease, now });
    } else {
        let open = OpenRead { query, deadline, slot: None, lease: None };
        let token = cx.waiting.add(Waiter::reading(caller, open), None);
        cx.step(Input::Read { token });
    }
    now
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_at_its_time_and_with_its_ballot() {
        let end = Time::default().plus(MAX_READ_TIME);
        let holds =
            |round, now| is_still_held(Some((Ballot { round, ..Ballot::ZERO }, end)), Ballot::ZERO, now);
        assert_eq!(
            [holds(0, Time::default()), holds(0, end), holds(1, Time::default())],
            [true, false, false]
        );
    }
}
