//! A buffer that encodes a small value with a single allocation.

use std::{
    io::{self, Write},
    vec::Vec,
};

use bytes::Bytes;

const INLINE_BYTES: usize = 96;

pub(in crate::typed) struct Buffer {
    inline: [u8; INLINE_BYTES],
    length: usize,
    /// All bytes, once they exceed `inline`.
    spilled: Vec<u8>,
}

impl Buffer {
    pub(in crate::typed) const fn new() -> Self {
        Self { inline: [0; INLINE_BYTES], length: 0, spilled: Vec::new() }
    }

    #[inline]
    pub(in crate::typed) fn into_bytes(self) -> Bytes {
        self.inline.get(..self.length).map_or_else(|| self.spilled.into(), Bytes::copy_from_slice)
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(free) = self.inline.get_mut(self.length..self.length + bytes.len()) {
            free.copy_from_slice(bytes);
        } else {
            if let Some(earlier) = self.inline.get(..self.length) {
                self.spilled.reserve(2 * INLINE_BYTES + bytes.len());
                self.spilled.extend_from_slice(earlier);
            }
            self.spilled.extend_from_slice(bytes);
        }
        self.length += bytes.len();
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
