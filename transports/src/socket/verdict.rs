//! The welcome or refusal with which a node answers the first bytes of a peer or a client.
//!
//! ```text
//! welcome = "PxOk"
//! refusal = "PxNo", length u16, text
//! ```

use std::{fmt, io};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::stream::Stream;

pub(crate) const WELCOME: &[u8; 4] = b"PxOk";
const REFUSAL: &[u8; 4] = b"PxNo";
const MAX_REFUSAL_BYTES: usize = 512;

#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// The connection broke before the handshake was over.
    Io(io::Error),
    /// One side rejected the other.
    Refused(String),
    /// The two sides have no password in common.
    Password(&'static str),
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Refused(why) => f.write_str(why),
            Self::Password(why) => f.write_str(why),
        }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

pub(crate) fn refused<T>(why: impl Into<String>) -> Result<T, HandshakeError> {
    Err(HandshakeError::Refused(why.into()))
}

/// Reads the `expected` magic, or a refusal. `other_side` names the other side in errors.
pub(crate) async fn expect(
    other_side: &str,
    stream: &mut (impl AsyncRead + Unpin),
    expected: &[u8; 4],
) -> Result<(), HandshakeError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic == *REFUSAL {
        let length = usize::from(stream.read_u16_le().await?);
        let mut why = vec![0; length.min(MAX_REFUSAL_BYTES)];
        stream.read_exact(&mut why).await?;
        return refused(format!("{other_side} refused: {}", printable(&why)));
    }
    if magic != *expected {
        return refused(format!("the other side is not a node; it sent {:?}", printable(&magic)));
    }
    Ok(())
}

/// Tells a caller why it is refused.
pub(crate) async fn refuse<T>(stream: &mut Stream, why: String) -> Result<T, HandshakeError> {
    let mut refusal = Vec::new();
    refusal.put_slice(REFUSAL);
    let text = &why.as_bytes()[..why.len().min(MAX_REFUSAL_BYTES)];
    refusal.put_u16_le(text.len() as u16);
    refusal.put_slice(text);
    // The refusal stands even if the caller has already disconnected.
    let _ = stream.write_all(&refusal).await;
    let _ = stream.shutdown().await;
    // Closing a socket with unread data resets the connection, which could discard the refusal.
    let _ = stream.try_read(&mut [0; 4 << 10]);
    Err(HandshakeError::Refused(why))
}

/// Makes untrusted bytes safe to log.
pub(crate) fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|char| !char.is_control()).collect()
}
