//! Serves an HTTP/1.1 connection.

use std::{convert::Infallible, pin::pin, sync::Arc};

use axum::{body::Body, extract::ConnectInfo};
use hyper::{
    Request,
    body::{Body as _, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use paxos_transports::internal::Ticket;
use tokio::time::timeout;

use super::{
    body::Observed,
    preface::Peeked,
    session::{CLOSE_TIMEOUT, MAX_IDLE, Session},
};

pub(super) async fn serve(
    stream: Peeked,
    Session { peer, site, ticket, closer, .. }: Session,
) -> hyper::Result<()> {
    let ticket = Arc::new(ticket);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        let site = Arc::clone(&site);
        let request = request.map(|body| {
            if body.is_end_stream() {
                ticket.protect();
                return Body::new(body);
            }
            Body::new(Observed { body, observer: Arc::downgrade(&ticket), on_drop: Ticket::protect })
        });
        let observer = Arc::downgrade(&ticket);
        async move {
            let response = site.respond(request).await;
            Ok::<_, Infallible>(response.map(|body| Observed { body, observer, on_drop: Ticket::expose }))
        }
    });
    let mut protocol = http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(MAX_IDLE);
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service).with_upgrades());
    tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        grace = closer => {
            connection.as_mut().graceful_shutdown();
            timeout(grace.unwrap_or(CLOSE_TIMEOUT), connection).await.unwrap_or(Ok(()))
        }
    }
}
