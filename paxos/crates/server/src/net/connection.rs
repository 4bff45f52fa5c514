//! A client's connection, for a program that speaks its own protocol.

use std::{
    error::Error,
    fmt, io,
    net::SocketAddr,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use paxos_transports::internal::Ticket;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    pool::{Admitted, CLOSE_TIMEOUT},
    socket::Duplex,
};

pub(crate) type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// A client's connection, after any TLS handshake; see [`Ports::accept`](crate::node::Ports::accept).
pub struct Connection {
    stream: Box<dyn Duplex>,
    peer: SocketAddr,
    /// Protected once the client has sent something.
    ticket: Ticket,
    is_protected: bool,
    draining: CancellationToken,
}

impl Connection {
    /// The client's address.
    pub const fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The protocol that TLS has [negotiated](crate::net::Acceptor::with_alpn).
    pub fn alpn_protocol(&self) -> Option<String> {
        self.stream.alpn_protocol()
    }

    /// Completes when the connection must read nothing new, answer what it has received, and end. The node is shutting
    /// down then, or needs its place for another.
    pub fn draining(&self) -> impl Future<Output = ()> + Send + Unpin + use<> {
        Box::pin(self.draining.clone().cancelled_owned())
    }
}

/// Passes a connection to `handle` once `ready` has a value, and closes it without one.
pub(crate) async fn serve<R, F: Future<Output = Outcome>>(
    Admitted { incoming, peer, ticket, mut closer }: Admitted,
    ready: impl Future<Output = Option<R>>,
    handle: impl FnOnce(R, Connection) -> F,
) -> Outcome {
    let open = async {
        let replica = ready.await.ok_or_else(|| io::Error::other("the node is not ready"))?;
        incoming.establish().await.map(|stream| (replica, stream))
    };
    let (replica, stream) = tokio::select! {
        biased;
        _ = &mut closer => return Ok(()),
        opened = open => opened?,
    };
    let draining = CancellationToken::new();
    let connection = Connection { stream, peer, ticket, is_protected: false, draining: draining.clone() };
    let mut served = pin!(handle(replica, connection));
    tokio::select! {
        biased;
        grace = closer => {
            draining.cancel();
            timeout(grace.unwrap_or(CLOSE_TIMEOUT), served).await?
        }
        ended = &mut served => ended,
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, to);
        if read.is_ready() && !self.is_protected {
            self.ticket.protect();
            self.is_protected = true;
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}
