//! The session of this process in one group: opening it, numbering commands, and retrying them.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::select;
use paxos::{
    ProposeError,
    node::Group,
    sessions::{Answer, Call, Command, Proposer, SessionId},
};
use tokio::time::Instant;

use super::{
    outcome::{Attempt, INITIAL_BACKOFF, WriteError, WriteResult, reopen_timed_out, retries},
    proposal::Proposal,
};

/// The session expires after this long without a write, as measured by other nodes' clocks.
const SESSION_TTL: Duration = Duration::from_hours(1);
/// While the group makes progress, a write waits this many further timeouts for an outcome that is unknown.
const OVERTIME: u32 = 15;
/// With more batches in flight, a pause or an election is more likely due to the load than to a lost majority.
const BUSY_BATCHES: usize = 128;
const MAX_BACKOFF: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Writer<P = Group> {
    group: P,
    state: Mutex<State>,
    opening: tokio::sync::Mutex<()>,
    /// An instant and its Unix time. The wall clock is read only once, because sessions depend on elapsed time
    /// alone.
    origin: (Instant, Duration),
}

/// The session, and the batches in flight.
#[derive(Debug, Default)]
struct State {
    session: Option<SessionId>,
    /// The next sequence number.
    next: u64,
    /// Each batch's first sequence number and whether it is finished, starting at the oldest in flight.
    batches: VecDeque<(u64, bool)>,
    /// The number of batches that have been removed from the front of `batches`.
    removed: u64,
}

impl State {
    fn open(session: SessionId) -> Self {
        Self { session: Some(session), next: 1, ..Self::default() }
    }

    /// All commands with a lower sequence number are finished.
    fn acked(&self) -> u64 {
        self.batches.front().map_or(self.next, |(first, _)| *first)
    }

    fn end(&mut self, batch: u64) {
        let index = batch.checked_sub(self.removed).and_then(|at| usize::try_from(at).ok());
        if let Some((_, is_finished)) = index.and_then(|at| self.batches.get_mut(at)) {
            *is_finished = true;
        }
        while let Some((_, true)) = self.batches.front() {
            self.batches.pop_front();
            self.removed += 1;
        }
    }
}

/// The sequence numbers of a batch. Dropping them finishes the batch, whatever its outcome.
#[derive(Debug)]
struct Sequences<'a, P: Progress> {
    writer: &'a Writer<P>,
    session: SessionId,
    batch: u64,
    first: u64,
    acked: u64,
}

impl<P: Progress> Sequences<'_, P> {
    fn call(&self, index: usize, stamp_ms: u64) -> Call {
        Call { session: self.session, sequence: self.first + index as u64, acked: self.acked, stamp_ms }
    }
}

impl<P: Progress> Drop for Sequences<'_, P> {
    fn drop(&mut self) {
        let mut state = self.writer.state();
        if state.session == Some(self.session) {
            state.end(self.batch);
        }
    }
}

/// Tells a group that is slow from one that has stopped.
pub(crate) trait Progress: Proposer {
    /// Returns once the group has had no leader for `election`, or has applied nothing for `progress`.
    fn stalled(&self, election: Duration, progress: Duration) -> impl Future<Output = ()> + Send;
}

impl Progress for Group {
    async fn stalled(&self, election: Duration, progress: Duration) {
        let leader = self.leader();
        let applied = &self.metrics().applied_index;
        let mut led_at = Instant::now();
        let mut applied_at = Instant::now();
        let mut slot = applied.get();
        while led_at.elapsed() < election && applied_at.elapsed() < progress {
            tokio::time::sleep(MAX_BACKOFF).await;
            if leader.borrow().is_some() {
                led_at = Instant::now();
            }
            if std::mem::replace(&mut slot, applied.get()) < slot {
                applied_at = Instant::now();
            }
        }
    }
}

impl<P: Progress> Writer<P> {
    pub(crate) fn new(group: P, unix_time: Duration) -> Self {
        let origin = (Instant::now(), unix_time);
        Self { group, state: Mutex::default(), opening: tokio::sync::Mutex::default(), origin }
    }

    /// The Unix time of `at`, in milliseconds.
    fn stamp_ms(&self, at: Instant) -> u64 {
        let (origin, unix_time) = self.origin;
        (unix_time + at.saturating_duration_since(origin)).as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic cannot leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Executes one client's commands in order. They are proposed at the call, unless no session is open yet.
    pub(crate) fn write(
        &self,
        proposals: Vec<Proposal>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<WriteResult>> {
        let deadline = Instant::now() + timeout;
        let numbered = match self.reserve(proposals.len()) {
            Some(sequences) => {
                let commands = numbered(proposals, &sequences);
                let outcomes = self.group.propose_all(commands.clone(), timeout);
                Ok((sequences, commands, outcomes))
            }
            None => Err(proposals),
        };
        async move {
            match numbered {
                Ok((sequences, commands, outcomes)) => {
                    let attempts: Vec<Attempt> = outcomes.await.into_iter().map(Attempt::of).collect();
                    self.retry(sequences, commands, attempts, deadline, timeout).await
                }
                Err(proposals) => self.write_first(proposals, deadline, timeout).await,
            }
        }
    }

    /// Like [`write`](Self::write), but for a single command, which is proposed when the future is first
    /// polled.
    pub(crate) async fn write_one(&self, proposal: Proposal, timeout: Duration) -> WriteResult {
        let now = Instant::now();
        let deadline = now + timeout;
        // The slow paths are boxed to keep this future small.
        let mut results = if let Some(sequences) = self.reserve(1) {
            let command = proposal.with_call(&sequences.call(0, self.stamp_ms(now)));
            match Attempt::of(self.group.propose(command.clone(), timeout).await) {
                Attempt::Final(result) => return result,
                open => Box::pin(self.retry(sequences, vec![command], vec![open], deadline, timeout)).await,
            }
        } else {
            Box::pin(self.write_first(vec![proposal], deadline, timeout)).await
        };
        let unknown = || Err(WriteError::Proposal(ProposeError::Unknown));
        results.pop().unwrap_or_else(unknown)
    }

    fn propose(
        &self,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Vec<Result<Bytes, ProposeError>>> + Send {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.group.propose_all(commands, timeout)
    }

    fn reserve(&self, count: usize) -> Option<Sequences<'_, P>> {
        let mut state = self.state();
        let session = state.session?;
        let first = state.next;
        state.next += count as u64;
        state.batches.push_back((first, false));
        Some(Sequences {
            writer: self,
            session,
            batch: state.removed + state.batches.len() as u64 - 1,
            first,
            acked: state.acked(),
        })
    }

    /// Opens a session and then proposes the batch.
    async fn write_first(
        &self,
        proposals: Vec<Proposal>,
        deadline: Instant,
        timeout: Duration,
    ) -> Vec<WriteResult> {
        if let Err(error) = self.open(None, deadline).await {
            return vec![Err(WriteError::Proposal(error)); proposals.len()];
        }
        // An open session is only ever replaced, never removed.
        let Some(sequences) = self.reserve(proposals.len()) else {
            return vec![Err(WriteError::Incompatible); proposals.len()];
        };
        let commands = numbered(proposals, &sequences);
        let outcomes = self.propose(commands.clone(), deadline).await;
        let attempts = outcomes.into_iter().map(Attempt::of).collect();
        self.retry(sequences, commands, attempts, deadline, timeout).await
    }

    /// Opens a session, unless one other than `expired` is already open. An error means nothing was executed.
    async fn open(&self, expired: Option<SessionId>, deadline: Instant) -> Result<(), ProposeError> {
        let lock = tokio::time::timeout_at(deadline, self.opening.lock()).await;
        let _one_at_a_time = lock.map_err(|_| ProposeError::Expired)?;
        if self.state().session.is_some_and(|session| Some(session) != expired) {
            return Ok(());
        }
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let open = Command::Open {
                ttl_ms: SESSION_TTL.as_millis() as u64,
                stamp_ms: self.stamp_ms(Instant::now()),
            };
            let outcome = self.propose(vec![open.encode()], deadline).await.pop();
            let error = match outcome.unwrap_or(Err(ProposeError::Unknown)) {
                Ok(answer) => {
                    if let Some(Answer::Opened(session)) = Answer::decode(&answer) {
                        *self.state() = State::open(session);
                        return Ok(());
                    }
                    return Err(ProposeError::Stopped("the group's state machine has no sessions".into()));
                }
                Err(ProposeError::Unknown) => ProposeError::Expired,
                Err(error @ ProposeError::Overloaded { .. }) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() + backoff >= deadline {
                return Err(error);
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Finds the results of commands after their first attempts.
    async fn retry<'a>(
        &'a self,
        mut sequences: Sequences<'a, P>,
        mut commands: Vec<Bytes>,
        mut attempts: Vec<Attempt>,
        deadline: Instant,
        timeout: Duration,
    ) -> Vec<WriteResult> {
        let mut maybe_executed = vec![false; attempts.len()];
        self.retry_until(deadline, &mut sequences, &mut commands, &mut attempts, &mut maybe_executed).await;
        if reopen_timed_out(&mut attempts, &maybe_executed) {
            let deadline = deadline + timeout * OVERTIME;
            let retried =
                self.retry_until(deadline, &mut sequences, &mut commands, &mut attempts, &mut maybe_executed);
            let stalled = if self.state().batches.len() > BUSY_BATCHES {
                self.group.stalled(timeout * 5, timeout * 5)
            } else {
                self.group.stalled(timeout / 4, timeout * 2)
            };
            select(Box::pin(stalled), Box::pin(retried)).await;
        }
        let attempts = attempts.into_iter().zip(maybe_executed);
        attempts.map(|(attempt, maybe_executed)| attempt.into_result(maybe_executed)).collect()
    }

    /// Retries commands until all have a final result or the deadline is near. It is cancel safe.
    async fn retry_until<'a>(
        &'a self,
        deadline: Instant,
        sequences: &mut Sequences<'a, P>,
        commands: &mut [Bytes],
        attempts: &mut [Attempt],
        maybe_executed: &mut [bool],
    ) {
        let mut backoff = INITIAL_BACKOFF;
        let started = Instant::now();
        let timeout = deadline.saturating_duration_since(started);
        while let Some((positions, delay)) = retries(attempts, maybe_executed) {
            // Under overload, keep retrying to slow the client down, but fail after half of the timeout.
            let is_rejected = delay.is_some() && !positions.iter().any(|at| maybe_executed[*at]);
            let timeout = if is_rejected { timeout / 2 } else { timeout };
            // Jitter spreads the retries of clients that were rejected together.
            let delay = delay.map_or(backoff, |delay| delay.min(MAX_BACKOFF).mul_f64(0.5 + fastrand::f64()));
            if started.elapsed() + delay >= timeout {
                break;
            }
            if positions.iter().any(|at| attempts[*at] == Attempt::SessionExpired) {
                let opened = self.open(Some(sequences.session), deadline).await;
                let Some(new) = opened.ok().and_then(|()| self.reserve(commands.len())) else {
                    break;
                };
                *sequences = new;
                // A command that may have been executed in the expired session must keep its number.
                renumber(commands, positions.iter().filter(|at| !maybe_executed[**at]), sequences);
            } else {
                tokio::time::sleep(delay).await;
                backoff = (backoff * 2).min(MAX_BACKOFF);
            }
            let repeated = positions.iter().map(|at| commands[*at].clone()).collect();
            positions.iter().for_each(|at| attempts[*at] = Attempt::Unknown);
            let outcomes = self.propose(repeated, deadline).await;
            for (at, outcome) in positions.into_iter().zip(outcomes) {
                attempts[at] = Attempt::of(outcome);
            }
        }
    }
}

fn numbered<P: Progress>(proposals: Vec<Proposal>, sequences: &Sequences<'_, P>) -> Vec<Bytes> {
    let stamp_ms = sequences.writer.stamp_ms(Instant::now());
    let numbered =
        |(index, proposal): (usize, Proposal)| proposal.with_call(&sequences.call(index, stamp_ms));
    proposals.into_iter().enumerate().map(numbered).collect()
}

/// Moves commands that were not executed to another session.
fn renumber<'a, P: Progress>(
    commands: &mut [Bytes],
    which: impl Iterator<Item = &'a usize>,
    sequences: &Sequences<'_, P>,
) {
    let stamp_ms = sequences.writer.stamp_ms(Instant::now());
    for at in which {
        if let Some(Command::Call(_, payload)) = Command::decode(&commands[*at]) {
            commands[*at] = sequences.call(*at, stamp_ms).encode(&payload);
        }
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
