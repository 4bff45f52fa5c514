//! The bounded set of a port's connections. When it is full, a new one replaces one that is not protected, or
//! else the oldest.

use std::{collections::VecDeque, net::SocketAddr, pin::pin, time::Duration};

use paxos_transports::internal::{Evictable, Ticket};
use tokio::{sync::oneshot, task::JoinSet};

use super::socket::{Accepted, ListenerSet};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
const KEEPALIVE_SECONDS: u64 = 300;
/// How long an evicted connection may take to finish its response.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A change in the connections of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PoolEvent {
    /// This many are open now.
    Open(usize),
    /// One was closed in favor of a newer one.
    Evicted,
}

pub(crate) struct Pool {
    /// That of the protocol, for the log.
    pub(crate) name: &'static str,
    pub(crate) listeners: ListenerSet,
    pub(crate) max_connections: usize,
    /// How long requests may take to finish once the server is stopped.
    pub(crate) drain: Duration,
}

/// A new connection in the pool.
pub(crate) struct Admitted {
    pub(crate) incoming: Box<dyn Accepted>,
    pub(crate) peer: SocketAddr,
    /// Unless it is protected, the connection's task may be dropped.
    pub(crate) ticket: Ticket,
    /// Receives the time within which to close gracefully. If its sender is dropped, that is
    /// [`CLOSE_TIMEOUT`].
    pub(crate) closer: oneshot::Receiver<Duration>,
}

impl Pool {
    /// Serves each connection in a task until `stopped` completes, then closes them gracefully.
    pub(crate) async fn run<F: Future<Output = ()> + Send + 'static>(
        self,
        stopped: impl Future,
        notify: impl Fn(PoolEvent),
        serve: impl Fn(Admitted) -> F,
    ) {
        let Self { name, listeners, max_connections, drain } = self;
        let mut stopped = pin!(stopped);
        let mut connections = JoinSet::new();
        // Oldest first.
        let mut closers = VecDeque::new();
        let idle = Evictable::default();
        loop {
            notify(PoolEvent::Open(connections.len()));
            let accepted = tokio::select! {
                biased;
                _ = &mut stopped => break,
                Some(_) = connections.join_next() => continue,
                accepted = listeners.accept() => accepted,
            };
            let (incoming, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for {name}");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            if closers.len() >= max_connections.min(2 * connections.len()) {
                closers.retain(|closer: &oneshot::Sender<Duration>| !closer.is_closed());
            }
            while connections.len() >= max_connections {
                let evicted = tokio::select! {
                    biased;
                    _ = connections.join_next() => continue,
                    evicted = idle.evict() => evicted,
                };
                if evicted.is_some() || closers.pop_front().is_some() {
                    notify(PoolEvent::Evicted);
                }
                connections.join_next().await;
            }
            incoming.configure(KEEPALIVE_SECONDS);
            let (close, closer) = oneshot::channel();
            closers.push_back(close);
            connections
                .spawn(idle.add(peer.ip(), |ticket| serve(Admitted { incoming, peer, ticket, closer })));
        }
        drop(listeners);
        closers.into_iter().for_each(|closer| _ = closer.send(drain));
        while connections.join_next().await.is_some() {}
    }
}
