//! Serves an HTTP/1.1 connection.

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, extract::ConnectInfo};
use bytes::Bytes;
use hyper::{
    Request, Response,
    body::{Body as HttpBody, Frame, Incoming, SizeHint},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use paxos::internal::service::holding_results;
use tokio::{runtime::Handle, time::timeout};

use super::{
    budget::{Call, Chunk, Meter, Protocol, in_turns},
    ending::{self, Cause, LINGER},
    preface::Peeked,
    session::{CLOSE_TIMEOUT, MAX_HEADER_BYTES, MAX_IDLE, Session},
    site::Site,
};

pub(super) async fn serve(
    stream: Peeked,
    Session { peer, site, clients, ticket, closer, .. }: Session,
) -> hyper::Result<()> {
    let client = clients.add(peer, Protocol::Http1, ticket);
    let disconnect = client.disconnect.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        respond(Arc::clone(&site), Call::begin(&client, &request), request)
    });
    let mut protocol = http1::Builder::new();
    // Without vectored writes, hyper would copy each chunk into a buffer that the budget does not see.
    protocol.timer(TokioTimer::new()).header_read_timeout(MAX_IDLE).writev(true);
    protocol.max_buf_size(MAX_HEADER_BYTES as usize);
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service).with_upgrades());
    tokio::select! {
        biased;
        ended = poll_fn(|context| holding_results(|| connection.as_mut().poll(context))) => ended,
        () = disconnect.cancelled() => Ok(()),
        grace = closer => {
            connection.as_mut().graceful_shutdown();
            timeout(grace.unwrap_or(CLOSE_TIMEOUT), connection).await.unwrap_or(Ok(()))
        }
    }
}

async fn respond(
    site: Arc<Site>,
    call: Arc<Call>,
    request: Request<Incoming>,
) -> Result<Response<Reply>, Infallible> {
    let request = request.map(|body| {
        if body.is_end_stream() {
            call.execute();
            return Body::empty();
        }
        let meter = Meter::plain(Arc::clone(&call), body.size_hint().lower());
        Body::new(Upload { body: Some(body), meter })
    });
    let handler = pin!(site.respond(request));
    let client = Arc::clone(&call.client);
    let mut handler = pin!(in_turns(&client.budget, handler));
    let response = poll_fn(|context| {
        call.register(context.waker());
        if call.has_ended() { Poll::Ready(None) } else { handler.as_mut().poll(context).map(Some) }
    });
    let response = response.await.filter(|_| !call.has_ended());
    let response = response.unwrap_or_else(|| ending::response(Cause::Memory, call.end()));
    call.answer();
    Ok(response.map(|body| Reply { body, call }))
}

/// The body of a request.
struct Upload {
    /// Present until the drop.
    body: Option<Incoming>,
    meter: Meter,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body: Some(body), meter } = self.get_mut() else { return Poll::Ready(None) };
        let frame = Pin::new(&mut *body).poll_frame(context);
        if frame.is_pending() {
            meter.starved();
        }
        let admitted = match ready!(frame).transpose()?.map(Frame::into_data) {
            Some(Ok(chunk)) => meter.admit(chunk, 0).map(|chunk| Some(Frame::data(chunk))),
            Some(Err(trailers)) => Some(Some(trailers)),
            None => meter.completed().then_some(None),
        };
        Poll::Ready(admitted.ok_or(ending::Interrupted)?.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_default(Incoming::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.meter.abandoned();
        // Closing a socket with unread data resets the connection, and the client would not learn why.
        if let Some(mut body) = self.body.take().filter(|_| self.meter.call().has_ended())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                let discard = async {
                    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
                    }
                };
                timeout(LINGER, discard).await
            });
        }
    }
}

/// The body of a response.
struct Reply {
    body: Body,
    call: Arc<Call>,
}

impl HttpBody for Reply {
    type Data = Chunk;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Self::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()? else {
            return Poll::Ready(None);
        };
        let frame = match frame.into_data() {
            Ok(bytes) => Frame::data(Chunk::new(bytes, &self.call).ok_or(ending::Interrupted)?),
            Err(other) => Frame::trailers(other.into_trailers().unwrap_or_default()),
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
