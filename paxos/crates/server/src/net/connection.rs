//! A client's connection, for a program that speaks its own protocol.

use std::{
    error::Error,
    fmt, io,
    net::SocketAddr,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use paxos_transports::internal::Ticket;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    sync::oneshot,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    pool::{Admitted, CLOSE_TIMEOUT},
    socket::Duplex,
};

/// A connection that has ended is closed once its client has sent nothing for this long, or after
/// [`MAX_LINGER`].
const QUIET_TIME: Duration = Duration::from_millis(250);
const MAX_LINGER: Duration = Duration::from_secs(5);

type Stream = Box<dyn Duplex>;
pub(crate) type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// A client's connection, after any TLS handshake; see [`Ports::accept`](crate::node::Ports::accept).
pub struct Connection {
    /// Present until the drop, which sends the stream back to be closed.
    stream: Option<(Stream, oneshot::Sender<Stream>)>,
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
        self.stream.as_ref()?.0.alpn_protocol()
    }

    /// Completes when the connection must read nothing new, answer what it has received, and end. The node is
    /// shutting down then, or needs its place for another.
    pub fn draining(&self) -> impl Future<Output = ()> + Send + Unpin + use<> {
        Box::pin(self.draining.clone().cancelled_owned())
    }

    fn stream(&mut self) -> Pin<&mut dyn Duplex> {
        Pin::new(&mut *self.stream.as_mut().expect("only the drop takes it").0)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some((stream, closer)) = self.stream.take() {
            let _ = closer.send(stream);
        }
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
    let (sender, mut returned) = oneshot::channel();
    let stream = Some((stream, sender));
    let connection = Connection { stream, peer, ticket, is_protected: false, draining: draining.clone() };
    let mut served = pin!(async {
        let outcome = handle(replica, connection).await;
        if let Ok(stream) = returned.try_recv() {
            let _ = timeout(MAX_LINGER, linger(stream)).await;
        }
        outcome
    });
    tokio::select! {
        biased;
        grace = closer => {
            draining.cancel();
            timeout(grace.unwrap_or(CLOSE_TIMEOUT), served).await?
        }
        ended = &mut served => ended,
    }
}

/// Closing a socket with unread data resets the connection, and the client would lose the last replies.
async fn linger(mut stream: Stream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut discarded = vec![0; 16 << 10];
    while timeout(QUIET_TIME, stream.read(&mut discarded)).await?? > 0 {}
    Ok(())
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self.stream().poll_read(cx, to);
        if read.is_ready() && !self.is_protected {
            self.ticket.protect();
            self.is_protected = true;
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("peer", &self.peer).finish_non_exhaustive()
    }
}
