//! Serves the connections of an HTTP port. One is protected in its [pool](Pool) while it has a complete
//! request.

use std::{io, sync::Arc, time::Duration};

use axum::BoxError;
use tokio::time::timeout;

use super::{
    budget::{Budget, Clients},
    http1, http2,
    preface::Peeked,
    session::{MAX_IDLE, Session},
    site::Site,
};
use crate::net::{
    Accepted, Acceptor, Certificates, ListenerSet,
    pool::{Admitted, CLOSE_TIMEOUT, Pool},
};

/// The maximum number of open connections to the operators' port.
pub const MAX_CONNECTIONS: usize = 64;

const HTTP_NEEDS_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port speaks TLS only: use https://\n";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub connections: usize,
    /// How long requests may take to finish once the server is stopped.
    pub drain: Duration,
    pub allows_http2: bool,
}

impl Limits {
    pub(crate) const OPERATORS: Self =
        Self { connections: MAX_CONNECTIONS, drain: CLOSE_TIMEOUT, allows_http2: false };

    pub(crate) fn acceptor(&self, certificates: &Certificates) -> Acceptor {
        let protocols = if self.allows_http2 { http2::ALPN } else { &[] };
        Acceptor::new(certificates, false, HTTP_NEEDS_TLS).with_alpn(protocols)
    }
}

/// Serves connections until `stopped` completes, then closes them gracefully.
pub(crate) async fn serve(
    site: Arc<Site>,
    listeners: ListenerSet,
    limits: Limits,
    budget: Arc<Budget>,
    stopped: impl Future,
) {
    let Limits { connections: max_connections, drain, allows_http2 } = limits;
    let clients = Clients::new(budget);
    let serve = |Admitted { incoming, peer, ticket, closer }| {
        serve_connection(
            incoming,
            Session { peer, site: Arc::clone(&site), clients: Arc::clone(&clients), ticket, closer, drain },
            allows_http2,
        )
    };
    let pool = Pool { name: "HTTP", listeners, max_connections, drain };
    tokio::select! {
        biased;
        () = pool.run(stopped, |event| site.notify(event), serve) => {}
        never = clients.shed() => match never {},
    }
}

async fn serve_connection(incoming: Box<dyn Accepted>, mut session: Session, allows_http2: bool) {
    let open = async { timeout(MAX_IDLE, Peeked::read(incoming.establish().await?)).await? };
    let opened: io::Result<Peeked> = tokio::select! {
        biased;
        opened = open => opened,
        _ = &mut session.closer => return,
    };
    let ended = match opened {
        Ok(stream) if allows_http2 && stream.is_http2() => {
            http2::serve(stream, session).await.map_err(BoxError::from)
        }
        Ok(stream) => http1::serve(stream, session).await.map_err(BoxError::from),
        Err(error) => return tracing::debug!(%error, "an HTTP connection has ended before its first request"),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, net::SocketAddr};

    use axum::{Router, body::Body, routing::get};
    use futures_util::FutureExt as _;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        net::{Listeners, pool::PoolEvent, socket::listener_set},
        platform::Startup,
    };

    fn budget() -> Arc<Budget> {
        Budget::new(1 << 20, Arc::default(), "")
    }

    async fn send(address: SocketAddr, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(text.as_bytes()).await.unwrap();
        stream
    }

    async fn receive(stream: &mut TcpStream) -> String {
        let mut reply = [0; 1024];
        let read = stream.read(&mut reply).await.unwrap();
        String::from_utf8_lossy(&reply[..read]).into_owned()
    }

    #[tokio::test]
    async fn connections_without_a_complete_request_make_way_and_end_no_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let site = Site::starting(Startup::default());
        let finish = CancellationToken::new();
        let finished = finish.clone();
        let download = async || {
            Body::from_stream(finished.cancelled_owned().map(|()| Ok::<_, Infallible>("end")).into_stream())
        };
        let routes = Router::new().route("/download", get(download)).fallback(async |_: String| "ok\n");
        site.attach(routes, |event| assert!(!matches!(event, PoolEvent::Open(5..))));
        let limits = Limits { connections: 4, ..Limits::OPERATORS };
        tokio::spawn(serve(
            site,
            listener_set(Listeners::from(listener)),
            limits,
            budget(),
            std::future::pending::<()>(),
        ));

        let mut download = send(address, "GET /download HTTP/1.1\r\n\r\n").await;
        assert!(receive(&mut download).await.starts_with("HTTP/1.1 200"));
        let mut strangers = Vec::new();
        for text in ["", "GET /", "GET / HTTP/1.1\r\n\r\n", "POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n"] {
            for _ in 0..8 {
                strangers.push(send(address, text).await);
            }
            assert!(receive(&mut send(address, "GET /livez HTTP/1.1\r\n\r\n").await).await.ends_with("ok\n"));
        }
        finish.cancel();
        assert!(receive(&mut download).await.contains("end"));
    }

    #[tokio::test]
    async fn the_oldest_connection_makes_way_if_all_are_busy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let site = Site::starting(Startup::default());
        let endless =
            async || Body::from_stream(futures_util::stream::pending::<Result<String, Infallible>>());
        let (events, seen) = std::sync::mpsc::channel();
        site.attach(Router::new().route("/endless", get(endless)), move |event| _ = events.send(event));
        let limits = Limits { connections: 2, ..Limits::OPERATORS };
        let listeners = listener_set(Listeners::from(listener));
        tokio::spawn(serve(site, listeners, limits, budget(), std::future::pending::<()>()));

        let mut streams = Vec::new();
        for _ in 0..3 {
            let mut stream = send(address, "GET /endless HTTP/1.1\r\n\r\n").await;
            assert!(receive(&mut stream).await.starts_with("HTTP/1.1 200"));
            streams.push(stream);
        }
        assert_eq!(receive(&mut streams[0]).await, "");
        assert_eq!(seen.try_iter().filter(|event| matches!(event, PoolEvent::Evicted)).count(), 1);
    }
}
