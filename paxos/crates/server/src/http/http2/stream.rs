//! Serves one request, in a task of its own.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::SystemTime,
};

use axum::{
    body::Body,
    extract::ConnectInfo,
    http::{
        HeaderMap, HeaderValue, Request,
        header::{CONNECTION, CONTENT_LENGTH, DATE, TE, TRANSFER_ENCODING, UPGRADE},
    },
    response::Response,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::{Reason, RecvStream, SendStream, server::SendResponse};
use hyper::body::{Body as _, Frame};
use paxos::internal::service::holding_results;
use tokio::{task::coop::consume_budget, time::timeout};
use tokio_util::sync::CancellationToken;

use super::inbox::Inbox;
use crate::http::{
    budget::{Call, Chunk, Client, FREE_BYTES, Meter, in_turns},
    ending::{self, Cause, LINGER},
    grpc,
    site::Site,
};

/// A response is not asked for more while this much of it is unwritten.
const BACKLOG_BYTES: usize = 64 << 10;
/// The first polls of a body never wait for their turn. They yield a unary call's message, which is in memory
/// already and must be charged, and its trailers.
const IMMEDIATE_POLLS: u8 = 2;

/// What the streams of a connection share.
pub(super) struct Shared {
    pub(super) site: Arc<Site>,
    pub(super) client: Arc<Client>,
    /// Cancelled to close the connection.
    pub(super) closing: CancellationToken,
    /// The connection is closing, so gRPC calls that might never end do so now.
    pub(super) is_interrupted: AtomicBool,
    /// It is about to be cut, so all calls end.
    pub(super) is_overdue: AtomicBool,
}

struct Stream<'a> {
    shared: &'a Shared,
    call: &'a Arc<Call>,
    inbox: Inbox,
    is_grpc: bool,
}

/// Why a call does not finish.
enum Stop {
    Ended(Cause),
    /// The client has reset the stream, or the connection is gone.
    Cancelled,
    /// The response's body has failed, or h2 has refused a part of it.
    Failed,
}

pub(super) async fn serve(
    shared: Arc<Shared>,
    call: Arc<Call>,
    request: Request<RecvStream>,
    responder: SendResponse<Chunk>,
) {
    let (mut head, source) = request.into_parts();
    head.extensions.insert(ConnectInfo(shared.client.peer));
    let is_grpc = grpc::is_grpc(&head.headers);
    let length = head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let meter = if is_grpc {
        Meter::grpc(Arc::clone(&call))
    } else {
        Meter::plain(Arc::clone(&call), length.unwrap_or(0))
    };
    let (inbox, body) = Inbox::open(source, meter, length);
    let mut stream = Stream { shared: &shared, call: &call, inbox, is_grpc };
    let mut run = pin!(stream.run(Request::from_parts(head, body), responder));
    poll_fn(|context| holding_results(|| run.as_mut().poll(context))).await;
}

impl Stream<'_> {
    async fn run(&mut self, request: Request<Body>, mut responder: SendResponse<Chunk>) {
        let mut response = match self.handle(request, &mut responder).await {
            Ok(response) => response,
            Err(Stop::Ended(cause)) => return self.refuse(cause, responder).await,
            Err(Stop::Cancelled | Stop::Failed) => return,
        };
        self.call.answer();
        if response.headers_mut().remove(CONNECTION).is_some_and(|value| value == "close") {
            self.shared.closing.cancel();
        }
        if self.is_grpc {
            response = grpc::translate(response).await;
        }
        self.is_grpc &= grpc::is_grpc(response.headers());
        let Some((mut sink, body)) = send_head(response, &mut responder) else { return };
        if !body.is_end_stream()
            && let Err(stop) = self.send_body(body, &mut sink).await
        {
            return self.abandon(&stop, sink);
        }
        // Only this task can reset the stream, or give the handler the rest of its request.
        let finished = poll_fn(|context| {
            self.check(context)?;
            let is_finished = self.call.unwritten() <= FREE_BYTES && !self.inbox.is_awaited();
            if is_finished {
                Poll::Ready(Ok(()))
            } else {
                sink.poll_reset(context).map(|_| Err(Stop::Cancelled))
            }
        });
        if finished.await.is_err() {
            self.inbox.fail();
            sink.send_reset(Reason::INTERNAL_ERROR);
        }
    }

    /// Begins each poll of the task.
    fn check(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        self.call.register(context.waker());
        self.inbox.receive(context);
        if self.call.has_ended() {
            return Err(Stop::Ended(Cause::Memory));
        }
        if self.shared.is_overdue.load(Relaxed) { Err(Stop::Ended(Cause::Closing)) } else { Ok(()) }
    }

    fn is_interrupted(&self) -> bool {
        self.is_grpc && self.shared.is_interrupted.load(Relaxed)
    }

    async fn handle(
        &mut self,
        request: Request<Body>,
        responder: &mut SendResponse<Chunk>,
    ) -> Result<Response, Stop> {
        let shared = self.shared;
        let handler = pin!(shared.site.respond(request));
        let mut handler = pin!(in_turns(&shared.client.budget, handler));
        poll_fn(|context| {
            let mut checked = self.check(context);
            if checked.is_ok() && self.is_interrupted() && self.inbox.is_awaited() {
                checked = Err(Stop::Ended(Cause::Closing));
            }
            if checked.is_err() {
                // The handler's drop abandons its body, which would count as having acted.
                self.call.end();
            }
            checked?;
            match handler.as_mut().poll(context) {
                // It has only answered the error of its body.
                Poll::Ready(_) if self.call.has_ended() => Poll::Ready(Err(Stop::Ended(Cause::Memory))),
                Poll::Ready(response) => Poll::Ready(Ok(response)),
                Poll::Pending => responder.poll_reset(context).map(|_| Err(Stop::Cancelled)),
            }
        })
        .await
    }

    /// Answers instead of the handler.
    async fn refuse(&mut self, cause: Cause, mut responder: SendResponse<Chunk>) {
        let may_have_executed = self.call.end();
        self.inbox.fail();
        self.call.answer();
        let response = if self.is_grpc {
            grpc::without_messages(grpc::unanswered(cause, may_have_executed))
        } else {
            ending::response(cause, may_have_executed)
        };
        if let Some((mut sink, body)) = send_head(response, &mut responder)
            && !body.is_end_stream()
            && let Ok(text) = axum::body::to_bytes(body, FREE_BYTES).await
            && let Some(chunk) = Chunk::new(text, self.call)
        {
            let _ = sink.send_data(chunk, true);
        }
        // h2 remembers only so many reset streams, and closes the connection over the late frames of others.
        if cause == Cause::Memory && self.inbox.is_arriving() {
            let discard = poll_fn(|context| {
                self.inbox.receive(context);
                if self.inbox.is_arriving() { Poll::Pending } else { Poll::Ready(()) }
            });
            let _ = timeout(LINGER, discard).await;
        }
    }

    async fn send_body(&mut self, body: Body, sink: &mut SendStream<Chunk>) -> Result<(), Stop> {
        let shared = self.shared;
        let mut source = Source { body, client: &shared.client, polls: 0, turn: None };
        loop {
            let frame = poll_fn(|context| {
                self.check(context)?;
                if self.call.unwritten() <= BACKLOG_BYTES {
                    if let Poll::Ready(frame) = source.poll_frame(context) {
                        return Poll::Ready(frame.transpose().map_err(|_| Stop::Failed));
                    }
                    if self.is_interrupted() {
                        return Poll::Ready(Ok(Some(Frame::trailers(grpc::broken_off(Cause::Closing)))));
                    }
                }
                sink.poll_reset(context).map(|_| Err(Stop::Cancelled))
            });
            let (bytes, is_last) = match frame.await?.map(Frame::into_data) {
                Some(Ok(bytes)) => (bytes, source.body.is_end_stream()),
                Some(Err(other)) => {
                    let trailers = other.into_trailers().unwrap_or_default();
                    return sink.send_trailers(trailers).map_err(|_| Stop::Failed);
                }
                None => (Bytes::new(), true),
            };
            let chunk = Chunk::new(bytes, self.call).ok_or(Stop::Ended(Cause::Memory))?;
            sink.send_data(chunk, is_last).map_err(|_| Stop::Failed)?;
            if is_last {
                return Ok(());
            }
            consume_budget().await;
        }
    }

    /// Ends a response that has begun. Trailers say why, but only a reset frees what is unwritten.
    fn abandon(&self, stop: &Stop, mut sink: SendStream<Chunk>) {
        self.inbox.fail();
        match *stop {
            Stop::Ended(Cause::Memory) if self.is_grpc && self.call.unwritten() <= FREE_BYTES => {
                let _ = sink.send_trailers(grpc::broken_off(Cause::Memory));
            }
            _ => sink.send_reset(Reason::INTERNAL_ERROR),
        }
    }
}

/// The body of a response, which takes turns with the others of its connection.
struct Source<'a> {
    body: Body,
    client: &'a Client,
    polls: u8,
    turn: Option<BoxFuture<'a, ()>>,
}

impl Source<'_> {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.polls < IMMEDIATE_POLLS {
            self.polls += 1;
        } else if self.turn.is_none() {
            self.turn = self.client.wait_for_turn().map(|turn| Box::pin(turn) as _);
        }
        if let Some(turn) = &mut self.turn {
            ready!(turn.as_mut().poll(context));
        }
        let frame = Pin::new(&mut self.body).poll_frame(context);
        let is_large = |frame: &Frame<Bytes>| frame.data_ref().is_some_and(|bytes| bytes.len() > FREE_BYTES);
        if self.turn.take().is_some() && !matches!(&frame, Poll::Ready(Some(Ok(frame))) if is_large(frame)) {
            self.client.pass_turn();
        }
        frame
    }
}

/// `None` if the stream is gone.
fn send_head(response: Response, responder: &mut SendResponse<Chunk>) -> Option<(SendStream<Chunk>, Body)> {
    let (mut head, body) = response.into_parts();
    complete(&mut head.headers, &body);
    let sent = responder.send_response(Response::from_parts(head, ()), body.is_end_stream());
    let sink = sent.inspect_err(|_| responder.send_reset(Reason::INTERNAL_ERROR)).ok()?;
    Some((sink, body))
}

/// Removes the headers that HTTP/2 forbids, and adds those that hyper adds to HTTP/1.1.
fn complete(headers: &mut HeaderMap, body: &Body) {
    for name in [TE, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    for name in ["keep-alive", "proxy-connection"] {
        headers.remove(name);
    }
    if let Some(length) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
        headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    // No gRPC client looks at the date, and formatting it takes time.
    if !grpc::is_grpc(headers)
        && let Ok(now) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now()))
    {
        headers.entry(DATE).or_insert(now);
    }
}
