//! Accepts the streams of a connection, and closes it.
//!
//! To close, it sends `GOAWAY`, and lets the requests that it has received finish. A gRPC stream may never do
//! so, and is interrupted.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use h2::server::{Builder, Connection};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    socket::Paced,
    stream::{self, Shared},
};
use crate::http::{
    budget::{Call, Chunk, Client, Protocol},
    preface::Peeked,
    session::{CLOSE_TIMEOUT, MAX_HEADER_BYTES, MAX_IDLE, Session},
};

pub(crate) const ALPN: &[&str] = &["h2", "http/1.1", "http/1.0"];

/// Clients share one connection among all their calls, and queue those above this limit.
const MAX_STREAMS: u32 = 4_096;
/// Of streams that were reset because of the client's errors.
const MAX_ERROR_RESETS: usize = 1_024;
/// The largest message that tonic accepts by default needs only one round trip.
const STREAM_WINDOW: u32 = 4 << 20;
/// More than a port's budget, so that requests that nobody reads never stall the others.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// Lets `GOAWAY` arrive before the end of a stream does, and a short stream finish.
const INTERRUPT_DELAY: Duration = Duration::from_millis(500);
/// The last calls end this long before their connection does, which a client would report as `UNAVAILABLE`.
const LAST_WORDS: Duration = Duration::from_millis(250);

pub(crate) async fn serve(
    stream: Peeked,
    Session { peer, site, clients, ticket, mut closer, drain }: Session,
) -> Result<(), h2::Error> {
    let shared = Arc::new(Shared {
        site,
        client: clients.add(peer, Protocol::Http2, ticket),
        closing: CancellationToken::new(),
        is_interrupted: false.into(),
        is_overdue: false.into(),
    });
    let client = &shared.client;
    let bytes_read = AtomicUsize::new(0);
    let handshake = timeout(MAX_IDLE, settings().handshake(Paced { stream, bytes_read: &bytes_read }));
    let mut connection = tokio::select! {
        biased;
        opened = handshake => match opened {
            Ok(connection) => connection?,
            Err(_) => return Ok(()),
        },
        _ = &mut closer => return Ok(()),
    };
    let grace = tokio::select! {
        biased;
        ended = accept(&mut connection, &bytes_read, &shared) => return ended,
        () = client.disconnect.cancelled() => return Ok(()),
        grace = closer => grace.unwrap_or(CLOSE_TIMEOUT),
        () = shared.closing.cancelled() => drain,
        () = has_been_idle(client) => drain,
    };
    connection.graceful_shutdown();
    tokio::select! {
        biased;
        ended = accept(&mut connection, &bytes_read, &shared) => ended,
        () = client.disconnect.cancelled() => Ok(()),
        () = wind_down(&shared, grace) => Ok(()),
    }
}

fn settings() -> Builder {
    let mut settings = Builder::new();
    settings
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_BYTES)
        // Either side may reset all calls at once. Late frames of a forgotten one count as the client's errors.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_concurrent_reset_streams(MAX_STREAMS as usize)
        .max_local_error_reset_streams(Some(MAX_ERROR_RESETS))
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    settings
}

/// Drives the connection until it ends. Cancel safe.
async fn accept(
    connection: &mut Connection<Paced<'_>, Chunk>,
    bytes_read: &AtomicUsize,
    shared: &Arc<Shared>,
) -> Result<(), h2::Error> {
    let mut accepting = pin!(async {
        while let Some((request, response)) = connection.accept().await.transpose()? {
            let call = Call::begin(&shared.client, &request);
            tokio::spawn(stream::serve(Arc::clone(shared), call, request, response));
        }
        Ok(())
    });
    poll_fn(|context| {
        bytes_read.store(0, Relaxed);
        accepting.as_mut().poll(context)
    })
    .await
}

async fn has_been_idle(client: &Client) {
    loop {
        let now = Instant::now();
        let due = client.idle_since().unwrap_or(now) + MAX_IDLE;
        if due <= now {
            return;
        }
        sleep_until(due).await;
    }
}

/// Returns after `grace`.
async fn wind_down(shared: &Shared, grace: Duration) {
    let overdue = Instant::now() + grace.saturating_sub(LAST_WORDS);
    let interrupted = overdue.min(Instant::now() + INTERRUPT_DELAY);
    for (due, stage) in [(interrupted, &shared.is_interrupted), (overdue, &shared.is_overdue)] {
        sleep_until(due).await;
        stage.store(true, Relaxed);
        shared.client.calls().iter().for_each(|call| call.wake());
    }
    sleep(LAST_WORDS).await;
}
