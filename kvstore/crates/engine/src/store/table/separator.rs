//! The separator keys in branch nodes.

use std::{ops::Deref, sync::Arc};

use super::run::compare;

/// Keys up to this length are stored inline.
const SHORT_BYTES: usize = 30;

/// A byte string that is stored inline if short. Branches are searched and copied constantly, and following a
/// pointer for each key would touch much more memory.
#[derive(Clone, Debug)]
pub(super) enum Separator {
    Short(u8, [u8; SHORT_BYTES]),
    /// The first 8 bytes are also stored inline, which usually decides a comparison.
    Long([u8; 8], Arc<[u8]>),
}

const _: () = assert!(size_of::<Separator>() == 32, "a branch has many");

impl Separator {
    /// Whether `self <= other`.
    #[inline]
    pub(super) fn is_at_most(&self, other: &[u8]) -> bool {
        match (self, other.first_chunk()) {
            (Self::Long(prefix, _), Some(other)) if prefix != other => compare(prefix, other).is_le(),
            _ => compare(self, other).is_le(),
        }
    }
}

impl From<&[u8]> for Separator {
    fn from(bytes: &[u8]) -> Self {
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
