//! A bounded pool of HTTP connections. When it is full the oldest one is closed, so idle ones lock nobody
//! out.

use std::{collections::VecDeque, convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::extract::ConnectInfo;
use hyper::{Request, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use super::site::{PoolEvent, Site};
use crate::net::{Accepted, Acceptor, Certificates, ListenerSet};

/// The maximum number of open connections to the operators' port.
pub const MAX_CONNECTIONS: usize = 64;
/// How long a connection may stay open without a complete request.
const MAX_IDLE: Duration = Duration::from_mins(2);
/// How long an evicted connection may take to finish its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

const KEEPALIVE_SECONDS: u64 = 300;

const HTTP_NEEDS_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port speaks TLS only: use https://\n";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub connections: usize,
    /// How long requests may take to finish once the server is stopped.
    pub drain: Duration,
}

impl Limits {
    pub(crate) const OPERATORS: Self = Self { connections: MAX_CONNECTIONS, drain: CLOSE_TIMEOUT };
}

pub(crate) fn acceptor(certificates: &Certificates) -> Acceptor {
    Acceptor::new(certificates, false, HTTP_NEEDS_TLS)
}

/// Serves connections until `stopped` completes, then closes them gracefully.
pub(crate) async fn serve(site: Arc<Site>, listeners: ListenerSet, limits: Limits, stopped: impl Future) {
    let mut stopped = pin!(stopped);
    let mut connections = JoinSet::new();
    // Oldest first. A sender closes its connection, within the time that it sends.
    let mut closers = VecDeque::new();
    loop {
        site.notify(PoolEvent::Open(connections.len()));
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(_) = connections.join_next() => continue,
            accepted = listeners.accept() => accepted,
        };
        let (incoming, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        if closers.len() >= limits.connections.min(2 * connections.len()) {
            closers.retain(|closer: &oneshot::Sender<Duration>| !closer.is_closed());
        }
        while connections.len() >= limits.connections {
            if closers.pop_front().is_some() {
                site.notify(PoolEvent::Evicted);
            }
            connections.join_next().await;
        }
        let (closer, closed) = oneshot::channel();
        closers.push_back(closer);
        connections.spawn(serve_connection(incoming, peer, Arc::clone(&site), closed));
    }
    drop(listeners);
    closers.into_iter().for_each(|closer| _ = closer.send(limits.drain));
    while connections.join_next().await.is_some() {}
}

async fn serve_connection(
    incoming: Box<dyn Accepted>,
    peer: SocketAddr,
    site: Arc<Site>,
    closer: oneshot::Receiver<Duration>,
) {
    incoming.configure(KEEPALIVE_SECONDS);
    let stream = match incoming.establish().await {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "HTTP: the TLS handshake failed"),
    };
    let service = service_fn(move |mut request: Request<_>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        let site = Arc::clone(&site);
        async move { Ok::<_, Infallible>(site.respond(request).await) }
    });
    let mut protocol = http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(MAX_IDLE);
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        grace = closer => {
            connection.as_mut().graceful_shutdown();
            timeout(grace.unwrap_or(CLOSE_TIMEOUT), connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;
    use crate::{net::Listeners, platform::Startup};

    async fn request(stream: &mut TcpStream) -> std::io::Result<String> {
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        let mut reply = [0; 1024];
        let read = stream.read(&mut reply).await?;
        Ok(String::from_utf8_lossy(&reply[..read]).into_owned())
    }

    #[tokio::test]
    async fn the_oldest_connection_is_closed_for_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let site = Site::starting(Startup::default());
        let (stop, stopped) = oneshot::channel::<()>();
        let server = tokio::spawn(serve(
            Arc::clone(&site),
            ListenerSet::of(Listeners::from(listener)),
            Limits::OPERATORS,
            stopped,
        ));
        let mut used = TcpStream::connect(address).await.unwrap();
        assert!(request(&mut used).await.unwrap().ends_with("ok\n"));
        let (observer, events) = std::sync::mpsc::channel();
        site.attach(axum::Router::new().fallback("ok\n"), move |event| observer.send(event).unwrap());
        let mut idle = Vec::new();
        for _ in 1..MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        // The first connection is now idle too, and is the oldest.
        let mut newest = TcpStream::connect(address).await.unwrap();
        assert!(request(&mut newest).await.unwrap().ends_with("ok\n"));
        assert_eq!(used.read(&mut [0]).await.unwrap_or(0), 0);
        let seen: Vec<_> = events.try_iter().skip_while(|event| *event != PoolEvent::Evicted).collect();
        assert_eq!(seen, [PoolEvent::Evicted, PoolEvent::Open(MAX_CONNECTIONS)]);
        drop(stop);
        server.await.unwrap();
        for mut stream in idle {
            assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
        }
    }
}
