//! Estimates how much of a request's body its handler holds.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;

use super::call::{Call, Upload};

/// A handler is assumed to keep this much of a plain body, which covers axum's default limit. It may stream the
/// rest to a file, so that counts only as far as it keeps the chunks.
const KEPT_BYTES: usize = 4 << 20;
/// Precedes each gRPC message: a flag, and the length.
const PREFIX_BYTES: usize = 5;

pub(crate) struct Meter {
    call: Arc<Call>,
    format: Format,
}

enum Format {
    Plain(Plain),
    Grpc(Messages),
}

#[derive(Default)]
struct Plain {
    declared: usize,
    read: usize,
    /// The bytes beyond [`KEPT_BYTES`] that the handler has not dropped.
    lent: Option<Arc<AtomicUsize>>,
    /// A handler that drops many chunks at once has joined them, and still holds as much.
    most_lent: usize,
}

/// A position in a sequence of gRPC messages.
#[derive(Default)]
struct Messages {
    /// How much of the current message's prefix has been read; 0 between messages.
    prefix_read: usize,
    length: u32,
    missing: usize,
    has_complete: bool,
}

struct Lent(Bytes, Arc<AtomicUsize>);

impl Meter {
    /// `length` is the one that the request declares, or 0.
    pub(crate) fn plain(call: Arc<Call>, length: u64) -> Self {
        let declared = usize::try_from(length).unwrap_or(usize::MAX);
        Self { call, format: Format::Plain(Plain { declared, ..Plain::default() }) }
    }

    pub(crate) fn grpc(call: Arc<Call>) -> Self {
        Self { call, format: Format::Grpc(Messages::default()) }
    }

    pub(crate) fn call(&self) -> &Call {
        &self.call
    }

    /// `queued` bytes wait for the handler now. False if the call has ended.
    pub(crate) fn arrived(&self, queued: usize) -> bool {
        self.call.has_progress.store(true, Relaxed);
        self.call.hold_upload(|upload| {
            upload.queued = queued.saturating_sub(self.expected());
            upload.is_awaited = false;
        })
    }

    /// Returns `chunk` if the handler may read it, after which `queued` bytes wait. `None` if the call has ended.
    pub(crate) fn admit(&mut self, mut chunk: Bytes, queued: usize) -> Option<Bytes> {
        self.call.has_progress.store(true, Relaxed);
        let (read, is_actionable) = match &mut self.format {
            Format::Plain(plain) => (plain.read(&mut chunk), true),
            Format::Grpc(messages) => (messages.read(&chunk), messages.has_complete),
        };
        let queued = queued.saturating_sub(self.expected());
        if !self
            .call
            .hold_upload(|upload| *upload = Upload { read, queued, is_actionable, is_awaited: false })
        {
            return None;
        }
        if is_actionable && matches!(self.format, Format::Grpc(_)) {
            self.call.set_busy();
        }
        Some(chunk)
    }

    /// The handler asks for more than has arrived.
    pub(crate) fn starved(&self) {
        if matches!(self.format, Format::Grpc(Messages { prefix_read: 0, has_complete: true, .. })) {
            self.rest();
        } else {
            self.call.hold_upload(|upload| upload.is_awaited = true);
        }
    }

    /// The handler has read all of it. False if the call has ended.
    pub(crate) fn completed(&self) -> bool {
        self.rest();
        self.call.execute()
    }

    /// The handler has dropped the body, and can act without the rest.
    pub(crate) fn abandoned(&self) {
        self.call.hold_upload(|upload| upload.queued = 0);
        self.completed();
    }

    /// A handler that has not answered may still be executing what it has read.
    fn rest(&self) {
        let is_answered = self.call.is_answered();
        self.call.hold_upload(|upload| {
            upload.is_awaited = false;
            upload.read = if is_answered { 0 } else { upload.read };
        });
    }

    /// What has been charged before it is read.
    fn expected(&self) -> usize {
        match &self.format {
            Format::Plain(plain) => plain.declared.min(KEPT_BYTES).saturating_sub(plain.read),
            Format::Grpc(messages) => messages.missing,
        }
    }
}

impl Plain {
    /// Returns what the handler holds with `chunk`.
    fn read(&mut self, chunk: &mut Bytes) -> usize {
        self.read = self.read.saturating_add(chunk.len());
        if self.read > KEPT_BYTES {
            let lent = self.lent.get_or_insert_default();
            self.most_lent = self.most_lent.max(lent.fetch_add(chunk.len(), Relaxed) + chunk.len());
            *chunk = Bytes::from_owner(Lent(std::mem::take(chunk), Arc::clone(lent)));
        }
        self.read.max(self.declared).min(KEPT_BYTES) + self.most_lent
    }
}

impl Messages {
    /// Returns the whole size of the messages that `chunk` is part of, since a decoder reserves that at once.
    fn read(&mut self, mut chunk: &[u8]) -> usize {
        let mut size = if self.prefix_read == PREFIX_BYTES { self.length as usize } else { 0 };
        while let Some((&first, rest)) = chunk.split_first() {
            if self.prefix_read == PREFIX_BYTES {
                let count = self.missing.min(chunk.len());
                self.missing -= count;
                chunk = chunk.get(count..).unwrap_or_default();
            } else {
                // The length's four bytes shift out the flag.
                self.length = (self.length << 8) | u32::from(first);
                self.prefix_read += 1;
                chunk = rest;
                if self.prefix_read == PREFIX_BYTES {
                    self.missing = self.length as usize;
                    size = size.saturating_add(self.missing);
                }
            }
            if self.prefix_read == PREFIX_BYTES && self.missing == 0 {
                *self = Self { has_complete: true, ..Self::default() };
            }
        }
        size
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_counts_in_full_from_its_prefix_on_wherever_it_is_split() {
        let bytes = [&[1, 0, 0, 1, 4][..], &[7; 260], &[0, 0, 0, 0, 0], &[0, 255, 255, 255, 255, 7]].concat();
        for at in 0..265 {
            let mut messages = Messages::default();
            assert_eq!(messages.read(&bytes[..at]), if at < PREFIX_BYTES { 0 } else { 260 });
            assert!(!messages.has_complete);
            assert_eq!(messages.read(&bytes[at..270]), 260);
            assert!(messages.has_complete && messages.prefix_read == 0);
            assert_eq!(messages.read(&bytes[270..]), u32::MAX as usize);
        }
    }

    #[test]
    fn a_long_body_counts_as_far_as_its_handler_keeps_it() {
        let chunk = Bytes::from(vec![0; 1 << 20]);
        let mut streamed = Plain::default();
        assert_eq!((0..100).map(|_| streamed.read(&mut chunk.clone())).max(), Some(KEPT_BYTES + (1 << 20)));
        let mut collected = Plain::default();
        let mut chunks = vec![chunk.clone(); 100];
        assert_eq!(chunks.iter_mut().map(|chunk| collected.read(chunk)).max(), Some(100 << 20));
        drop(chunks);
        assert_eq!(collected.read(&mut chunk.clone()), 100 << 20);
    }
}
