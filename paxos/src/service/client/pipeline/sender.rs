//! Sends the requests of one pipeline, and returns their results in order.
//!
//! 1. Consecutive calls are in flight together. The replicas execute each only after the one with the previous number.
//! 2. If the oldest was not executed, none of the others can be. All are then sent again, with new numbers.
//! 3. Consecutive queries become one request, which is answered from one state.
//! 4. Calls and queries are never in flight together.

use std::{
    boxed::Box,
    collections::VecDeque,
    hash::{BuildHasher as _, RandomState},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesOrdered};
use tokio::time::{Instant, Sleep, sleep_until};

use super::{error::PipelineError, retry::Retry};
use crate::{
    node::Read,
    planted::{self, Bug},
    service::{
        client::handle::Route,
        error::Error,
        machine::{
            pipelines::wire::{self, Header, Kind, Verdict},
            position::Position,
        },
    },
    support::small_bytes::SmallBytes,
    types::Slot,
};

/// The commands may be slow. If they are not, the window doubles with each round trip.
const INITIAL_WINDOW: usize = 16;
/// A slow disk has a high latency under any load. Only a refusal makes the window smaller than this.
const SMALL_WINDOW: usize = 4;
const MAX_WINDOW: usize = 1_024;
/// A pipeline whose calls take longer sends fewer, so that those of others need not wait behind them.
const TARGET_LATENCY: Duration = Duration::from_secs(1);
/// For the replies in flight, if each is as large as the last.
const MAX_REPLY_BYTES: usize = 4 << 20;
const MAX_BATCH_QUERIES: usize = 256;
const MAX_BATCH_BYTES: usize = 64 << 10;
/// How many requests the queues keep space for after a burst.
pub(super) const IDLE_CAPACITY: usize = 128;

pub(super) enum Request {
    /// With the version that it needs.
    Call(SmallBytes, u32),
    Query(Read, Bytes),
    /// Takes the pipeline's name.
    Open,
    /// It cannot be encoded, and fails in its turn.
    Invalid(Error),
}

/// When it was sent, and its result.
type Attempt = BoxFuture<'static, (Instant, Result<Bytes, Error>)>;

pub(super) struct Sender {
    route: Arc<Route>,
    /// That of the last attempt.
    header: Header,
    /// The requests without a result. The first ones are in flight.
    requests: VecDeque<Request>,
    calls: FuturesOrdered<Attempt>,
    queries: Option<Attempt>,
    /// The answers to the first requests.
    answers: VecDeque<(Position, Bytes)>,
    /// How many calls may be in flight.
    window: usize,
    last_reply_bytes: usize,
    retry: Retry,
    pause: Option<Pin<Box<Sleep>>>,
    /// No query is answered from a state before it.
    seen: Slot,
}

impl Sender {
    /// `name` is 0 if it has none.
    pub(super) fn new(route: Arc<Route>, name: u64) -> Self {
        // A program may seed `fastrand` alike on all nodes, and equal ids would defeat the order and the fence.
        let pipeline = RandomState::new().hash_one(());
        Self {
            route,
            header: Header { pipeline, name, number: 0, kind: Kind::First },
            requests: VecDeque::new(),
            calls: FuturesOrdered::new(),
            queries: None,
            answers: VecDeque::new(),
            window: INITIAL_WINDOW,
            last_reply_bytes: 0,
            retry: Retry::default(),
            pause: None,
            seen: Slot::ZERO,
        }
    }

    pub(super) fn push(&mut self, request: Request) {
        if planted::is(Bug::QueryOvertakesCalls)
            && matches!(request, Request::Query(..))
            && !self.calls.is_empty()
        {
            return self.requests.insert(self.calls.len(), request);
        }
        self.requests.push_back(request);
    }

    pub(super) fn saw(&mut self, position: Position) {
        self.seen = self.seen.max(position.mark().slot);
    }

    pub(super) fn has_calls_in_flight(&self) -> bool {
        !self.calls.is_empty()
    }

    /// The result of the oldest request, which must exist.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(Position, Bytes), PipelineError>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let result = match self.answers.pop_front() {
                Some(answer) => Some(answer),
                None => ready!(self.poll_attempt(cx))?,
            };
            if let Some((position, bytes)) = result {
                self.requests.pop_front();
                if self.requests.is_empty() {
                    self.requests.shrink_to(IDLE_CAPACITY);
                }
                self.retry = Retry::default();
                self.saw(position);
                return Poll::Ready(Ok((position, bytes)));
            }
        }
    }

    /// Sends what may be sent, and handles the oldest attempt. Returns only the result of a call.
    fn poll_attempt(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<(Position, Bytes)>, PipelineError>> {
        self.send_calls();
        if let Some((began, reply)) = ready!(self.calls.poll_next_unpin(cx)) {
            return Poll::Ready(self.on_reply(began, reply));
        }
        let mut queries = match self.queries.take() {
            Some(queries) => queries,
            None => self.send_queries()?,
        };
        let Poll::Ready((began, answers)) = queries.as_mut().poll(cx) else {
            self.queries = Some(queries);
            return Poll::Pending;
        };
        Poll::Ready(self.on_answers(began, answers).map(|()| None))
    }

    fn send_calls(&mut self) {
        let window = self.window.min(MAX_REPLY_BYTES / self.last_reply_bytes.max(1)).max(1);
        let mut began = None;
        while self.calls.len() < window {
            let (kind, command, version) = match self.requests.get(self.calls.len()) {
                Some(Request::Call(command, version)) if self.calls.is_empty() => {
                    (Kind::First, &**command, *version)
                }
                Some(Request::Call(command, version)) => (Kind::Next, &**command, *version),
                Some(Request::Open) => (Kind::Open, &[][..], 1),
                _ => return,
            };
            self.header = Header { number: self.header.number + 1, kind, ..self.header };
            let call = submit(self.route.clone(), self.header.encode(command), version);
            let began = *began.get_or_insert_with(Instant::now);
            self.calls.push_back(Box::pin(async move { (began, call.await) }));
        }
    }

    fn on_reply(
        &mut self,
        began: Instant,
        reply: Result<Bytes, Error>,
    ) -> Result<Option<(Position, Bytes)>, PipelineError> {
        let now = Instant::now();
        let retry_at = match reply.map(|reply| Verdict::split(&reply)) {
            Ok(Some((Verdict::Executed, position, reply))) => {
                if now - began < TARGET_LATENCY {
                    self.window = MAX_WINDOW.min(self.window + 1);
                } else if self.window > SMALL_WINDOW {
                    self.window -= 1;
                }
                self.last_reply_bytes = reply.len();
                return Ok(Some((position, reply)));
            }
            Ok(Some((Verdict::Fenced, ..))) => return Err(PipelineError::Fenced),
            Ok(Some((Verdict::OutOfOrder, ..))) => now,
            // The lost reply may have been a refusal.
            Ok(None) | Err(Error::ReplyLost) => return Err(Error::Unknown.into()),
            Err(error) => self.retry.after(error, began, now)?,
        };
        self.calls = FuturesOrdered::new();
        self.window = self.window.div_ceil(2).min(INITIAL_WINDOW);
        self.pause = Some(Box::pin(sleep_until(retry_at)));
        Ok(None)
    }

    /// The oldest request is not a call.
    fn send_queries(&self) -> Result<Attempt, Error> {
        let first = match self.requests.front() {
            Some(Request::Query(read, _)) => *read,
            Some(Request::Invalid(error)) => return Err(error.clone()),
            _ => return Err(Error::Unknown),
        };
        let mut bytes = 0;
        let candidates = self.requests.iter().take(MAX_BATCH_QUERIES);
        let batch = candidates.map_while(|request| match request {
            Request::Query(read, query)
                if *read == first && (bytes == 0 || bytes + query.len() <= MAX_BATCH_BYTES) =>
            {
                bytes += query.len();
                Some(&**query)
            }
            _ => None,
        });
        let queries = wire::encode_queries(batch);
        let read = match first {
            Read::Stale { at_least } => Read::Stale { at_least: at_least.max(self.seen) },
            read => read,
        };
        let endpoint = self.route.endpoint.clone();
        let began = Instant::now();
        Ok(Box::pin(async move { (began, endpoint.query(read, queries).await) }))
    }

    fn on_answers(&mut self, began: Instant, answers: Result<Bytes, Error>) -> Result<(), PipelineError> {
        match answers {
            Ok(answers) => {
                if let Some((position, answers)) = wire::split_answers(&answers) {
                    self.answers.extend(answers.take(self.requests.len()).map(|answer| (position, answer)));
                }
                if self.answers.is_empty() {
                    let why = "a pipeline needs release 0.3.0 of the library on all nodes";
                    return Err(Error::Rejected(why.into()).into());
                }
            }
            Err(error) => {
                let retry_at = self.retry.after(error, began, Instant::now())?;
                self.pause = Some(Box::pin(sleep_until(retry_at)));
            }
        }
        Ok(())
    }
}

/// Releases the name. If that fails, the replicas forget it in the end.
impl Drop for Sender {
    fn drop(&mut self) {
        if self.header.name != 0
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let close = Header { number: self.header.number + 1, kind: Kind::Close, ..self.header };
            runtime.spawn(submit(self.route.clone(), close.encode(&[]), 1));
        }
    }
}

async fn submit(route: Arc<Route>, command: Bytes, version: u32) -> Result<Bytes, Error> {
    route.submit(SmallBytes::Shared(command), version)?.await.map(Bytes::from)
}
