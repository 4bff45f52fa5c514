//! A bounded pool of HTTP connections. When it is full the oldest one is closed, so idle ones lock nobody
//! out.

use std::{collections::VecDeque, convert::Infallible, pin::pin, sync::Arc, time::Duration};

use hyper::{Request, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use super::{login::Peer, site::Site};
use crate::net::{Accepted, ListenerSet};

/// The maximum number of open HTTP connections.
pub const MAX_CONNECTIONS: usize = 64;
/// How long a connection may stay open without a complete request.
const MAX_IDLE: Duration = Duration::from_mins(2);
/// How long a closing connection may take to finish its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves connections until `stopped` completes, then closes them gracefully.
pub(crate) async fn serve(site: Arc<Site>, listeners: ListenerSet, stopped: impl Future) {
    let mut stopped = pin!(stopped);
    let mut connections = JoinSet::new();
    // Oldest first. Dropping a sender closes its connection.
    let mut closers = VecDeque::new();
    loop {
        if let Some(metrics) = site.metrics() {
            metrics.http_connections.set(connections.len() as u64);
        }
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
        closers.retain(|closer: &oneshot::Sender<()>| !closer.is_closed());
        while connections.len() >= MAX_CONNECTIONS {
            if closers.pop_front().is_some()
                && let Some(metrics) = site.metrics()
            {
                metrics.http_evicted.increment();
            }
            connections.join_next().await;
        }
        let (closer, closed) = oneshot::channel();
        closers.push_back(closer);
        connections.spawn(serve_connection(incoming, Peer(peer), Arc::clone(&site), closed));
    }
    drop((listeners, closers));
    while connections.join_next().await.is_some() {}
}

async fn serve_connection(
    incoming: Box<dyn Accepted>,
    peer: Peer,
    site: Arc<Site>,
    closer: oneshot::Receiver<()>,
) {
    let stream = match incoming.establish().await {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "HTTP: the TLS handshake failed"),
    };
    let service = service_fn(move |mut request: Request<_>| {
        request.extensions_mut().insert(peer);
        let site = Arc::clone(&site);
        async move { Ok::<_, Infallible>(site.respond(request).await) }
    });
    let mut protocol = http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(MAX_IDLE);
    let mut connection = pin!(protocol.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        _ = closer => {
            connection.as_mut().graceful_shutdown();
            timeout(CLOSE_TIMEOUT, connection).await.unwrap_or(Ok(()))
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
    use crate::{
        net::Listeners,
        platform::Startup,
        server::{Server, tests::settings},
        settings::Options,
    };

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
        let site = Site::starting(Arc::new(Startup::new()));
        let (stop, stopped) = oneshot::channel::<()>();
        let server =
            tokio::spawn(serve(Arc::clone(&site), ListenerSet::of(Listeners::from(listener)), stopped));
        let mut used = TcpStream::connect(address).await.unwrap();
        assert!(request(&mut used).await.unwrap().ends_with("ok\n"));
        site.attach(&Arc::new(Server::new(settings(), Options::default(), Vec::new())));
        let metrics = site.metrics().unwrap();
        let mut idle = Vec::new();
        for _ in 1..MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        // The first connection is now idle too, and is the oldest.
        let mut newest = TcpStream::connect(address).await.unwrap();
        assert!(request(&mut newest).await.unwrap().ends_with("ok\n"));
        assert_eq!(used.read(&mut [0]).await.unwrap_or(0), 0);
        assert_eq!((metrics.http_connections.get(), metrics.http_evicted.get()), (MAX_CONNECTIONS as u64, 1));
        drop(stop);
        server.await.unwrap();
        for mut stream in idle {
            assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
        }
    }
}
