//! The HTTP connections: a fixed number. When all are taken the oldest makes room, so that idle ones keep nobody out.

use std::{collections::VecDeque, pin::pin, time::Duration};

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use crate::{
    net::{Incoming as Guest, Listeners as Doors},
    server::Metrics,
};

/// How many HTTP connections may be open at once.
pub const MAX_CONNECTIONS: usize = 64;
/// How long a connection may stand open without a whole request.
const MAX_IDLE: Duration = Duration::from_mins(2);
/// How long a connection that is to end may take for the reply that is under way.
const MAX_GOODBYE: Duration = Duration::from_secs(1);
/// The pause after a connection could not be accepted.
const PAUSE: Duration = Duration::from_millis(50);

/// Serves connections until `stopped`, then lets them end.
pub(super) async fn serve(
    doors: Doors,
    router: Router,
    metrics: &Metrics,
    stopped: impl Future<Output = ()>,
) {
    let mut stopped = pin!(stopped);
    let mut connections = JoinSet::new();
    // Tells each of them to end, the oldest first.
    let mut goodbyes = VecDeque::new();
    loop {
        metrics.http_connections.set(connections.len() as u64);
        let accepted = tokio::select! {
            () = &mut stopped => break,
            Some(_) = connections.join_next() => continue,
            accepted = doors.accept() => accepted,
        };
        let guest = match accepted {
            Ok((guest, _)) => guest,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        goodbyes.retain(|goodbye: &oneshot::Sender<()>| !goodbye.is_closed());
        while connections.len() >= MAX_CONNECTIONS {
            if goodbyes.pop_front().is_some() {
                metrics.http_evicted.increment();
            }
            connections.join_next().await;
        }
        let (goodbye, told) = oneshot::channel();
        goodbyes.push_back(goodbye);
        connections.spawn(converse(guest, router.clone(), told));
    }
    drop((doors, goodbyes));
    while connections.join_next().await.is_some() {}
}

/// Serves one connection until it ends, or `goodbye` comes or its sender is gone.
async fn converse(guest: Guest, router: Router, goodbye: oneshot::Receiver<()>) {
    let stream = match guest.enter().await {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "no HTTP with TLS"),
    };
    let mut protocol = http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(MAX_IDLE);
    let mut connection =
        pin!(protocol.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = goodbye => {
            connection.as_mut().graceful_shutdown();
            timeout(MAX_GOODBYE, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection broke");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::routing::get;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    async fn ask(stream: &mut TcpStream) -> std::io::Result<String> {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        let mut reply = [0; 1024];
        let read = stream.read(&mut reply).await?;
        Ok(String::from_utf8_lossy(&reply[..read]).into_owned())
    }

    #[tokio::test]
    async fn the_oldest_connection_makes_room_for_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let metrics = Arc::new(Metrics::new([]));
        let (stop, stopped) = oneshot::channel::<()>();
        let server = tokio::spawn({
            let metrics = Arc::clone(&metrics);
            async move {
                let router = Router::new().route("/", get(|| async { "here" }));
                let stopped = async move { drop(stopped.await) };
                serve(listener.into(), router, &metrics, stopped).await;
            }
        });
        let mut used = TcpStream::connect(address).await.unwrap();
        assert!(ask(&mut used).await.unwrap().ends_with("here"));
        let mut idle = Vec::new();
        for _ in 1..MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        // The first one is idle too by now, and the oldest.
        let mut newest = TcpStream::connect(address).await.unwrap();
        assert!(ask(&mut newest).await.unwrap().ends_with("here"));
        assert_eq!(used.read(&mut [0]).await.unwrap_or(0), 0);
        assert_eq!((metrics.http_connections.get(), metrics.http_evicted.get()), (MAX_CONNECTIONS as u64, 1));
        drop(stop);
        server.await.unwrap();
        for mut stream in idle {
            assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
        }
    }
}
