//! Serves an HTTP/2 connection.
//!
//! To close, it sends `GOAWAY`, and lets the requests that it has received finish. A gRPC stream may never do so, and is ended with
//! `UNAVAILABLE`, upon which its client continues on another connection.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{body::Body, extract::ConnectInfo, http::header::CONNECTION};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{
    Request, Response,
    body::{Body as HttpBody, Frame, Incoming, SizeHint},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use paxos_transports::internal::Ticket;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    body::Observed,
    grpc,
    preface::Peeked,
    session::{CLOSE_TIMEOUT, MAX_IDLE, Session},
    site::Site,
};

pub(super) const ALPN: &[&str] = &["h2", "http/1.1", "http/1.0"];

/// Clients share one connection among all their calls, and queue those above this limit.
const MAX_STREAMS: u32 = 4_096;
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// Of streams that the client has reset before they were served. It may cancel all its calls at once.
const MAX_CLIENT_RESETS: usize = MAX_STREAMS as usize;
/// Of streams that were reset because of the client's errors.
const MAX_ERROR_RESETS: usize = 1_024;
const STREAM_WINDOW: u32 = 1 << 20;
/// A few request bodies that nobody reads must not stall the others.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// Lets `GOAWAY` arrive before the end of a stream does, and a short stream finish.
const INTERRUPT_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn serve(
    stream: Peeked,
    Session { peer, site, ticket, closer, drain }: Session,
) -> hyper::Result<()> {
    let streams = Mutex::new(Streams { open: 0, busy: 0, idle_since: Instant::now() });
    let shared = Arc::new(Connection { site, ticket, streams, closing: CancellationToken::new() });
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        respond(Stream::open(&shared), request)
    });
    let mut protocol = http2::Builder::new(TokioExecutor::new());
    protocol
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_pending_accept_reset_streams(MAX_CLIENT_RESETS)
        .max_local_error_reset_streams(MAX_ERROR_RESETS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service));
    let grace = tokio::select! {
        biased;
        ended = connection.as_mut() => return ended,
        grace = closer => grace.unwrap_or(CLOSE_TIMEOUT),
        () = shared.closing.cancelled() => drain,
        () = shared.has_been_idle() => drain,
    };
    shared.closing.cancel();
    connection.as_mut().graceful_shutdown();
    timeout(grace, connection).await.unwrap_or(Ok(()))
}

async fn respond(stream: Arc<Stream>, request: Request<Incoming>) -> Result<Response<Reply>, Infallible> {
    let is_grpc = grpc::is_grpc(request.headers());
    let request = request.map(|body| {
        if body.is_end_stream() {
            stream.set_busy();
            return Body::new(body);
        }
        Body::new(Observed { body, observer: Arc::downgrade(&stream), on_drop: Stream::set_busy })
    });
    let connection = &stream.connection;
    let mut response = tokio::select! {
        biased;
        response = connection.site.respond(request) => response,
        () = stream.is_interrupted_upload(), if is_grpc => grpc::without_messages(grpc::interrupted()),
    };
    stream.set_busy();
    if response.headers_mut().remove(CONNECTION).is_some_and(|value| value == "close") {
        connection.closing.cancel();
    }
    if is_grpc {
        response = grpc::translate(response).await;
    }
    let is_grpc = is_grpc && grpc::is_grpc(response.headers());
    Ok(response.map(|body| Reply { body, stream, is_grpc, interruption: None }))
}

struct Connection {
    site: Arc<Site>,
    ticket: Ticket,
    streams: Mutex<Streams>,
    closing: CancellationToken,
}

struct Streams {
    open: usize,
    /// The open ones whose request is complete, or whose response has begun. They protect the connection from eviction.
    busy: usize,
    idle_since: Instant,
}

impl Connection {
    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn has_been_idle(&self) {
        loop {
            let now = Instant::now();
            let since = Some(self.streams()).filter(|it| it.open == 0).map_or(now, |it| it.idle_since);
            if since + MAX_IDLE <= now {
                return;
            }
            sleep_until(since + MAX_IDLE).await;
        }
    }

    async fn interruption(self: Arc<Self>) {
        self.closing.cancelled().await;
        sleep(INTERRUPT_DELAY).await;
    }
}

/// A request, until the end of its response.
struct Stream {
    connection: Arc<Connection>,
    is_busy: AtomicBool,
}

impl Stream {
    fn open(connection: &Arc<Connection>) -> Arc<Self> {
        connection.streams().open += 1;
        Arc::new(Self { connection: Arc::clone(connection), is_busy: false.into() })
    }

    fn set_busy(&self) {
        if self.is_busy.swap(true, Relaxed) {
            return;
        }
        let mut streams = self.connection.streams();
        streams.busy += 1;
        if streams.busy == 1 {
            self.connection.ticket.protect();
        }
    }

    /// Returns if the connection closes while the client is still sending. A complete request gets its answer.
    async fn is_interrupted_upload(&self) {
        if !self.is_busy.load(Relaxed) {
            Arc::clone(&self.connection).interruption().await;
        }
        if self.is_busy.load(Relaxed) {
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut streams = self.connection.streams();
        streams.open -= 1;
        if streams.open == 0 {
            streams.idle_since = Instant::now();
        }
        if *self.is_busy.get_mut() {
            streams.busy -= 1;
            if streams.busy == 0 {
                self.connection.ticket.expose();
            }
        }
    }
}

/// The body of a response.
struct Reply {
    body: Body,
    stream: Arc<Stream>,
    is_grpc: bool,
    /// Created once `body` has to wait, which most never do.
    interruption: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for Reply {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let frame = Pin::new(&mut this.body).poll_frame(context);
        if frame.is_ready() || !this.is_grpc {
            return frame;
        }
        let begin = || Box::pin(Arc::clone(&this.stream.connection).interruption()) as _;
        ready!(this.interruption.get_or_insert_with(begin).as_mut().poll(context));
        this.body = Body::empty();
        Poll::Ready(Some(Ok(Frame::trailers(grpc::interrupted()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
