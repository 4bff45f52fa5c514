//! The separator keys in branch nodes.
//!
//! Branches stay in memory, and the key of a set or sorted set contains the whole member. A separator
//! therefore holds only a prefix of a long key, and a comparison that it cannot decide reads the leaf.

use std::{ops::Deref, sync::Arc};

use super::run::compare;

/// Keys up to this length are stored inline.
const SHORT_BYTES: usize = 30;

/// The longest prefix that is stored. With its reference counts, it takes 128 bytes.
const MAX_BYTES: usize = 112;

/// The prefix of a key, stored inline if short. Branches are searched and copied constantly, and following a
/// pointer for each key would touch much more memory.
#[derive(Clone, Debug)]
pub(super) enum Separator {
    Short(u8, [u8; SHORT_BYTES]),
    /// The first 8 bytes are also stored inline, which usually decides a comparison.
    Long([u8; 8], Arc<[u8]>),
}

const _: () = assert!(size_of::<Separator>() == 32, "a branch has many");

impl Separator {
    /// Whether this separator's key is at most `other`, or `None` if that depends on the rest of the key.
    #[inline]
    pub(super) fn is_at_most(&self, other: &[u8]) -> Option<bool> {
        match (self, other.first_chunk()) {
            (Self::Long(prefix, _), Some(other)) if prefix != other => Some(compare(prefix, other).is_le()),
            (Self::Long(_, bytes), _) if bytes.len() == MAX_BYTES && other.starts_with(bytes) => None,
            _ => Some(compare(self, other).is_le()),
        }
    }

    /// Makes this the separator of `key`.
    pub(super) fn update(&mut self, key: &[u8]) {
        if **self != *prefix(key) {
            *self = Self::from(key);
        }
    }
}

fn prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_BYTES)]
}

impl From<&[u8]> for Separator {
    fn from(key: &[u8]) -> Self {
        let bytes = prefix(key);
        let mut short = [0; SHORT_BYTES];
        match short.get_mut(..bytes.len()) {
            Some(inline) => {
                inline.copy_from_slice(bytes);
                Self::Short(bytes.len() as u8, short)
            }
            None => Self::Long(bytes.first_chunk().copied().unwrap_or_default(), bytes.into()),
        }
    }
}

impl Deref for Separator {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(len, bytes) => bytes.get(..usize::from(*len)).unwrap_or_default(),
            Self::Long(_, bytes) => bytes,
        }
    }
}
