//! Listeners: a service accepts plaintext connections, TLS connections, or both on separate ports.

use std::{future::pending, io, net::SocketAddr, os::fd::AsRawFd as _, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, OptionFuture};
use paxos_transports::{internal::Warnings, tcp::Stream};
use rustix::net::sockopt;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{
    certificates::Certificates,
    socket::{Accepted, Duplex, Listener, ListenerKind},
};

/// The time limit for a TLS handshake. When all clients reconnect at once to a busy node, each round trip
/// waits for the work of all the others, and a client that is cut off only adds to that work.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// The plaintext and TLS listeners of one service.
#[derive(Debug)]
pub struct Listeners {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Acceptor)>,
}

/// The settings of a TLS listener.
#[derive(Clone, Debug)]
pub struct Acceptor {
    certificates: Certificates,
    client_auth: bool,
    /// Sent to clients that speak plaintext, in the service's own protocol.
    plaintext_reply: &'static str,
    alpn: &'static [&'static str],
    warnings: Arc<Warnings>,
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

    /// One listener, which speaks TLS if it has an acceptor.
    pub(crate) fn single(listener: TcpListener, acceptor: Option<Acceptor>) -> Self {
        match acceptor {
            Some(acceptor) => Self { plain: None, tls: Some((listener, acceptor)) },
            None => listener.into(),
        }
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
        Self { tls: Some((listener, Acceptor::new(&certificates, client_auth, plaintext_reply))), ..self }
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
        let _ = socket.set_nodelay(true);
        Ok((Incoming { socket, acceptor }, peer))
    }
}

impl Listener for Listeners {
    fn next(&self) -> BoxFuture<'_, io::Result<(Box<dyn Accepted>, SocketAddr)>> {
        Box::pin(async { self.accept().await.map(|(incoming, peer)| (Box::new(incoming) as _, peer)) })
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
        let peer = socket.peer_addr()?;
        timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await?.inspect_err(|error| {
            // The other errors come from callers that only connect, such as a load balancer's probes.
            if error.kind() == io::ErrorKind::InvalidData {
                acceptor
                    .warnings
                    .warn_once(&error.to_string(), &format!("TLS handshake failed: {error} (from {peer})"));
            }
        })
    }
}

impl Accepted for Incoming {
    fn kind(&self) -> ListenerKind {
        Self::kind(self)
    }

    fn local_address(&self) -> Option<SocketAddr> {
        self.socket.local_addr().ok()
    }

    fn descriptor(&self) -> i32 {
        self.socket.as_raw_fd()
    }

    fn reject(&self, reply: &[u8]) {
        Self::reject(self, reply);
    }

    /// TCP keepalive frees the connection of a client whose machine is gone. As in Redis, detection takes
    /// 2 × `keepalive_seconds`.
    fn configure(&self, keepalive_seconds: u64) {
        let socket = &self.socket;
        if keepalive_seconds == 0 {
            return;
        }
        let _ = sockopt::set_socket_keepalive(socket, true);
        let _ = sockopt::set_tcp_keepidle(socket, Duration::from_secs(keepalive_seconds));
        let _ = sockopt::set_tcp_keepintvl(socket, Duration::from_secs(keepalive_seconds.div_ceil(3)));
        let _ = sockopt::set_tcp_keepcnt(socket, 3);
    }

    fn establish(self: Box<Self>) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move { Ok(Box::new(self.handshake().await?) as _) })
    }
}

impl Acceptor {
    /// With `client_auth`, clients must present a certificate. One that speaks plaintext receives `plaintext_reply`.
    pub fn new(certificates: &Certificates, client_auth: bool, plaintext_reply: &'static str) -> Self {
        Self {
            certificates: certificates.clone(),
            client_auth,
            plaintext_reply,
            alpn: &[],
            warnings: Arc::default(),
        }
    }

    /// Negotiates the first of `protocols` that a client offers, and refuses one that offers only others.
    /// [`Duplex::alpn_protocol`] returns the result.
    #[must_use]
    pub fn with_alpn(self, protocols: &'static [&'static str]) -> Self {
        Self { alpn: protocols, ..self }
    }

    async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [TLS_HANDSHAKE];
        socket.peek(&mut first).await?;
        if first == [TLS_HANDSHAKE] {
            return self.certificates.accept_with_alpn(socket, self.client_auth, self.alpn).await;
        }
        let _ = socket.try_write(self.plaintext_reply.as_bytes());
        // Closing a socket with unread data resets the connection, and the reply would be lost.
        let _ = socket.try_read(&mut [0; 4 << 10]);
        Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not speak TLS"))
    }
}
