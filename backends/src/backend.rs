//! The names and properties of the backends.

use std::{fmt, str::FromStr};

/// The storage backends of this crate, whether or not they are compiled in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Backend {
    /// In-memory storage. All data is lost when the process exits.
    Memory,
    /// A write-ahead log.
    Wal,
    /// LevelDB.
    LevelDb,
    /// SQLite.
    Sqlite,
}

impl Backend {
    /// All backends, including those that are not compiled in.
    pub const ALL: [Self; 4] = [Self::Memory, Self::Wal, Self::LevelDb, Self::Sqlite];

    /// The backend's name, which is also the name of its cargo feature.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Wal => "wal",
            Self::LevelDb => "leveldb",
            Self::Sqlite => "sqlite",
        }
    }

    /// Whether the backend is compiled into this program.
    pub const fn is_built_in(self) -> bool {
        match self {
            Self::Memory => cfg!(feature = "memory"),
            Self::Wal => cfg!(feature = "wal"),
            Self::LevelDb => cfg!(feature = "leveldb"),
            Self::Sqlite => cfg!(feature = "sqlite"),
        }
    }

    /// The maximum number of files that a store keeps open. For [`Wal`](Self::Wal), the limit holds while the
    /// log is smaller than 12 GiB.
    pub const fn max_open_files(self) -> u64 {
        match self {
            Self::Memory => 0,
            Self::Wal => 200,
            Self::LevelDb | Self::Sqlite => 10,
        }
    }

    /// The backends that are compiled into this program.
    pub fn built_in() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|backend| backend.is_built_in())
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Backend {
    type Err = UnknownBackend;

    fn from_str(name: &str) -> Result<Self, UnknownBackend> {
        let found = Self::ALL.into_iter().find(|backend| backend.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| UnknownBackend(name.to_owned()))
    }
}

/// The error returned when parsing an unknown backend name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownBackend(String);

impl fmt::Display for UnknownBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let built_in: Vec<_> = Backend::built_in().map(Backend::name).collect();
        write!(f, "unknown storage backend \"{}\"; expected one of: {}", self.0, built_in.join(", "))
    }
}

impl std::error::Error for UnknownBackend {}
