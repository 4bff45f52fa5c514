//! Builds frames. Small fields are copied into one buffer, and large values are referenced.

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{
    CHECKSUM, CHECKSUMMED_FROM, INLINE_BYTES, LENGTH, Lane, MAGIC, MAX_FRAME_BYTES, Outgoing, Parts, VERSION,
    WireError,
};

/// A frame that is being built.
pub(super) struct FrameWriter {
    pub(super) buffer: Vec<u8>,
    /// Large values, each with the buffer offset at which it belongs.
    large: Vec<(usize, Bytes)>,
}

impl FrameWriter {
    /// Starts a frame with capacity for `capacity` bytes after the checksum.
    pub(super) fn new(capacity: usize) -> Self {
        let mut buffer = Vec::with_capacity(CHECKSUMMED_FROM + capacity);
        let [p, x] = MAGIC;
        // Length and checksum are filled in at the end.
        let start: [u8; CHECKSUMMED_FROM] = [p, x, VERSION, 0, 0, 0, 0, 0, 0, 0, 0];
        buffer.extend_from_slice(&start);
        Self { buffer, large: Vec::new() }
    }

    /// Appends a value, without copying it if it is large.
    #[inline]
    pub(super) fn value(&mut self, value: &Bytes) {
        if value.len() <= INLINE_BYTES {
            self.buffer.extend_from_slice(value);
        } else {
            self.large.push((self.buffer.len(), value.clone()));
        }
    }

    #[inline]
    pub(super) fn finish(mut self, lane: Lane) -> Result<Outgoing, WireError> {
        let bytes = self.buffer.len() + self.large.iter().map(|(_, value)| value.len()).sum::<usize>();
        if bytes > MAX_FRAME_BYTES {
            return Err(WireError::TooLarge { bytes, max: MAX_FRAME_BYTES });
        }
        self.buffer[LENGTH].copy_from_slice(&(bytes as u32).to_le_bytes());
        let checksum = self.checksum();
        self.buffer[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        let parts = if self.large.is_empty() {
            Parts::One(self.buffer.into())
        } else {
            Parts::Many(self.into_parts())
        };
        Ok(Outgoing { lane, parts, bytes })
    }

    fn checksum(&self) -> u32 {
        let mut checksum = 0;
        let mut from = CHECKSUMMED_FROM;
        for (at, value) in &self.large {
            checksum = crc32c::crc32c_append(checksum, &self.buffer[from..*at]);
            checksum = crc32c::crc32c_append(checksum, value);
            from = *at;
        }
        crc32c::crc32c_append(checksum, &self.buffer[from..])
    }

    fn into_parts(self) -> Arc<[Bytes]> {
        let mut buffer = Bytes::from(self.buffer);
        let mut parts = Vec::with_capacity(2 * self.large.len() + 1);
        let mut taken = 0;
        for (at, value) in self.large {
            // This part is never empty, because it holds at least the value's length.
            parts.push(buffer.split_to(at - taken));
            parts.push(value);
            taken = at;
        }
        if !buffer.is_empty() {
            parts.push(buffer);
        }
        parts.into()
    }
}
