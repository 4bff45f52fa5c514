//! Non-blocking TLS for one connection. The owner of the socket decides when to retry.

use std::{
    io::{self, BufRead as _, IoSlice, Write},
    mem::take,
    time::Duration,
};

use bytes::{Buf, BytesMut};
use rustls::{
    AlertDescription, CertificateError, Connection, Error, InvalidMessage,
    pki_types::{CertificateDer, UnixTime},
};
use tokio::{
    io::{Interest, ReadBuf},
    net::TcpStream,
    sync::Mutex,
    task::yield_now,
};
use x509_cert::der::DateTime;

use super::tls_error::TlsError;

/// How many encrypted bytes are read at once.
const READ_BYTES: usize = 16 << 10;

/// The state of TLS on one connection.
#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    /// Received but not yet decrypted.
    received: BytesMut,
    /// How many bytes of the last [`write`](Self::write) are encrypted but not yet fully sent.
    unreported: usize,
}

impl Session {
    /// Performs the TLS handshake.
    ///
    /// A step can take a millisecond, and thousands may be due at once. So those that share a `queue` compute one at a time, and all other
    /// tasks run in between.
    pub(crate) async fn begin(
        connection: impl Into<Connection>,
        socket: &TcpStream,
        queue: &Mutex<()>,
    ) -> io::Result<Self> {
        let mut session = Self { connection: connection.into(), received: BytesMut::new(), unreported: 0 };
        let mut awaits_client_hello = matches!(session.connection, Connection::Server(_));
        loop {
            match session.flush(socket) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    socket.writable().await?;
                    continue;
                }
                flushed => flushed?,
            }
            if !session.connection.is_handshaking() {
                return Ok(session);
            }
            if session.received.is_empty() {
                socket.readable().await?;
            }
            let _first = queue.lock().await;
            // Yield first, so that a handshake that has timed out is dropped before it computes anything.
            yield_now().await;
            // Without this, clients that give up sooner than the queue reaches them would keep it from ever draining.
            if take(&mut awaits_client_hello) && socket.ready(Interest::READABLE).await?.is_read_closed() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match session.receive(socket) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => _ = received?,
            }
        }
    }

    pub(crate) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    pub(crate) fn alpn_protocol(&self) -> Option<&[u8]> {
        self.connection.alpn_protocol()
    }

    /// Reads the available plaintext, or nothing at end of stream. Returns `WouldBlock` only if the socket
    /// itself would block.
    pub(crate) fn read(&mut self, socket: &TcpStream, into: &mut ReadBuf<'_>) -> io::Result<()> {
        let before = into.filled().len();
        loop {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                Ok(part) if !part.is_empty() && into.remaining() > 0 => {
                    let taken = part.len().min(into.remaining());
                    into.put_slice(&part[..taken]);
                    reader.consume(taken);
                }
                Ok(_) => return Ok(()),
                // Higher protocols frame their messages and detect truncation, so `close_notify` is optional.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if into.filled().len() > before => return Ok(()),
                Err(_) => _ = self.receive(socket)?,
            }
        }
    }

    /// Encrypts and writes, and returns how many bytes were fully sent. After `WouldBlock`, retry with the
    /// same leading bytes, which are already encrypted.
    pub(crate) fn write(&mut self, socket: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.unreported == 0 {
            self.flush(socket)?;
            self.unreported = self.connection.writer().write_vectored(parts)?;
        }
        self.flush(socket)?;
        Ok(take(&mut self.unreported))
    }

    /// Sends `close_notify` if that is possible without blocking.
    pub(crate) fn end(&mut self, socket: &TcpStream) {
        self.connection.send_close_notify();
        let _ = self.flush(socket);
    }

    /// Reads and decrypts some bytes. Returns 0 at end of stream.
    fn receive(&mut self, socket: &TcpStream) -> io::Result<usize> {
        if self.received.is_empty() {
            self.received.reserve(READ_BYTES);
            let read = socket.try_read_buf(&mut self.received);
            if !matches!(read, Ok(1..)) {
                // Idle connections hold no buffer.
                self.received = BytesMut::new();
            }
            read?;
        }
        let taken = self.connection.read_tls(&mut self.received.as_ref())?;
        self.received.advance(taken);
        let processed = self.connection.process_new_packets();
        // Send any alert or TLS-level reply. If the socket would block, it goes out with the next write.
        match self.flush(socket) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock && processed.is_ok() => {
                return Err(error);
            }
            _ => {}
        }
        processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, describe(&error)))?;
        Ok(taken)
    }

    fn flush(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Outgoing(socket))?;
        }
        Ok(())
    }
}

/// Adapts a non-blocking socket to `Write`.
struct Outgoing<'a>(&'a TcpStream);

impl Write for Outgoing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Describes a TLS error for operators.
pub(crate) fn describe(error: &Error) -> String {
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS".into()
        }
        Error::NoApplicationProtocol => {
            "the other side offers no protocol (ALPN) that this port speaks".into()
        }
        Error::NoCertificatesPresented => "the other side presented no certificate".into(),
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the other side's certificate is not signed by a trusted CA".into()
        }
        Error::InvalidCertificate(CertificateError::Revoked) => {
            "the other side's certificate is on a revocation list in the CA file, or its CA is".into()
        }
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("the other side's certificate expired at {}", date(*not_after))
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("the other side's certificate chain is not valid before {}", date(*not_before))
        }
        Error::InvalidCertificate(CertificateError::Other(cause)) if cause.0.is::<TlsError>() => {
            cause.0.to_string()
        }
        Error::InvalidCertificate(CertificateError::Other(cause)) => {
            format!("the other side's certificate is invalid: {}", cause.0)
        }
        Error::AlertReceived(AlertDescription::CertificateUnknown) => {
            "the other side rejected this side's certificate; its log has the reason".into()
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the other side requires a certificate, but none was presented".into()
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the other side does not trust the CA that signed this side's certificate".into()
        }
        Error::AlertReceived(alert) => format!("the other side sent a TLS alert: {alert:?}"),
        other => other.to_string(),
    }
}

fn date(time: UnixTime) -> String {
    let date = DateTime::from_unix_duration(Duration::from_secs(time.as_secs()));
    date.map_or_else(|_| format!("Unix time {}", time.as_secs()), |date| date.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{
        ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, crypto::ring,
        server::ResolvesServerCertUsingSni,
    };
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn no_step_is_computed_for_a_client_that_has_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(b"hello").unwrap();
        drop(client);
        let (socket, _) = listener.accept().await.unwrap();
        while !socket.ready(Interest::READABLE).await.unwrap().is_read_closed() {
            yield_now().await;
        }
        #[allow(deprecated, reason = "the provider that `Credentials` uses")]
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        let connection = ServerConnection::new(Arc::new(config)).unwrap();
        let error = Session::begin(connection, &socket, &Mutex::default()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(socket.try_read(&mut [0; 8]).unwrap(), 5);
    }

    #[tokio::test]
    async fn a_handshake_whose_timeout_has_passed_computes_no_step() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut peer = listener.accept().await.unwrap().0.into_std().unwrap();
        peer.write_all(b"step").unwrap();
        socket.writable().await.unwrap();
        socket.readable().await.unwrap();
        #[allow(deprecated, reason = "the provider that `Credentials` uses")]
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let connection = ClientConnection::new(Arc::new(config), "db1".try_into().unwrap()).unwrap();
        let queue = Mutex::default();
        // A timeout polls its future once more before it drops it.
        tokio::select! {
            biased;
            _ = Session::begin(connection, &socket, &queue) => panic!("the handshake has ended"),
            () = async {} => {}
        }
        assert_eq!(socket.try_read(&mut [0; 8]).unwrap(), 4);
    }
}
