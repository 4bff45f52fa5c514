//! The output buffer of a connection.

use std::io;

use bytes::{Buf, BytesMut};

use crate::net::Duplex;

const MIN_LIMIT_BYTES: usize = 1 << 20;
/// A buffer that has grown beyond this is released as soon as it is empty.
pub(crate) const MAX_IDLE_BUFFER_BYTES: usize = 256 << 10;

/// Replies that have not been written to the socket yet.
#[derive(Debug, Default)]
pub(crate) struct ReplyBuffer {
    pub(crate) bytes: BytesMut,
    /// No further command is executed while `bytes` exceeds this size or 1 MiB, whichever is larger.
    pub(crate) limit: usize,
    /// The bytes written to the socket so far.
    pub(crate) sent: u64,
    /// The capacity of `bytes` before a partial write has advanced it.
    allocated: usize,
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

    pub(crate) fn allocated(&self) -> usize {
        self.allocated.max(self.bytes.capacity())
    }

    /// Frees the buffer if it is empty.
    pub(crate) fn release(&mut self) {
        if self.bytes.is_empty() {
            (self.bytes, self.allocated) = Default::default();
        }
    }

    pub(crate) fn consume(&mut self, written: usize) -> io::Result<()> {
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.sent += written as u64;
        if written < self.bytes.len() {
            self.allocated = self.allocated();
            self.bytes.advance(written);
            return Ok(());
        }
        self.bytes.clear();
        if self.allocated() > MAX_IDLE_BUFFER_BYTES {
            self.release();
        }
        Ok(())
    }
}
