//! Listeners: a service accepts plaintext connections, TLS connections, or both on separate ports.

use std::{future::pending, io, net::SocketAddr, time::Duration};

use futures_util::future::OptionFuture;
use paxos_transports::tcp::Stream;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::certificates::Certificates;

/// The time limit for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// The kind of listener that accepted a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerKind {
    /// Plaintext.
    #[default]
    Plain,
    /// TLS.
    Tls,
}

/// The plaintext and TLS listeners of one service.
#[derive(Debug)]
pub struct Listeners {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Acceptor)>,
}

/// The settings of a TLS listener.
#[derive(Clone, Debug)]
struct Acceptor {
    certificates: Certificates,
    client_auth: bool,
    /// Sent to clients that speak plaintext, in the service's own protocol.
    plaintext_reply: &'static str,
}

impl From<TcpListener> for Listeners {
    fn from(plain: TcpListener) -> Self {
        Self { plain: Some(plain), tls: None }
    }
}

impl Listeners {
    /// An optional plaintext listener, and no TLS listener.
    pub fn new(plain: Option<TcpListener>) -> Self {
        Self { plain, tls: None }
    }

    /// Adds a TLS listener. Clients that speak plaintext to it receive `plaintext_reply`.
    #[must_use]
    pub fn with_tls(
        self,
        listener: TcpListener,
        certificates: Certificates,
        client_auth: bool,
        plaintext_reply: &'static str,
    ) -> Self {
        Self { tls: Some((listener, Acceptor { certificates, client_auth, plaintext_reply })), ..self }
    }

    /// Accepts the next connection from either listener.
    pub async fn accept(&self) -> io::Result<(Incoming, SocketAddr)> {
        let plain = OptionFuture::from(self.plain.as_ref().map(TcpListener::accept));
        let tls = OptionFuture::from(self.tls.as_ref().map(|(listener, _)| listener.accept()));
        let ((socket, peer), acceptor) = tokio::select! {
            Some(accepted) = plain => (accepted?, None),
            Some(accepted) = tls => (accepted?, self.tls.as_ref().map(|(_, acceptor)| acceptor.clone())),
            else => pending().await,
        };
        Ok((Incoming { socket, acceptor }, peer))
    }
}

/// An accepted connection, before any TLS handshake.
#[derive(Debug)]
pub struct Incoming {
    socket: TcpStream,
    acceptor: Option<Acceptor>,
}

impl Incoming {
    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The kind of listener that accepted the connection.
    pub fn kind(&self) -> ListenerKind {
        if self.acceptor.is_some() { ListenerKind::Tls } else { ListenerKind::Plain }
    }

    /// Sends `reply` to a client that will not be served. TLS clients could not read it and get nothing.
    pub fn reject(&self, reply: &[u8]) {
        if self.acceptor.is_none() {
            let _ = self.socket.try_write(reply);
        }
    }

    /// Performs the TLS handshake, if the connection came from a TLS listener.
    pub async fn handshake(self) -> io::Result<Stream> {
        let Self { socket, acceptor } = self;
        let Some(acceptor) = acceptor else { return Ok(socket.into()) };
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await?
    }
}

impl Acceptor {
    async fn accept(self, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [TLS_HANDSHAKE];
        socket.peek(&mut first).await?;
        if first == [TLS_HANDSHAKE] {
            return self.certificates.accept(socket, self.client_auth).await;
        }
        let _ = socket.try_write(self.plaintext_reply.as_bytes());
        // Closing a socket with unread data resets the connection, and the reply would be lost.
        let _ = socket.try_read(&mut [0; 4 << 10]);
        Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not speak TLS"))
    }
}
