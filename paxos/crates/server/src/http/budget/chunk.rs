//! A part of a response on its way to the socket.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::{Buf, Bytes};

use super::call::{Call, FREE_BYTES};

/// What a chunk occupies in a queue, in addition to its bytes.
const OVERHEAD_BYTES: usize = 256;

/// It is charged in full until the protocol drops it, because its memory is freed only then.
pub(crate) struct Chunk {
    bytes: Bytes,
    charged: usize,
    call: Arc<Call>,
}

impl Chunk {
    /// `None` if the port cannot afford it, which ends the call.
    pub(crate) fn new(bytes: Bytes, call: &Arc<Call>) -> Option<Self> {
        let charged = bytes.len() + OVERHEAD_BYTES;
        let this = call.hold_response(charged).then(|| Self { bytes, charged, call: Arc::clone(call) })?;
        if this.is_large() {
            call.client.large_chunks.fetch_add(1, Relaxed);
            call.client.chunk_bytes.store(charged, Relaxed);
        }
        Some(this)
    }

    const fn is_large(&self) -> bool {
        self.charged > FREE_BYTES
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.call.has_progress.store(true, Relaxed);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.call.release_response(self.charged);
        if self.is_large() {
            self.call.client.large_chunks.fetch_sub(1, Relaxed);
            self.call.client.turn.notify_one();
        }
    }
}
