//! The level of a group: which operations its log may hold, and how its state is written and compared.
//!
//! Each release knows all levels up to its newest. A group stays at its level until every member knows the next one, so
//! that nodes of two releases work together while a cluster is upgraded; then its log says that the level rises. From
//! there on a node of the older release halts when it gets to that entry, alone: what follows it could not carry out.

use std::fmt;

/// A level. They only rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u16);

impl Level {
    /// That of the first release, and of every group at its beginning.
    pub const FIRST: Self = Self(1);
    /// Commands also pay for the bytes of the members that they copy, hash or unpack. At level 2, which brought deadlines,
    /// scripts and collections, some pay for the number of members only.
    pub(super) const METERED: Self = Self(3);
    /// As in Redis, a key survives the millisecond of its expiry time. Earlier versions expire it at the start of that
    /// millisecond, which can be before its TTL has passed.
    ///
    /// ACL checks in scripts apply per key spec and per subcommand, and new users have an ID.
    pub(crate) const V4: Self = Self(4);
    /// The newest that this program knows.
    pub const NEWEST: Self = Self::V4;

    /// Why this program cannot follow a group at this level.
    pub(super) fn beyond(self) -> String {
        format!(
            "the group is at level {self}; this node runs an older version, which knows levels up to {}: upgrade it",
            Self::NEWEST
        )
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
