//! The session client.

use std::{
    boxed::Box,
    collections::BTreeSet,
    string::String,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec,
    vec::Vec,
};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    proposer::{Outcome, Proposer},
    wire::{Answer, Call, Command, SessionId},
};
use crate::error::ProposeError;

/// Each byte of commands extends an attempt by this much, which allows for 2 Mbit/s.
pub(super) const ALLOWANCE_PER_BYTE: Duration = Duration::from_micros(4);

/// A group enforces a timeout itself. Waiting this much longer lets it report a definite outcome.
pub(super) const GRACE: Duration = Duration::from_millis(100);

/// The timeouts and limits of a [`SessionClient`].
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// How long an idle session lives. Default one hour.
    pub ttl: Duration,
    /// The total time for a call, including retries. Default 10 s.
    pub deadline: Duration,
    /// How long to wait for one node before trying the next. Default 2 s. It doubles whenever all nodes
    /// have timed out, and each MiB of commands adds 4 s, so that a slow link is not filled with retries.
    pub attempt: Duration,
    /// The maximum number of commands in flight; further calls wait. Must not exceed the group's
    /// [`max_window`](super::Limits::max_window). Default 4,096.
    pub window: u64,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_hours(1),
            deadline: Duration::from_secs(10),
            attempt: Duration::from_secs(2),
            window: 4_096,
        }
    }
}

/// Why a call has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The command was not executed and never will be: no node accepted it before the deadline, it is too
    /// large or invalid, or an operator has skipped it. Holds the last error.
    #[error("the command was not executed: {0}")]
    NotExecuted(ProposeError),
    /// The command may have been executed, or may still be. It can no longer take effect once all earlier
    /// calls have ended and a call started after that point has been answered.
    #[error("the outcome is unknown: the command may have been executed")]
    Unknown,
    /// The command was executed once, but its reply is unavailable: the group no longer caches it, it is too
    /// large to send, or it cannot be decoded.
    #[error("the command was executed, but its reply is lost")]
    ReplyDropped,
    /// The command was not executed, because client and group are incompatible: the group does not run this
    /// version of [`Sessions`](super::Sessions), its window is smaller than the client's, or the command
    /// types differ.
    #[error("the group is incompatible with this client: {0}")]
    Misfit(String),
}

impl SessionError {
    /// Whether the command was certainly not executed and never will be.
    pub const fn is_definite(&self) -> bool {
        matches!(self, Self::NotExecuted(_) | Self::Misfit(_))
    }
}

/// A client with a session: each command takes effect at most once, however often it is retried.
///
/// Any number of calls may run concurrently, and clones share the session. The first call opens the session.
/// If it expires, a new one is opened, and only commands that were certainly not executed are retried in it.
/// The client uses one proposer until that fails. It then switches to the leader's proposer if the error
/// names a leader, and otherwise to the next one in the list.
///
/// Dropping a call's future abandons the call. The command may still be executed, as with
/// [`SessionError::Unknown`].
#[derive(Debug)]
pub struct SessionClient<P>(Arc<Inner<P>>);

impl<P> Clone for SessionClient<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[derive(Debug)]
struct Inner<P> {
    proposers: Vec<P>,
    options: ClientOptions,
    /// A counter that only increases. Its value modulo the number of proposers is the index of the current
    /// proposer.
    cursor: AtomicUsize,
    state: Mutex<State>,
    /// Wakes batches that wait for space in the window.
    changed: Notify,
    opening: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    session: Option<SessionId>,
    next: u64,
    /// The first sequence number of each batch in flight.
    open: BTreeSet<u64>,
}

impl State {
    fn acked(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.next)
    }
}

/// A batch's sequence numbers. Dropping it releases them, whatever the outcome.
struct Reservation<'a, P> {
    client: &'a Inner<P>,
    session: SessionId,
    first: u64,
}

impl<P> Drop for Reservation<'_, P> {
    fn drop(&mut self) {
        let mut state = self.client.state();
        if state.session == Some(self.session) {
            state.open.remove(&self.first);
        }
        drop(state);
        self.client.changed.notify_waiters();
    }
}

/// A command that has no result yet.
struct Pending {
    /// Its index in the batch.
    index: usize,
    sequence: u64,
    /// An earlier attempt may have been executed, or may still be.
    maybe_executed: bool,
    last: ProposeError,
}

impl Pending {
    fn give_up(self) -> SessionError {
        if self.maybe_executed { SessionError::Unknown } else { SessionError::NotExecuted(self.last) }
    }
}

type Results = Vec<Option<Result<Bytes, SessionError>>>;

impl<P: Proposer> SessionClient<P> {
    /// A client that uses `proposers`, in order of preference. Nothing is sent until the first call.
    ///
    /// # Panics
    ///
    /// If there is no proposer.
    pub fn new(proposers: impl IntoIterator<Item = P>, options: ClientOptions) -> Self {
        let proposers: Vec<P> = proposers.into_iter().collect();
        assert!(!proposers.is_empty(), "a session client needs at least one proposer");
        Self(Arc::new(Inner {
            proposers,
            options: ClientOptions { window: options.window.max(1), ..options },
            cursor: AtomicUsize::new(0),
            state: Mutex::default(),
            changed: Notify::new(),
            opening: tokio::sync::Mutex::new(()),
        }))
    }

    /// Replicates a command exactly once and returns the state machine's reply.
    pub async fn call(&self, command: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        let mut results = self.call_all(vec![command.into()]).await;
        results.pop().unwrap_or(Err(SessionError::Unknown))
    }

    /// Replicates a batch of commands for little more than the cost of one. Returns one result per command,
    /// in order.
    ///
    /// Retries preserve the order, so the commands execute in order if the proposer accepts a batch in order
    /// and without gaps, as [`Group`](crate::Group) does. A batch larger than the window is sent in
    /// consecutive parts.
    pub async fn call_all(&self, commands: Vec<Bytes>) -> Vec<Result<Bytes, SessionError>> {
        let deadline = Instant::now() + self.0.options.deadline;
        let window = usize::try_from(self.0.options.window).unwrap_or(usize::MAX);
        let mut all = Vec::with_capacity(commands.len());
        for part in commands.chunks(window) {
            all.extend(self.0.call_batch(part, deadline).await);
        }
        all
    }

    /// Ends the session, so that the group need not keep it until it expires. A later call opens a new one.
    /// After an error, the session may live until it expires.
    pub async fn close(&self) -> Result<(), SessionError> {
        let deadline = Instant::now() + self.0.options.deadline;
        let Some(session) = self.0.state().session.take() else {
            return Ok(());
        };
        let close = || Command::Close { session, stamp_ms: stamp_ms() };
        self.0.retry_until_answered(close, deadline).await.map(drop)
    }

    /// The session, once it is open.
    pub fn session(&self) -> Option<SessionId> {
        self.0.state().session
    }
}

impl<P> Inner<P> {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic cannot leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P: Proposer> Inner<P> {
    async fn call_batch(&self, commands: &[Bytes], deadline: Instant) -> Vec<Result<Bytes, SessionError>> {
        let mut results: Results = vec![None; commands.len()];
        let mut pending: Vec<Pending> = (0..commands.len())
            .map(|index| Pending { index, sequence: 0, maybe_executed: false, last: ProposeError::Expired })
            .collect();
        let mut ended = None;
        while !pending.is_empty() {
            // No pending command was executed in the `ended` session, so a new session may retry them.
            if !self.has_session(ended)
                && let Err(error) = Box::pin(self.session(ended, deadline)).await
            {
                for item in pending.drain(..) {
                    results[item.index] = Some(Err(error.clone()));
                }
                break;
            }
            // If the session was closed concurrently, the next iteration opens a new one.
            if let Some(reservation) = self.reserve(&mut pending, deadline).await {
                ended = Some(reservation.session);
                self.settle(commands, &reservation, &mut pending, &mut results, deadline).await;
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        for item in pending {
            let index = item.index;
            results[index] = Some(Err(item.give_up()));
        }
        let unknown = || Err(SessionError::Unknown);
        results.into_iter().map(|result| result.unwrap_or_else(unknown)).collect()
    }

    fn has_session(&self, ended: Option<SessionId>) -> bool {
        self.state().session.is_some_and(|session| Some(session) != ended)
    }

    /// Ensures that a session other than `ended` is open.
    async fn session(&self, ended: Option<SessionId>, deadline: Instant) -> Result<(), SessionError> {
        let late = |_| SessionError::NotExecuted(ProposeError::Expired);
        let _one = timeout_at(deadline, self.opening.lock()).await.map_err(late)?;
        if self.has_session(ended) {
            return Ok(());
        }
        let open = || Command::Open {
            ttl_ms: self.options.ttl.as_millis().try_into().unwrap_or(u64::MAX),
            stamp_ms: stamp_ms(),
        };
        match self.retry_until_answered(open, deadline).await {
            Ok(Answer::Opened(session)) => {
                *self.state() = State { session: Some(session), next: 1, open: BTreeSet::new() };
                self.changed.notify_waiters();
                Ok(())
            }
            Ok(other) => Err(misfit(&other)),
            // The session may have been opened, but the caller's command was never sent.
            Err(SessionError::Unknown) => Err(SessionError::NotExecuted(ProposeError::Expired)),
            Err(error) => Err(error),
        }
    }

    /// Retries a command that is safe to repeat until it is answered.
    async fn retry_until_answered(
        &self,
        command: impl Fn() -> Command,
        deadline: Instant,
    ) -> Result<Answer, SessionError> {
        for attempt in 0.. {
            let (at, mut outcomes) =
                self.attempt(vec![command().encode()], self.options.attempt, deadline).await;
            match outcomes.pop().unwrap_or(Err(ProposeError::Unknown)) {
                Ok(bytes) => return Answer::decode(&bytes).ok_or_else(no_answer),
                Err(error) if is_permanent(&error) || Instant::now() >= deadline => {
                    return Err(if error.is_definite() {
                        SessionError::NotExecuted(error)
                    } else {
                        SessionError::Unknown
                    });
                }
                Err(error) => self.pause(at, attempt, &error, deadline).await,
            }
        }
        Err(SessionError::Unknown)
    }

    /// Assigns sequence numbers once the window has space. Returns `None` if there is no session or the
    /// deadline passes.
    async fn reserve(&self, pending: &mut [Pending], deadline: Instant) -> Option<Reservation<'_, P>> {
        loop {
            let changed = self.changed.notified();
            {
                let mut state = self.state();
                let session = state.session?;
                let end = state.next + pending.len() as u64;
                if end <= state.acked().saturating_add(self.options.window) {
                    let first = state.next;
                    state.next = end;
                    state.open.insert(first);
                    for (item, sequence) in pending.iter_mut().zip(first..) {
                        item.sequence = sequence;
                    }
                    return Some(Reservation { client: self, session, first });
                }
            }
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    /// The lowest sequence number of this session that is still in flight.
    fn acked(&self, reservation: &Reservation<'_, P>) -> u64 {
        let state = self.state();
        let current = state.session == Some(reservation.session);
        if current { state.acked() } else { 0 }
    }

    /// Retries the pending commands until all have results, the session expires or the deadline passes.
    async fn settle(
        &self,
        commands: &[Bytes],
        reservation: &Reservation<'_, P>,
        pending: &mut Vec<Pending>,
        results: &mut Results,
        deadline: Instant,
    ) {
        let mut timeouts = 0;
        for attempt in 0.. {
            let acked = self.acked(reservation);
            let stamp_ms = stamp_ms();
            let mut buffer = BytesMut::with_capacity(
                pending.iter().map(|item| Call::MAX_BYTES + commands[item.index].len()).sum(),
            );
            let calls = pending.iter().map(|item| {
                let call = Call { session: reservation.session, sequence: item.sequence, acked, stamp_ms };
                call.put(&mut buffer);
                buffer.extend_from_slice(&commands[item.index]);
                buffer.split().freeze()
            });
            let calls: Vec<Bytes> = calls.collect();
            let began = Instant::now();
            let timeout = self.attempt_timeout(&calls, timeouts);
            let (at, outcomes) = self.attempt(calls, timeout, deadline).await;
            timeouts += usize::from(began.elapsed() >= timeout);
            let mut expired = false;
            let open = pending.drain(..).zip(outcomes).filter_map(|(item, outcome)| {
                let index = item.index;
                let (item, result) = classify(item, outcome, &mut expired);
                results[index] = result;
                item
            });
            *pending = open.collect();
            if expired {
                // A retry in a new session could execute these commands a second time.
                for item in pending.extract_if(.., |item| item.maybe_executed) {
                    results[item.index] = Some(Err(SessionError::Unknown));
                }
            }
            let Some(error) = pending.first().map(|item| item.last.clone()) else {
                return;
            };
            if expired || Instant::now() >= deadline {
                return;
            }
            self.pause(at, attempt, &error, deadline).await;
        }
    }

    /// How long to wait for `commands` after this many attempts have timed out.
    fn attempt_timeout(&self, commands: &[Bytes], timeouts: usize) -> Duration {
        let bytes = u32::try_from(commands.iter().map(Bytes::len).sum::<usize>()).unwrap_or(u32::MAX);
        let doublings = (timeouts / self.proposers.len()).min(16);
        self.options.attempt.saturating_mul(1 << doublings).saturating_add(ALLOWANCE_PER_BYTE * bytes)
    }

    /// Proposes through the current proposer. Also returns the value of `cursor` that selected it.
    async fn attempt(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
        deadline: Instant,
    ) -> (usize, Vec<Outcome>) {
        let at = self.cursor.load(Relaxed);
        let proposer = &self.proposers[at % self.proposers.len()];
        let count = commands.len();
        let timeout = timeout.min(deadline.saturating_duration_since(Instant::now()));
        let outcomes =
            timeout_at(Instant::now() + timeout + GRACE, proposer.propose_all(commands, timeout)).await;
        let mut outcomes = outcomes.unwrap_or_default();
        outcomes.resize(count, Err(ProposeError::Unknown));
        (at, outcomes)
    }

    /// Switches away from the proposer that failed, and backs off.
    async fn pause(&self, at: usize, attempt: u32, error: &ProposeError, deadline: Instant) {
        let hint = match error {
            ProposeError::NotLeader { leader } => *leader,
            _ => None,
        };
        let hinted = hint.and_then(|leader| {
            let count = self.proposers.len();
            (at + 1..=at + count).find(|at| self.proposers[at % count].node() == Some(leader))
        });
        // Only the first of several failed calls advances the cursor. Overload is no reason to switch.
        if !matches!(error, ProposeError::Overloaded { .. } | ProposeError::Deferred) {
            let to = hinted.unwrap_or(at + 1);
            let _ = self.cursor.compare_exchange(at, to, Relaxed, Relaxed);
        }
        back_off(attempt, error, deadline).await;
    }
}

pub(super) async fn back_off(attempt: u32, error: &ProposeError, deadline: Instant) {
    let wait = match error {
        ProposeError::Overloaded { retry_after } => *retry_after,
        // Activating a version takes one commit.
        ProposeError::Deferred => Duration::from_millis(4),
        _ => Duration::from_millis(5 << attempt.min(5)),
    };
    // A remote node may ask for any duration.
    sleep_until(Instant::now().checked_add(wait).map_or(deadline, |at| at.min(deadline))).await;
}

/// Returns either the command, if it must be retried, or its result.
fn classify(
    mut item: Pending,
    outcome: Outcome,
    expired: &mut bool,
) -> (Option<Pending>, Option<Result<Bytes, SessionError>>) {
    let settled = |result| (None, Some(result));
    let answer = match outcome {
        Ok(bytes) if Answer::is_skipped(&bytes) => {
            return settled(Err(SessionError::NotExecuted(ProposeError::Skipped)));
        }
        Ok(mut bytes) if bytes.first() == Some(&Answer::REPLY) => {
            bytes.advance(1);
            return settled(Ok(bytes));
        }
        Ok(bytes) => Answer::decode(&bytes),
        Err(error) if is_permanent(&error) => {
            item.last = error;
            return settled(Err(item.give_up()));
        }
        Err(error) => {
            item.maybe_executed |= !error.is_definite();
            item.last = error;
            return (Some(item), None);
        }
    };
    match answer {
        Some(Answer::ReplyDropped) => settled(Err(SessionError::ReplyDropped)),
        // This attempt was not executed. If no earlier attempt can have been executed either, a new session
        // may retry the command.
        Some(Answer::Expired) => {
            *expired = true;
            if item.maybe_executed { settled(Err(SessionError::Unknown)) } else { (Some(item), None) }
        }
        _ if item.maybe_executed => settled(Err(SessionError::Unknown)),
        Some(other) => settled(Err(misfit(&other))),
        None => settled(Err(no_answer())),
    }
}

/// Whether every retry of the command would fail in the same way.
pub(super) const fn is_permanent(error: &ProposeError) -> bool {
    matches!(error, ProposeError::TooLarge { .. } | ProposeError::Invalid(_))
}

pub(super) fn misfit(answer: &Answer) -> SessionError {
    SessionError::Misfit(std::format!("unexpected answer {answer:?}"))
}

pub(super) fn no_answer() -> SessionError {
    SessionError::Misfit("its reply is not from a state machine with sessions".into())
}

pub(super) fn stamp_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}
