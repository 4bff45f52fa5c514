//! The marker that carries the kind of a state machine's error in its text.
//!
//! `MachineError` and `QueryError` have no other field, and wrappers pass on only their text, which may also quote a client.
//! So a marker contains a random number that never leaves this process:
//!
//! ```text
//! marker = "[#" 32 hexadecimal digits, the letter of the kind, "]"
//! ```

use std::{
    format,
    hash::{BuildHasher as _, RandomState},
    string::String,
    sync::LazyLock,
};

/// A marker up to its letter. `RandomState` has keys from the operating system, whereas simulations seed `fastrand`.
static SECRET: LazyLock<String> = LazyLock::new(|| {
    let keys = RandomState::new();
    format!("[#{:016x}{:016x}", keys.hash_one(0_u8), keys.hash_one(1_u8))
});

/// What the node does about an error of its state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The replica halts, or the query is rejected.
    Ordinary,
    /// The replica halts, and no command is at fault.
    Outdated,
    /// The replica takes a peer's state.
    Damaged,
    /// The replica waits.
    Unavailable,
    /// The query fails, and its client is not at fault.
    Internal,
}

impl FaultKind {
    const MARKED: [Self; 4] = [Self::Outdated, Self::Damaged, Self::Unavailable, Self::Internal];

    /// What operators read in front of the marker, and how the marker ends.
    const fn spelling(self) -> (&'static str, &'static str) {
        match self {
            Self::Ordinary => ("", "]"),
            Self::Outdated => (": upgrade it (this program is too old)", "o]"),
            Self::Damaged => (" (this replica's state is damaged)", "d]"),
            Self::Unavailable => (" (this replica's state is unavailable)", "u]"),
            Self::Internal => ("", "i]"),
        }
    }

    pub(super) fn mark(self, why: String) -> String {
        let (remark, end) = self.spelling();
        why + remark + &SECRET + end
    }

    /// Removes all markers. The last decides, because an error that wraps another appends its own.
    #[cold]
    pub(crate) fn parse(text: String) -> (Self, String) {
        let Some((first, rest)) = text.split_once(SECRET.as_str()) else { return (Self::Ordinary, text) };
        let mut kind = Self::Ordinary;
        let mut unmarked = String::from(first);
        for part in rest.split(SECRET.as_str()) {
            let found =
                Self::MARKED.into_iter().find_map(|it| Some((it, part.strip_prefix(it.spelling().1)?)));
            let (marked, after) = found.unwrap_or((kind, part));
            kind = marked;
            unmarked.push_str(after);
        }
        (kind, unmarked)
    }
}
