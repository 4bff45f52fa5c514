//! A byte stream over TCP, with optional TLS.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Mutex, PoisonError},
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::{resolver::resolve, session::Session};
use crate::lock::locked;

/// A TCP connection, with TLS or without.
///
/// Bytes reported as written have reached the operating system, even with TLS. As a consequence, a write that
/// would block must be retried with the same leading bytes, because TLS has already encrypted them. Any
/// writer that sends a buffer from front to back does this.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    tls: Option<Box<Mutex<Session>>>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { socket, tls: None }
    }
}

impl Stream {
    #[cfg(feature = "tls")]
    pub(crate) fn with_tls(socket: TcpStream, session: Session) -> Self {
        Self { socket, tls: Some(Box::new(Mutex::new(session))) }
    }

    /// The other side's certificate, followed by its intermediate certificates.
    #[cfg(feature = "tls")]
    pub(crate) fn peer_certificates(&self) -> Vec<rustls::pki_types::CertificateDer<'static>> {
        self.tls.as_deref().map_or_default(|tls| locked(tls).peer_certificates().to_vec())
    }

    /// The underlying socket, for its addresses and options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether this is TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The protocol that the TLS handshake has negotiated.
    pub fn alpn_protocol(&self) -> Option<String> {
        Some(String::from_utf8_lossy(locked(self.tls.as_deref()?).alpn_protocol()?).into_owned())
    }

    /// Waits for readiness after [`try_read`](Self::try_read) has returned `WouldBlock`.
    pub async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await
    }

    /// Like [`readable`](Self::readable), for writing.
    pub async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Reads the available bytes without blocking.
    pub fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            return self.socket.try_read(into);
        };
        let mut into = ReadBuf::new(into);
        locked(tls).read(&self.socket, &mut into)?;
        Ok(into.filled().len())
    }

    /// Writes as much as possible without blocking.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.try_write(bytes),
            Some(tls) => locked(tls).write(&self.socket, &[IoSlice::new(bytes)]),
        }
    }

    /// Like [`try_write`](Self::try_write), for several slices.
    pub fn try_write_vectored(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.try_write_vectored(parts),
            Some(tls) => locked(tls).write(&self.socket, parts),
        }
    }
}

pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(&*resolve(address).await?).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, tls } = self.get_mut();
        let Some(tls) = tls else {
            return Pin::new(socket).poll_read(context, into);
        };
        let tls = tls.get_mut().unwrap_or_else(PoisonError::into_inner);
        loop {
            match tls.read(socket, into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(socket.poll_read_ready(context))?;
                }
                read => return Poll::Ready(read),
            }
        }
    }
}

fn poll_write(
    tls: &mut Mutex<Session>,
    socket: &TcpStream,
    context: &mut Context<'_>,
    parts: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    let tls = tls.get_mut().unwrap_or_else(PoisonError::into_inner);
    loop {
        match tls.write(socket, parts) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                ready!(socket.poll_write_ready(context))?;
            }
            written => return Poll::Ready(written),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { socket, tls } = self.get_mut();
        match tls {
            None => Pin::new(socket).poll_write(context, bytes),
            Some(tls) => poll_write(tls, socket, context, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls } = self.get_mut();
        match tls {
            None => Pin::new(socket).poll_write_vectored(context, parts),
            Some(tls) => poll_write(tls, socket, context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Written bytes have already reached the operating system.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls } = self.get_mut();
        if let Some(tls) = tls {
            tls.get_mut().unwrap_or_else(PoisonError::into_inner).end(socket);
        }
        Pin::new(socket).poll_shutdown(context)
    }
}
