//! The task that sends a batcher's calls, by the [rules](super#order) that keep their order.

use std::{
    collections::VecDeque,
    format, mem,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec::Vec,
};

use bytes::{Buf as _, Bytes};
use tokio::{
    task::yield_now,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    error::SessionError,
    link::{Link, Outcomes},
    options::ClientOptions,
    pace::Pace,
    queue::{CALL_BYTES, Call, OVERLOADED, Queue},
};
use crate::{
    error::ProposeError,
    planted::{self, Bug},
    sessions::{
        proposer::Outcome,
        wire::{self, Answer, Command, SessionId},
    },
    typed::{self, is_undecoded},
};

/// Each byte of commands extends an attempt by this much, which allows for 2 Mbit/s.
const ALLOWANCE_PER_BYTE: Duration = Duration::from_micros(4);
/// A group enforces a timeout itself. Waiting this much longer lets it report a definite outcome.
const GRACE: Duration = Duration::from_millis(100);
/// Small enough that several batches are in different stages at a time.
const MAX_BATCH_COMMANDS: usize = 256;
/// A batch is answered as a whole, so small commands do not share one with large commands.
const MAX_BATCH_BYTES: usize = (64 << 10) + MAX_BATCH_COMMANDS * CALL_BYTES;
/// A batch has the deadline of its first call, which costs the others at most this fraction of their time.
const DEADLINE_DIVISOR: u32 = 100;

const INACTIVE: &str = "the command needs a version that is not active yet; retry once all nodes run it";

pub(super) struct Dispatcher {
    queue: Arc<Queue>,
    options: ClientOptions,
    pace: Pace,
    session: Option<SessionId>,
    next_sequence: u64,
    /// The highest sequence number that may have been executed while an earlier one was unsettled.
    last_executed: u64,
    flights: VecDeque<Flight>,
    bytes_in_flight: usize,
    /// The calls that have failed, in order.
    unsettled: VecDeque<Sent>,
    /// The error of the last attempt, and how many have failed in a row.
    failure: Option<(ProposeError, u32)>,
    /// How often the timeout of an attempt is doubled.
    doublings: u32,
    /// The last batch had one call.
    was_alone: bool,
}

/// Commands that a link has taken.
struct Attempt {
    outcomes: Outcomes,
    count: usize,
    began: Instant,
    timeout: Duration,
}

impl Attempt {
    /// Cancel safe.
    async fn outcomes(&mut self) -> Vec<Outcome> {
        let mut outcomes =
            timeout_at(self.began + self.timeout + GRACE, &mut self.outcomes).await.unwrap_or_default();
        outcomes.resize(self.count, Err(ProposeError::Unknown));
        outcomes
    }
}

/// A batch in flight.
struct Flight {
    attempt: Attempt,
    calls: Vec<Call>,
    first_sequence: u64,
    bytes: usize,
    /// What was in flight before it.
    bytes_ahead: usize,
}

struct Sent {
    call: Call,
    sequence: u64,
    status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    NotExecuted,
    /// Not executed, because of [`ProposeError::Deferred`].
    Deferred,
    /// The command may have been executed, or may still be.
    InDoubt,
    /// So may its cancellation.
    MaybeCancelled,
}

impl Status {
    const fn is_in_doubt(self) -> bool {
        matches!(self, Self::InDoubt | Self::MaybeCancelled)
    }
}

impl Dispatcher {
    pub(super) fn new(queue: Arc<Queue>, options: ClientOptions) -> Self {
        Self {
            queue,
            options: ClientOptions { window: options.window.max(1), ..options },
            pace: Pace::new(options.deadline),
            session: None,
            next_sequence: 1,
            last_executed: 0,
            flights: VecDeque::new(),
            bytes_in_flight: 0,
            unsettled: VecDeque::new(),
            failure: None,
            doublings: 0,
            was_alone: true,
        }
    }

    pub(super) async fn run<F>(mut self, connect: impl Fn(Duration) -> F)
    where
        F: Future<Output = Result<Arc<dyn Link>, ProposeError>>,
    {
        while !self.unsettled.is_empty() || self.wait().await {
            let now = Instant::now();
            self.expire(now);
            let first =
                self.unsettled.front().map(|sent| (sent.call.began, false)).or_else(|| self.queue.first());
            let Some((began, is_close)) = first else { continue };
            let deadline = began + self.options.deadline;
            match (connect(self.options.attempt.min(deadline - now)).await, self.session) {
                (Err(error), _) => self.fail(error),
                (Ok(link), Some(session)) if !self.unsettled.is_empty() => {
                    self.settle(&*link, session).await;
                }
                (Ok(link), _) if is_close => self.close(&*link, deadline).await,
                (Ok(link), Some(session)) => self.stream(&*link, session).await,
                (Ok(link), None) => self.open(&*link, deadline).await,
            }
            self.requeue();
            if let Some((error, count @ 2..)) = &self.failure {
                back_off(count - 2, error, deadline.max(Instant::now() + Duration::from_millis(1))).await;
            }
        }
    }

    /// Waits for a call, and returns false once the queue is closed. An overload whose last calls have failed ends here.
    async fn wait(&mut self) -> bool {
        let idle = self.options.deadline / 10;
        if self.pace.is_overloaded() && timeout_at(Instant::now() + idle, self.queue.wait()).await.is_err() {
            self.caught_up();
        }
        self.queue.wait().await
    }

    fn fail(&mut self, error: ProposeError) {
        let count = self.failure.as_ref().map_or(0, |(_, count)| *count);
        self.failure = Some((error, count.saturating_add(1)));
    }

    /// Why a call was not executed.
    fn obstacle(&self) -> ProposeError {
        match &self.failure {
            // Another call was deferred, and this one has waited behind it.
            Some((ProposeError::Deferred, _)) => OVERLOADED,
            Some((error, _)) if error.is_definite() => error.clone(),
            None if self.pace.is_overloaded() => OVERLOADED,
            _ => ProposeError::Expired,
        }
    }

    fn give_up(&self, Sent { call, status, .. }: Sent) {
        match status {
            Status::NotExecuted => call.refuse(self.obstacle()),
            Status::Deferred => call.refuse(ProposeError::Invalid(INACTIVE.into())),
            Status::InDoubt | Status::MaybeCancelled => call.answer(Err(SessionError::Unknown)),
        }
    }

    /// Ends the oldest calls if they are out of time, or were dropped.
    fn expire(&mut self, now: Instant) {
        let deadline = self.options.deadline;
        while let Some(sent) = self
            .unsettled
            .pop_front_if(|sent| now >= sent.call.began + deadline || sent.call.reply.is_closed())
        {
            if sent.status.is_in_doubt() && !sent.call.reply.is_closed() {
                self.pace.on_missed_deadline();
            }
            self.give_up(sent);
        }
        let max_wait = self.pace.max_wait();
        for call in self.queue.take_while(|_, call| now >= call.began + max_wait) {
            call.refuse(self.obstacle());
        }
    }

    fn attempt(&self, link: &dyn Link, commands: &[Command<&[u8]>], deadline: Instant) -> Attempt {
        let began = Instant::now();
        let bytes = u32::try_from(commands.iter().map(Command::max_bytes).sum::<usize>()).unwrap_or(u32::MAX);
        let timeout = self
            .options
            .attempt
            .saturating_mul(1 << self.doublings)
            .saturating_add(ALLOWANCE_PER_BYTE * bytes);
        let timeout = timeout.min(deadline - began);
        Attempt { count: commands.len(), outcomes: link.propose(commands, timeout), began, timeout }
    }

    /// Adapts the timeout to how long an attempt has taken, so that a slow node gets the time to answer.
    fn note_duration(&mut self, took: Duration) {
        let timeout = self.options.attempt.saturating_mul(1 << self.doublings);
        if took >= timeout / 2 {
            self.doublings = (self.doublings + 1).min(16);
        } else if took < timeout / 8 {
            self.doublings = self.doublings.saturating_sub(1);
        }
    }

    /// One attempt to open or close the session. `None` if it should be repeated.
    async fn control(
        &mut self,
        link: &dyn Link,
        command: Command<&[u8]>,
        deadline: Instant,
    ) -> Option<Result<Answer, SessionError>> {
        let mut attempt = self.attempt(link, &[command], deadline);
        let outcome = attempt.outcomes().await.pop()?;
        self.note_duration(attempt.began.elapsed());
        match outcome {
            Ok(bytes) => {
                self.failure = None;
                Some(Answer::decode(&bytes).ok_or_else(no_answer))
            }
            Err(error) if is_permanent(&error) => Some(Err(SessionError::NotExecuted(error))),
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    async fn open(&mut self, link: &dyn Link, deadline: Instant) {
        let ttl_ms = self.options.ttl.as_millis().try_into().unwrap_or(u64::MAX);
        let error = match self.control(link, Command::Open { ttl_ms, stamp_ms: stamp_ms() }, deadline).await {
            None => return,
            Some(Ok(Answer::Opened(session))) => return self.session = Some(session),
            Some(Ok(other)) => misfit(&other),
            Some(Err(error)) => error,
        };
        self.queue.take_while(|_, _| true).into_iter().for_each(|call| call.answer(Err(error.clone())));
    }

    async fn close(&mut self, link: &dyn Link, deadline: Instant) {
        let mut result = Ok(Bytes::new());
        if let Some(session) = self.session {
            let Some(answer) =
                self.control(link, Command::Close { session, stamp_ms: stamp_ms() }, deadline).await
            else {
                return;
            };
            self.session.take_if(|_| answer.is_ok());
            result = answer.map(|_| Bytes::new());
        }
        self.queue
            .take_while(|_, call| call.command.is_none())
            .into_iter()
            .for_each(|call| call.answer(result.clone()));
    }

    /// Sends batches through `link`, and returns when none is in flight.
    async fn stream(&mut self, link: &dyn Link, session: SessionId) {
        let mut may_send = true;
        loop {
            while may_send && self.send(link, session).await {
                may_send = self.may_pipeline(link);
            }
            let Some(flight) = self.flights.front_mut() else { return };
            tokio::select! {
                biased;
                outcomes = flight.attempt.outcomes() => self.land(link, outcomes),
                () = self.queue.changed.notified(), if may_send => {}
            }
            may_send = !self.flights.is_empty() && self.may_pipeline(link);
        }
    }

    /// After a failure, one batch finds out whether the node works.
    fn may_pipeline(&self, link: &dyn Link) -> bool {
        self.failure.as_ref().is_none_or(|(error, _)| *error == ProposeError::Deferred)
            && self.unsettled.is_empty()
            && link.is_steady()
    }

    /// Sends the next batch, if there is one and the window has space.
    async fn send(&mut self, link: &dyn Link, session: SessionId) -> bool {
        let acked = self.flights.front().map_or(self.next_sequence, |flight| flight.first_sequence);
        let window = self.options.window.min(self.pace.max_calls());
        let max_calls =
            window.saturating_sub(self.next_sequence - acked).min(MAX_BATCH_COMMANDS as u64) as usize;
        let waiting = self.queue.len();
        let age = self.flights.front().map_or(Duration::ZERO, |flight| flight.attempt.began.elapsed());
        // Filling every small gap in the window would fragment the batches.
        let is_full = max_calls < waiting.clamp(1, MAX_BATCH_COMMANDS)
            || !self.pace.has_space(self.bytes_in_flight, age);
        if is_full && !self.flights.is_empty() {
            return false;
        }
        if waiting == 0 {
            if self.failure.is_none() && self.pace.is_quick() {
                self.caught_up();
            }
            return false;
        }
        // Tokio runs this task right after the first caller. Others may be about to call, unless it has been alone.
        if waiting < max_calls && !(self.was_alone && self.flights.is_empty()) {
            yield_now().await;
            if planted::is(Bug::BatchWaitsToFill) {
                sleep_until(Instant::now() + Duration::from_millis(1)).await;
            }
        }
        self.expire(Instant::now());
        let calls = self.take_batch(max_calls);
        let Some(first) = calls.first() else { return false };
        let commands = numbered(session, acked, (self.next_sequence..).zip(calls.iter().map(Call::payload)));
        let attempt = {
            let _span = first.span.as_ref().map(|span| span.enter());
            self.attempt(link, &commands, first.began + self.options.deadline)
        };
        let bytes = calls.iter().map(Call::bytes).sum();
        let flight = Flight {
            attempt,
            calls,
            first_sequence: self.next_sequence,
            bytes,
            bytes_ahead: self.bytes_in_flight,
        };
        self.was_alone = flight.calls.len() == 1;
        self.next_sequence += flight.calls.len() as u64;
        self.bytes_in_flight += bytes;
        self.flights.push_back(flight);
        true
    }

    fn caught_up(&mut self) {
        if self.pace.queue_limit().is_some() {
            self.queue.set_limit(None);
        }
        self.pace.on_caught_up();
    }

    fn take_batch(&self, max_calls: usize) -> Vec<Call> {
        let max_bytes = MAX_BATCH_BYTES.min(self.pace.window / 2);
        let max_delay = self.options.deadline / DEADLINE_DIVISOR;
        let mut latest = None;
        let mut bytes = 0;
        self.queue.take_into(Vec::with_capacity(self.queue.len().min(max_calls)), |batch, call| {
            bytes += call.bytes();
            let latest = *latest.get_or_insert_with(|| call.began + max_delay);
            // A batch is proposed in one span.
            let may_join = |first: &Call| {
                batch.len() < max_calls
                    && (bytes <= max_bytes || planted::is(Bug::LargeCallJoinsBatch))
                    && call.began <= latest
                    && span_id(call) == span_id(first)
            };
            call.command.is_some() && batch.first().is_none_or(may_join)
        })
    }

    /// Handles the outcomes of the oldest batch.
    fn land(&mut self, link: &dyn Link, outcomes: Vec<Outcome>) {
        let Some(mut flight) = self.flights.pop_front() else { return };
        if planted::is(Bug::DroppedCallShiftsReplies) {
            flight.calls.retain(|call| !call.reply.is_closed());
        }
        let now = Instant::now();
        let took = now - flight.attempt.began;
        self.bytes_in_flight -= flight.bytes;
        let is_first_failure = self.unsettled.is_empty();
        let error = retried_error(&outcomes);
        let replies = outcomes.iter().flatten().filter(|answer| !is_discarded(answer));
        let (count, bytes) = replies.fold((0, 0), |(count, bytes), reply| (count + 1, bytes + reply.len()));
        self.pace.on_replies(count, bytes);
        let mut answered = 0;
        for ((call, outcome), sequence) in flight.calls.into_iter().zip(outcomes).zip(flight.first_sequence..)
        {
            answered += if outcome.is_ok() { call.bytes() } else { 0 };
            self.resolve(link, Sent { call, sequence, status: Status::NotExecuted }, outcome);
        }
        if answered > 0 {
            let limit = self.pace.queue_limit();
            self.pace.on_latency(answered, flight.bytes_ahead + answered, took);
            if link.sheds_overload() {
                self.pace.on_answer(now, answered);
            }
            if self.pace.queue_limit() != limit {
                self.queue.set_limit(self.pace.queue_limit());
            }
        } else if is_first_failure && took >= flight.attempt.timeout {
            self.pace.on_latency(0, flight.bytes, took);
        }
        if !is_first_failure {
            return;
        }
        self.note_duration(took);
        if answered > 0 || error.is_none() {
            self.failure = None;
        }
        if let Some(error) = error {
            if matches!(error, ProposeError::Overloaded { .. }) {
                self.pace.on_refusal(flight.bytes_ahead + answered);
            }
            self.fail(error);
        } else if self.flights.is_empty() && self.queue.len() == 0 {
            self.caught_up();
        }
    }

    /// One attempt to learn the fate of the calls that are in doubt.
    async fn settle(&mut self, link: &dyn Link, session: SessionId) {
        let is_cancelling = link.keeps_order();
        let in_doubt = self.unsettled.iter().filter(|sent| sent.status.is_in_doubt());
        let Some(acked) = in_doubt.clone().next().map(|sent| sent.sequence) else { return };
        let commands = numbered(
            session,
            acked,
            in_doubt.map(|sent| (sent.sequence, if is_cancelling { &[] } else { sent.call.payload() })),
        );
        // The first call's deadline would send all the others again whenever one expires.
        let mut attempt = self.attempt(link, &commands, Instant::now() + self.options.deadline);
        let outcomes = loop {
            let Some(expiry) = self.unsettled.front().map(|sent| sent.call.began + self.options.deadline)
            else {
                return;
            };
            match timeout_at(expiry, attempt.outcomes()).await {
                Ok(outcomes) => break outcomes,
                Err(_) => self.expire(Instant::now()),
            }
        };
        if let Some(error) = retried_error(&outcomes) {
            self.note_duration(attempt.began.elapsed());
            self.fail(error);
        } else {
            self.failure = None;
        }
        let expired = outcomes.len() - self.unsettled.iter().filter(|sent| sent.status.is_in_doubt()).count();
        let mut outcomes = outcomes.into_iter().skip(expired);
        for sent in mem::take(&mut self.unsettled) {
            if sent.status.is_in_doubt() {
                self.resolve(link, sent, outcomes.next().unwrap_or(Err(ProposeError::Unknown)));
            } else {
                self.unsettled.push_back(sent);
            }
        }
    }

    /// Answers a call, or adds it to the unsettled ones. Its status is that before the attempt.
    #[inline]
    fn resolve(&mut self, link: &dyn Link, sent: Sent, outcome: Outcome) {
        let is_first = sent.status == Status::NotExecuted;
        let is_cancellation = !is_first && link.keeps_order();
        let result = match outcome {
            Ok(mut reply) if reply.first() == Some(&Answer::REPLY) => {
                reply.advance(1);
                if (is_cancellation || sent.status == Status::MaybeCancelled) && is_undecoded(&reply) {
                    return self.unsettled.push_back(Sent { status: Status::NotExecuted, ..sent });
                }
                Ok(reply)
            }
            Ok(answer) if Answer::is_skipped(&answer) => return sent.call.refuse(ProposeError::Skipped),
            Ok(answer) => match Answer::decode(&answer) {
                Some(Answer::ReplyDropped) if sent.status != Status::MaybeCancelled => {
                    Err(SessionError::ReplyDropped)
                }
                Some(Answer::Expired) if is_first => {
                    self.session = None;
                    return self.unsettled.push_back(sent);
                }
                other if is_first => {
                    return sent.call.answer(Err(other.as_ref().map_or_else(no_answer, misfit)));
                }
                _ => Err(SessionError::Unknown),
            },
            Err(error) if is_final(&error) && is_first => return sent.call.refuse(error),
            Err(error) if is_final(&error) => Err(SessionError::Unknown),
            Err(ProposeError::Deferred) if is_first => {
                return self.unsettled.push_back(Sent { status: Status::Deferred, ..sent });
            }
            Err(error) if error.is_definite() || planted::is(Bug::CallInDoubtIsNotCancelled) => {
                return self.unsettled.push_back(sent);
            }
            Err(_) if is_first => return self.unsettled.push_back(Sent { status: Status::InDoubt, ..sent }),
            Err(_) if is_cancellation => {
                return self.unsettled.push_back(Sent { status: Status::MaybeCancelled, ..sent });
            }
            Err(_) => return self.unsettled.push_back(sent),
        };
        if !self.unsettled.is_empty() && link.keeps_order() {
            self.last_executed = self.last_executed.max(sent.sequence);
        }
        sent.call.answer(result);
    }

    /// Once no call is in doubt, or the session has ended, queues those again that nothing has overtaken.
    fn requeue(&mut self) {
        if self.session.is_some() && self.unsettled.iter().any(|sent| sent.status.is_in_doubt()) {
            return;
        }
        while let Some(sent) = self.unsettled.pop_back() {
            if sent.sequence < self.last_executed || sent.status.is_in_doubt() {
                self.last_executed = self.last_executed.max(sent.sequence);
                self.give_up(sent);
            } else if planted::is(Bug::RetryLosesItsPlace) {
                self.queue.push(sent.call);
            } else {
                self.queue.push_front(sent.call);
            }
        }
    }
}

/// The runtime may end before the callers.
impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.queue.close();
    }
}

fn span_id(call: &Call) -> Option<tracing::Id> {
    call.span.as_ref()?.id()
}

/// Its size says nothing about that of the reply.
fn is_discarded(answer: &[u8]) -> bool {
    answer.strip_prefix(&[Answer::REPLY]).is_some_and(typed::is_discarded)
}

fn is_final(error: &ProposeError) -> bool {
    is_permanent(error) || *error == ProposeError::Skipped
}

fn retried_error(outcomes: &[Outcome]) -> Option<ProposeError> {
    outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).find(|error| !is_final(error)).cloned()
}

/// Gives payloads their headers.
fn numbered<'a>(
    session: SessionId,
    acked: u64,
    calls: impl Iterator<Item = (u64, &'a [u8])>,
) -> Vec<Command<&'a [u8]>> {
    let stamp_ms = stamp_ms();
    let header = |sequence| wire::Call { session, sequence, acked, stamp_ms };
    calls.map(|(sequence, payload)| Command::Call(header(sequence), payload)).collect()
}

async fn back_off(attempt: u32, error: &ProposeError, deadline: Instant) {
    let wait = match error {
        ProposeError::Overloaded { retry_after } => *retry_after,
        // Activating a version takes one commit.
        ProposeError::Deferred => Duration::from_millis(4),
        _ => Duration::from_millis(5 << attempt.min(5)),
    };
    // A remote node may ask for any duration.
    sleep_until(Instant::now().checked_add(wait).map_or(deadline, |at| at.min(deadline))).await;
}

/// Whether every retry of the command would fail in the same way.
const fn is_permanent(error: &ProposeError) -> bool {
    matches!(error, ProposeError::TooLarge { .. } | ProposeError::Invalid(_))
}

fn misfit(answer: &Answer) -> SessionError {
    SessionError::Misfit(format!("unexpected answer {answer:?}"))
}

fn no_answer() -> SessionError {
    SessionError::Misfit("its reply is not from a state machine with sessions".into())
}

fn stamp_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}
