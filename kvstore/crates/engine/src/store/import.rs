//! The state of a group while `kvstore import --follow` writes to it.

use super::digest::mix;

/// A running import. While it lasts, the store's clock stays at 0, so that nothing expires: a command that
/// has not arrived yet may extend any TTL. Instead, the source sends a `DEL` for each key that expires there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Import {
    /// Chosen at random by the importer.
    pub(crate) id: u64,
    /// All of this group's commands with lower sequence numbers have been executed.
    pub(crate) next: u64,
    /// The time that the clock would show without the import.
    pub(crate) clock: u64,
    /// The import is abandoned when `clock` reaches this time, so that a dead importer cannot suspend expiry
    /// permanently.
    pub(crate) lease_end: u64,
}

impl Import {
    pub(crate) const fn numbers(self) -> [u64; 4] {
        [self.id, self.next, self.clock, self.lease_end]
    }

    pub(crate) fn digest(self) -> u64 {
        self.numbers().into_iter().fold(0, |digest, number| mix(digest ^ number))
    }
}
