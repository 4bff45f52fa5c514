//! Answers on their way to a client.

use std::io;

use bytes::{Buf, BytesMut};
use paxos_transports::tcp::Stream;

/// So many bytes of answers may wait while further commands are carried out.
const MIN_ROOM_BYTES: usize = 1 << 20;
/// A connection that has nothing to do keeps a buffer of this many bytes at the most.
pub(super) const MAX_IDLE_BUFFER_BYTES: usize = 256 << 10;

/// Answers that are not written yet.
#[derive(Debug)]
pub(super) struct Answers {
    pub(super) bytes: BytesMut,
    room: usize,
}

impl Default for Answers {
    fn default() -> Self {
        Self { bytes: BytesMut::new(), room: MIN_ROOM_BYTES }
    }
}

impl Answers {
    /// They may grow to so many bytes, or somewhat more, while further commands are carried out.
    pub(super) fn make_room(&mut self, bytes: usize) {
        self.room = bytes.max(MIN_ROOM_BYTES);
    }

    /// Whether further commands may be carried out: one more answer has room, however large it is.
    pub(super) fn have_room(&self) -> bool {
        self.bytes.len() <= self.room
    }

    /// Writes as much as goes at once.
    pub(super) fn write_to(&mut self, client: &Stream) -> io::Result<()> {
        while !self.bytes.is_empty() {
            match client.try_write(&self.bytes) {
                Ok(written) => self.have_left(written)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// So many bytes are written.
    pub(super) fn have_left(&mut self, written: usize) -> io::Result<()> {
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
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
