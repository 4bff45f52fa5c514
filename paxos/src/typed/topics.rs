//! What a run of commands says that it has changed. Topics are hashed, so a collision only causes a needless query.

use std::{
    fmt::{self, Display, Write as _},
    hash::{DefaultHasher, Hasher as _},
    vec::Vec,
};

/// A run that names more topics counts as changing all.
const MAX_TOPICS: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Topic(u64);

impl Topic {
    pub(crate) fn of(name: impl Display) -> Self {
        struct Hashing(DefaultHasher);

        impl fmt::Write for Hashing {
            /// Byte by byte, because the hash must not depend on how the name is split.
            fn write_str(&mut self, text: &str) -> fmt::Result {
                text.bytes().for_each(|byte| self.0.write_u8(byte));
                Ok(())
            }
        }

        let mut hashing = Hashing(DefaultHasher::new());
        let _ = write!(hashing, "{name}");
        Self(hashing.0.finish())
    }
}

#[derive(Debug, Default)]
pub(crate) enum Changed {
    Only(Vec<Topic>),
    #[default]
    All,
}

impl Changed {
    pub(super) fn add(&mut self, topic: Topic) {
        match self {
            Self::Only(topics) if topics.len() < MAX_TOPICS => topics.push(topic),
            _ => *self = Self::All,
        }
    }
}
