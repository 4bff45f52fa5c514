//! The data types.

/// The data type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A byte string.
    #[default]
    String,
    /// A sequence of elements in insertion order.
    List,
    /// A set of unique members.
    Set,
    /// A sorted set: members ordered by score.
    Zset,
    /// A map from fields to values.
    Hash,
    /// A log of entries ordered by ID.
    Stream,
}

impl Kind {
    /// All kinds, indexed by the number that represents them in records, snapshots and backups.
    const ALL: [Self; 6] = [Self::String, Self::List, Self::Set, Self::Zset, Self::Hash, Self::Stream];

    /// The number that represents this kind in snapshots and backups.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The inverse of [`number`](Self::number).
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The name reported by `TYPE`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }

    /// The number of tables in a value of this kind.
    pub(crate) const fn tables(self) -> usize {
        match self {
            Self::String => 0,
            Self::List | Self::Set => 1,
            Self::Zset | Self::Hash => 2,
            Self::Stream => 4,
        }
    }

    /// Whether the key survives when its first table is empty. Other kinds are deleted with their last row.
    pub(super) const fn may_be_empty(self) -> bool {
        matches!(self, Self::Stream)
    }
}
