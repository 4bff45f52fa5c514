//! The send queue of a connection.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::{Buf, Bytes, BytesMut};
use paxos::transport::{Outgoing, SendError};
use tokio::sync::Notify;

use super::{Stream, codec::KEEPALIVE};

/// The most slices per vectored write.
const MAX_SLICES: usize = 64;

/// Parts up to this size are copied into a shared buffer, which is cheaper than another slice.
const MAX_COPIED_BYTES: usize = 4 << 10;

/// Caps that shared buffer, because its memory is freed only once all of it is written.
const MAX_GROWN_BYTES: usize = 64 << 10;

/// Caps each write, so that the bulk lane cannot delay the control lane for long.
const MAX_WRITE_BYTES: usize = 256 << 10;

/// The frames of one lane to one peer, in order, bounded in bytes.
#[derive(Debug)]
pub(super) struct LaneQueue {
    state: Mutex<State>,
    /// Held for one system call at a time.
    writer: Mutex<Option<Writer>>,
    filled: Notify,
    max_bytes: usize,
}

/// The writing end of a connection.
#[derive(Debug)]
struct Writer {
    stream: Arc<Stream>,
    /// Taken from the queue and not written yet.
    parts: VecDeque<Bytes>,
    /// The number of keepalive bytes at the start of `parts`.
    keepalive_bytes: usize,
    /// Nothing was written since the last tick.
    is_quiet: bool,
}

/// The result of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// This many bytes of frames were written; more may be queued.
    Some(usize),
    /// The queue is empty.
    Nothing,
    /// The socket would block.
    Blocked,
}

#[derive(Debug)]
struct State {
    /// Why nothing can be queued now; `None` while there is a connection.
    refusal: Option<SendError>,
    waiting: Waiting,
    /// Bytes that were queued and not written yet, including those that the writer has taken.
    bytes: usize,
}

/// Parts of frames, in order.
#[derive(Debug, Default)]
struct Waiting {
    parts: VecDeque<Bytes>,
    /// The bytes that come after `parts`. Small parts are copied into this buffer.
    last: BytesMut,
}

impl LaneQueue {
    pub(super) fn new(max_bytes: usize) -> Self {
        let state = State { refusal: Some(SendError::UnknownPeer), waiting: Waiting::default(), bytes: 0 };
        Self { state: Mutex::new(state), writer: Mutex::new(None), filled: Notify::new(), max_bytes }
    }

    /// Queues a frame if it fits; an empty queue accepts any size. Returns true if nothing was waiting, in
    /// which case the caller must write or wake the writer.
    pub(super) fn put(&self, frame: &Outgoing) -> Result<bool, SendError> {
        let mut state = self.lock();
        if let Some(refusal) = state.refusal {
            return Err(refusal);
        }
        if state.bytes > 0 && state.bytes + frame.len() > self.max_bytes {
            return Err(SendError::Full);
        }
        let idle = state.waiting.is_empty();
        state.bytes += frame.len();
        for part in frame.parts() {
            state.waiting.push(part);
        }
        Ok(idle)
    }

    /// Wakes the connection's task.
    pub(super) fn wake(&self) {
        self.filled.notify_one();
    }

    /// Waits until a frame is queued. May wake spuriously.
    pub(super) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Directs queued frames to `stream`.
    pub(super) fn attach(&self, stream: Arc<Stream>) {
        *self.writer() = Some(Writer { stream, parts: VecDeque::new(), keepalive_bytes: 0, is_quiet: false });
    }

    /// Writes as much as the socket accepts in one system call. Never blocks, and may run on any thread.
    pub(super) fn write(&self) -> io::Result<Written> {
        let mut writer = self.writer();
        let Some(writer) = &mut *writer else {
            return Ok(Written::Nothing);
        };
        if writer.parts.is_empty() {
            self.lock().waiting.take(&mut writer.parts);
        }
        let written = writer.write()?;
        if let Written::Some(bytes) = written {
            let mut state = self.lock();
            state.bytes = state.bytes.saturating_sub(bytes);
        }
        Ok(written)
    }

    /// Queues a keepalive if nothing was written since the last tick, but never in the middle of a frame.
    pub(super) fn tick(&self) {
        if let Some(writer) = &mut *self.writer() {
            if writer.is_quiet && writer.parts.is_empty() {
                writer.parts.push_back(Bytes::from_static(KEEPALIVE));
                writer.keepalive_bytes = KEEPALIVE.len();
            }
            writer.is_quiet = true;
        }
    }

    /// Starts accepting frames, unless the peer was removed meanwhile.
    pub(super) fn open(&self) {
        let mut state = self.lock();
        if state.refusal == Some(SendError::NotConnected) {
            state.refusal = None;
        }
    }

    /// Drops queued frames and refuses new ones. An existing reason for refusal is kept.
    pub(super) fn disconnect(&self) {
        *self.writer() = None;
        let mut state = self.lock();
        let refusal = state.refusal.unwrap_or(SendError::NotConnected);
        state.reset(refusal);
    }

    /// Drops queued frames and refuses new ones with `refusal`.
    pub(super) fn refuse(&self, refusal: SendError) {
        self.lock().reset(refusal);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.last.is_empty()
    }

    fn push(&mut self, part: &Bytes) {
        if part.len() > MAX_COPIED_BYTES {
            self.end_last();
            self.parts.push_back(part.clone());
            return;
        }
        if self.last.len() + part.len() > MAX_GROWN_BYTES {
            self.end_last();
        }
        self.last.extend_from_slice(part);
    }

    /// Moves everything into `parts`, which is empty.
    fn take(&mut self, parts: &mut VecDeque<Bytes>) {
        self.end_last();
        std::mem::swap(parts, &mut self.parts);
    }

    fn end_last(&mut self) {
        if !self.last.is_empty() {
            // `split` leaves the spare capacity in `last`. The part that is split off is reused once it has
            // been written.
            self.parts.push_back(self.last.split().freeze());
        }
    }
}

impl Writer {
    fn write(&mut self) -> io::Result<Written> {
        if self.parts.is_empty() {
            return Ok(Written::Nothing);
        }
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut used = 0;
        let mut remaining = MAX_WRITE_BYTES;
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            let part = &part[..part.len().min(remaining)];
            remaining -= part.len();
            *slice = IoSlice::new(part);
            used += 1;
            if remaining == 0 {
                break;
            }
        }
        let written = match self.stream.try_write_vectored(&slices[..used]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Written::Blocked),
            Err(error) => return Err(error),
        };
        let mut rest = written;
        while let Some(first) = self.parts.front_mut() {
            if first.len() > rest {
                first.advance(rest);
                break;
            }
            rest -= first.len();
            self.parts.pop_front();
        }
        let sign = self.keepalive_bytes.min(written);
        self.keepalive_bytes -= sign;
        self.is_quiet &= sign == written;
        Ok(Written::Some(written - sign))
    }
}

impl State {
    fn reset(&mut self, refusal: SendError) {
        self.refusal = Some(refusal);
        self.waiting = Waiting::default();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_parts_are_joined_and_large_ones_are_not_copied() {
        let piece = |byte: u8, length| Bytes::from(vec![byte; length]);
        let large = piece(3, MAX_COPIED_BYTES + 1);
        let mut pushed = vec![piece(1, 60), piece(2, 300), large.clone(), piece(4, 60)];
        pushed.extend((0..100).map(|byte| piece(byte, 1_000)));
        let mut waiting = Waiting::default();
        let mut parts = VecDeque::new();
        for _ in 0..3 {
            for piece in &pushed {
                waiting.push(piece);
            }
            waiting.take(&mut parts);
            assert!(waiting.is_empty());
            assert_eq!(parts.make_contiguous().concat(), pushed.concat());
            assert_eq!((parts.len(), parts[0].len()), (4, 360));
            assert_eq!(parts[1].as_ptr(), large.as_ptr());
            assert!(parts.iter().all(|part| part.len() <= MAX_GROWN_BYTES));
            parts.clear();
        }
    }
}
