//! Messages on a byte stream: a little-endian `u32` length, then that many bytes of CBOR.
//!
//! Timeouts apply to each read or write rather than to a whole message, so a large message on a slow link
//! gets through, while a stalled connection fails. That is why this does not use tokio-util's
//! `LengthDelimitedCodec`, which also allocates the announced length before the bytes arrive.

use std::{io, time::Duration};

use bytes::{Buf, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split},
    time::timeout,
};

use super::protocol::MAX_OVERHEAD_BYTES;

const LENGTH_BYTES: usize = size_of::<u32>();
const MIN_READ_BYTES: usize = 4 << 10;
/// Writes are batched up to this size, and buffers that outgrow it are released after use.
const BUFFER_BYTES: usize = 64 << 10;

/// A socket, or a pipe in a test.
pub(super) type Stream = Box<dyn Duplex>;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

/// Splits `stream`. Either half fails after `stall_timeout` without progress.
pub(super) fn framed(stream: Stream, stall_timeout: Duration) -> (Reader, Writer) {
    let (reader, writer) = split(stream);
    (
        Reader { stream: reader, buffer: BytesMut::new(), stall_timeout },
        Writer { stream: writer, buffer: Vec::new(), stall_timeout },
    )
}

pub(super) struct Reader {
    stream: ReadHalf<Stream>,
    buffer: BytesMut,
    stall_timeout: Duration,
}

impl Reader {
    /// Reads the next message. A malformed or oversized one fails with `InvalidData`.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self, max_payload_bytes: usize) -> io::Result<T> {
        self.fill(LENGTH_BYTES).await?;
        let length = self.buffer.get_u32_le() as usize;
        let max = max_payload_bytes.saturating_add(MAX_OVERHEAD_BYTES);
        if length > max {
            return Err(invalid(format!("a message of {length} bytes exceeds the limit of {max}")));
        }
        self.fill(length).await?;
        let message = self.buffer.split_to(length);
        if length > BUFFER_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        ciborium::from_reader(&message[..]).map_err(|_| invalid("malformed message".into()))
    }

    /// The buffer grows with the bytes that arrive, not with the length that the sender announced.
    async fn fill(&mut self, length: usize) -> io::Result<()> {
        while self.buffer.len() < length {
            self.buffer.reserve(MIN_READ_BYTES);
            if timeout(self.stall_timeout, self.stream.read_buf(&mut self.buffer)).await?? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"));
            }
        }
        Ok(())
    }
}

pub(super) struct Writer {
    stream: WriteHalf<Stream>,
    buffer: Vec<u8>,
    stall_timeout: Duration,
}

impl Writer {
    /// Writes `message` and everything that was queued before it.
    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.queue(message).await?;
        self.flush().await
    }

    /// Buffers `message`, and writes only if the buffer is full.
    pub(super) async fn queue(&mut self, message: &impl Serialize) -> io::Result<()> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&[0; LENGTH_BYTES]);
        ciborium::into_writer(message, &mut self.buffer).map_err(io::Error::other)?;
        let length = u32::try_from(self.buffer.len() - start - LENGTH_BYTES).map_err(io::Error::other)?;
        self.buffer[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        if self.buffer.len() >= BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        let mut unwritten = &self.buffer[..];
        while !unwritten.is_empty() {
            if timeout(self.stall_timeout, self.stream.write_buf(&mut unwritten)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES);
        Ok(())
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
