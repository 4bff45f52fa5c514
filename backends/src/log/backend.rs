//! Names a backend, and finds it by its name.

use std::{fmt, path::Path, str::FromStr};

use paxos::{
    internal::directory,
    plugins::{Plugins, StoragePlugin},
};

use crate::log::built_in;

/// A storage backend: one of this crate, whether or not it is compiled in, or a plug-in.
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
    /// Any other backend.
    Plugin(&'static StoragePlugin),
}

impl Backend {
    /// The backends that have a variant of their own, including those that are not compiled in.
    pub const ALL: [Self; 4] = [Self::Memory, Self::Wal, Self::LevelDb, Self::Sqlite];

    pub(crate) const fn plugin(self) -> &'static StoragePlugin {
        match self {
            Self::Memory => &built_in::MEMORY,
            Self::Wal => &built_in::WAL,
            Self::LevelDb => &built_in::LEVELDB,
            Self::Sqlite => &built_in::SQLITE,
            Self::Plugin(plugin) => plugin,
        }
    }

    /// The backend's name. For one of this crate, that is also the name of its cargo feature.
    pub const fn name(self) -> &'static str {
        self.plugin().name
    }

    /// Whether the backend is compiled into this program, as every plug-in is.
    pub const fn is_built_in(self) -> bool {
        match self {
            Self::Memory => cfg!(feature = "memory"),
            Self::Wal => cfg!(feature = "wal"),
            Self::LevelDb => cfg!(feature = "leveldb"),
            Self::Sqlite => cfg!(feature = "sqlite"),
            Self::Plugin(_) => true,
        }
    }

    /// Whether a store outlives its process.
    pub const fn is_durable(self) -> bool {
        self.plugin().is_durable
    }

    /// The maximum number of files that a store keeps open. For [`Wal`](Self::Wal), the limit holds while the
    /// log is smaller than 11 GiB.
    pub const fn max_open_files(self) -> u64 {
        self.plugin().max_open_files
    }

    /// The free disk space, in bytes, that a store in `directory` needs to make progress. With less, writes
    /// stall as they would on a slow disk until space is freed. Large batches need additional space.
    pub fn working_bytes(self, directory: &Path) -> u64 {
        match self {
            Self::Plugin(plugin) => (plugin.working_bytes)(&directory::of_plugin(directory, plugin.name)),
            _ => (self.plugin().working_bytes)(directory),
        }
    }

    /// The backends of this crate that are compiled in, the fastest first.
    pub fn built_in() -> impl Iterator<Item = Self> {
        let backend = |plugin: &'static StoragePlugin| {
            Self::ALL.into_iter().find(|backend| backend.plugin() == plugin).unwrap_or(Self::Plugin(plugin))
        };
        built_in::PLUGINS.of().map(backend).filter(|backend| backend.is_built_in())
    }

    /// The [built-in](Self::built_in) backends, followed by those of `plugins`.
    pub fn available(plugins: Plugins) -> impl Iterator<Item = Self> {
        Self::built_in().chain(plugins.of().map(Self::Plugin))
    }

    /// The backend called `name`, in any letter case. It may be one of this crate that is not compiled in.
    pub fn named(name: &str, plugins: Plugins) -> Result<Self, UnknownBackend> {
        let mut all = Self::available(plugins).chain(Self::ALL);
        all.find(|backend| backend.name().eq_ignore_ascii_case(name)).ok_or_else(|| UnknownBackend {
            name: name.to_owned(),
            available: Self::available(plugins).map(Self::name).collect(),
        })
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
        Self::named(name, Plugins::default())
    }
}

/// The error returned when parsing an unknown backend name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownBackend {
    name: String,
    available: Vec<&'static str>,
}

impl fmt::Display for UnknownBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown storage backend \"{}\"; expected one of: {}", self.name, self.available.join(", "))
    }
}

impl std::error::Error for UnknownBackend {}
