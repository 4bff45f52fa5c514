//! One connection's TLS, as a layer between bytes: it never waits, and whoever has the socket decides when to try again.

use std::{
    io::{self, BufRead as _, IoSlice, Write},
    mem::take,
};

use bytes::{Buf, BytesMut};
use rustls::{
    AlertDescription, CertificateError, Connection, Error, InvalidMessage, pki_types::CertificateDer,
};
use tokio::{io::ReadBuf, net::TcpStream};

/// How many encrypted bytes are read at once.
const READ_BYTES: usize = 16 << 10;

/// The state of TLS on one connection.
#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    /// Has come, and is not decrypted yet.
    received: BytesMut,
    /// So many of the bytes that [`write`](Self::write) was given last are encrypted, and not all with the system yet.
    unreported: usize,
}

impl Session {
    /// Agrees with the other side on keys, and checks its certificate.
    pub(super) async fn begin(connection: impl Into<Connection>, socket: &TcpStream) -> io::Result<Self> {
        let mut session = Self { connection: connection.into(), received: BytesMut::new(), unreported: 0 };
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
            match session.receive(socket) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.readable().await?,
                received => _ = received?,
            }
        }
    }

    pub(crate) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Reads what has come; nothing at the end. `WouldBlock` only when the socket has said so.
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
                // The protocols above know where a message ends, so that the end of the connection needs no notice.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if into.filled().len() > before => return Ok(()),
                Err(_) => _ = self.receive(socket)?,
            }
        }
    }

    /// Encrypts and writes some bytes, and says how many the system has taken. After `WouldBlock` this must be called with
    /// the same bytes at the beginning: they are encrypted already.
    pub(crate) fn write(&mut self, socket: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.unreported == 0 {
            self.flush(socket)?;
            self.unreported = self.connection.writer().write_vectored(parts)?;
        }
        self.flush(socket)?;
        Ok(take(&mut self.unreported))
    }

    /// Tells the other side that nothing more comes, if the socket takes that now.
    pub(crate) fn end(&mut self, socket: &TcpStream) {
        self.connection.send_close_notify();
        let _ = self.flush(socket);
    }

    /// Reads and decrypts something; 0 at the end.
    fn receive(&mut self, socket: &TcpStream) -> io::Result<usize> {
        if self.received.is_empty() {
            self.received.reserve(READ_BYTES);
            let read = socket.try_read_buf(&mut self.received);
            if !matches!(read, Ok(1..)) {
                // Connections that have nothing to do need no buffer.
                self.received = BytesMut::new();
            }
            read?;
        }
        let taken = self.connection.read_tls(&mut self.received.as_ref())?;
        self.received.advance(taken);
        let processed = self.connection.process_new_packets();
        // Why this side breaks off, or an answer that TLS itself gives. What does not go now goes with the next bytes.
        match self.flush(socket) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock && processed.is_ok() => {
                return Err(error);
            }
            _ => {}
        }
        processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, in_plain_words(&error)))?;
        Ok(taken)
    }

    fn flush(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Outgoing(socket))?;
        }
        Ok(())
    }
}

/// Takes what the socket takes.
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

/// Why there is no TLS, for people who have to mend it.
fn in_plain_words(error: &Error) -> String {
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS".into()
        }
        Error::NoCertificatesPresented => "the other side shows no certificate".into(),
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the other side's certificate is from no authority that this side trusts".into()
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the other side wants a certificate, and this side has shown none".into()
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the other side does not trust the authority that this side's certificate is from".into()
        }
        Error::AlertReceived(alert) => format!("the other side breaks off: {alert:?}"),
        other => other.to_string(),
    }
}
