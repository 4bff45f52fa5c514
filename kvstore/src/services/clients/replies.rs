//! The output buffer of a connection.

use std::io;

use bytes::{Buf, BytesMut};

use crate::net::Duplex;

const MIN_LIMIT_BYTES: usize = 1 << 20;
/// An idle connection releases a buffer that has grown beyond this.
pub(crate) const MAX_IDLE_BUFFER_BYTES: usize = 256 << 10;

/// Replies that have not been written to the socket yet.
#[derive(Debug, Default)]
pub(crate) struct ReplyBuffer {
    pub(crate) bytes: BytesMut,
    /// No further command is executed while `bytes` exceeds this size or 1 MiB, whichever is larger.
    pub(crate) limit: usize,
    /// The bytes written to the socket so far.
    pub(crate) sent: u64,
}

impl ReplyBuffer {
    /// Whether one more reply may be added, however large it is.
    pub(crate) fn has_capacity(&self) -> bool {
        self.bytes.len() <= self.limit.max(MIN_LIMIT_BYTES)
    }

    /// Writes as much as the socket accepts without blocking.
    pub(crate) fn try_flush(&mut self, stream: &dyn Duplex) -> io::Result<()> {
        while !self.bytes.is_empty() {
            match stream.try_write(&self.bytes) {
                Ok(written) => self.consume(written)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(crate) fn consume(&mut self, written: usize) -> io::Result<()> {
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.sent += written as u64;
        if written < self.bytes.len() {
            self.bytes.advance(written);
        } else if self.bytes.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.bytes = BytesMut::new();
        } else {
            self.bytes.clear();
        }
        Ok(())
    }
}
