//! What a run of commands says that it has changed. Topics are hashed, so a collision only causes a needless query.

use core::cell::RefCell;
use std::{
    fmt::{self, Display, Write as _},
    hash::{DefaultHasher, Hasher as _},
    vec::Vec,
};

use crate::poison::scope::with;

/// A run that names more topics counts as changing all.
const MAX_TOPICS: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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

std::thread_local! {
    static CHANGED: RefCell<Changed> = const { RefCell::new(Changed::All) };
}

/// Called by `apply`: says that the answers to the queries with this [topic](crate::typed::Service::topic) may have
/// changed. Their [watches](crate::service::Watch) then run them again. Anywhere else it does nothing.
pub fn changed(topic: impl Display) {
    let topic = Topic::of(topic);
    CHANGED.with_borrow_mut(|changed| match changed {
        Changed::Only(topics) if topics.len() < MAX_TOPICS => topics.push(topic),
        _ => *changed = Changed::All,
    });
}

/// Like [`changed`], for every topic.
pub fn changed_all() {
    CHANGED.set(Changed::All);
}

pub(crate) fn collect<T>(apply: impl FnOnce() -> T) -> (T, Changed) {
    with(&CHANGED, Changed::Only(Vec::new()), || (apply(), CHANGED.take()))
}
