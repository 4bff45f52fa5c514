//! Listeners and connections as the servers use them, whichever network carries the bytes.

use std::{
    fmt::Debug,
    future::pending,
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::{BoxFuture, select_all};
use paxos_transports::tcp::Stream;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, Ready},
    time::sleep,
};

/// How often a connection with unread input is checked for a close.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The kind of listener that accepted a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerKind {
    /// Plaintext.
    #[default]
    Plain,
    /// TLS.
    Tls,
}

/// An established connection.
pub trait Duplex: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Writes as much as possible without blocking.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Ready when [`try_write`](Self::try_write) may make progress.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Waits until the other side has closed its end, without consuming input.
    fn closed_by_peer(&self) -> BoxFuture<'_, ()>;

    /// The protocol that TLS has [negotiated](crate::net::Acceptor::with_alpn).
    fn alpn_protocol(&self) -> Option<String> {
        None
    }
}

impl Duplex for Stream {
    fn alpn_protocol(&self) -> Option<String> {
        Self::alpn_protocol(self)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Self::try_write(self, bytes)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_write_ready(context)
    }

    fn closed_by_peer(&self) -> BoxFuture<'_, ()> {
        let socket = self.socket();
        Box::pin(async move {
            while let Ok(1..) = socket.peek(&mut [0]).await {
                // The FIN is behind unread data.
                if socket.ready(Interest::READABLE).await.is_ok_and(Ready::is_read_closed) {
                    return;
                }
                sleep(CLOSE_POLL_INTERVAL).await;
            }
        })
    }
}

/// An accepted connection, before any TLS handshake.
pub trait Accepted: Send {
    /// The kind of listener that accepted it.
    fn kind(&self) -> ListenerKind;

    /// The address to which the client has connected.
    fn local_address(&self) -> Option<SocketAddr>;

    /// The file descriptor; -1 if there is none.
    fn descriptor(&self) -> i32;

    /// Sends `reply` to a client that will not be served, if it can read it.
    fn reject(&self, reply: &[u8]);

    /// Enables TCP keepalive, unless `keepalive_seconds` is 0. Every connection has `TCP_NODELAY` already.
    fn configure(&self, keepalive_seconds: u64);

    /// Performs the TLS handshake, if the listener speaks TLS.
    fn establish(self: Box<Self>) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>>;
}

/// A bound port.
pub trait Listener: Debug + Send + Sync {
    /// The next connection and its peer's address. Cancel safe.
    fn next(&self) -> BoxFuture<'_, io::Result<(Box<dyn Accepted>, SocketAddr)>>;
}

/// The listeners of one service. It may have none.
#[derive(Debug, Default)]
pub struct ListenerSet(Vec<Box<dyn Listener>>);

/// A set with one listener.
pub fn listener_set(listener: impl Listener + 'static) -> ListenerSet {
    ListenerSet(vec![Box::new(listener)])
}

impl ListenerSet {
    pub(crate) fn push(&mut self, listener: Box<dyn Listener>) {
        self.0.push(listener);
    }

    /// The next connection from any listener, and its peer's address. Cancel safe.
    pub async fn accept(&self) -> io::Result<(Box<dyn Accepted>, SocketAddr)> {
        if self.0.is_empty() {
            return pending().await;
        }
        // A random order keeps a flood on one port from starving the others.
        let (last, first) = self.0.split_at(fastrand::usize(..self.0.len()));
        let accepts: Vec<_> = first.iter().chain(last).map(|listener| listener.next()).collect();
        select_all(accepts).await.0
    }
}
