//! Bytes that need no allocation if they are short, as most commands and replies are.

use core::ops::Deref;

use bytes::Bytes;

/// As many as fit into the space that the other variant takes anyway.
const INLINE_BYTES: usize = 38;

#[derive(Clone, Debug)]
pub(crate) enum SmallBytes {
    /// `length <= INLINE_BYTES`
    Inline {
        length: u8,
        bytes: [u8; INLINE_BYTES],
    },
    Shared(Bytes),
}

impl SmallBytes {
    pub(crate) const EMPTY: Self = Self::Inline { length: 0, bytes: [0; INLINE_BYTES] };

    /// Copies `from` in place. A move of bytes that have just been written stalls the processor.
    #[inline]
    pub(crate) fn set(&mut self, from: &[u8]) {
        if let Self::Inline { length, bytes } = self
            && let Some(bytes) = bytes.get_mut(..from.len())
        {
            bytes.copy_from_slice(from);
            *length = from.len() as u8;
        } else {
            *self = Self::Shared(Bytes::copy_from_slice(from));
        }
    }
}

impl Deref for SmallBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

/// Short bytes are copied, so that the thread that has allocated them also frees them.
impl From<Bytes> for SmallBytes {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        if bytes.len() > INLINE_BYTES {
            return Self::Shared(bytes);
        }
        let mut small = Self::EMPTY;
        small.set(&bytes);
        small
    }
}

impl From<SmallBytes> for Bytes {
    fn from(bytes: SmallBytes) -> Self {
        if let SmallBytes::Shared(bytes) = bytes { bytes } else { Self::copy_from_slice(&bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_every_length_are_unchanged() {
        let mut small = SmallBytes::EMPTY;
        for length in (0..100).chain([1]) {
            let bytes: Bytes = (0..length).collect();
            small.set(&bytes);
            assert_eq!((&*small, Bytes::from(small.clone())), (&*bytes, bytes.clone()));
        }
    }
}
