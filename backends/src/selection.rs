//! Backend selection at run time.

use std::path::Path;

use paxos::{
    Storage,
    storage::{Owner, StorageError},
};

use crate::Backend;

/// Opens the store of `owner` in `directory`, creating the directory if necessary. [`Backend::Memory`]
/// ignores the directory.
pub fn open(backend: Backend, directory: &Path, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
    let _ = (directory, owner);
    match backend {
        #[cfg(feature = "memory")]
        Backend::Memory => Ok(Box::new(crate::Memory::volatile(owner))),
        #[cfg(feature = "wal")]
        Backend::Wal => Ok(Box::new(crate::Wal::open(directory, owner)?)),
        #[cfg(feature = "leveldb")]
        Backend::LevelDb => Ok(Box::new(crate::LevelDb::open(directory, owner)?)),
        #[cfg(feature = "sqlite")]
        Backend::Sqlite => Ok(Box::new(crate::Sqlite::open(directory, owner)?)),
        #[allow(unreachable_patterns, reason = "depends on the features")]
        missing => Err(StorageError::Misuse(format!(
            "this program was built without the storage backend {missing}; build it with the cargo feature \"{missing}\""
        ))),
    }
}

impl Backend {
    /// The free disk space, in bytes, that a store in `directory` needs to make progress. With less, writes
    /// stall as they would on a slow disk until space is freed. Large batches need additional space.
    pub fn working_bytes(self, directory: &Path) -> u64 {
        let _ = directory;
        match self {
            #[cfg(feature = "wal")]
            Self::Wal => crate::wal::WORKING_BYTES,
            #[cfg(feature = "leveldb")]
            Self::LevelDb => crate::leveldb::working_bytes(directory),
            #[cfg(feature = "sqlite")]
            Self::Sqlite => crate::sqlite::working_bytes(directory),
            #[allow(unreachable_patterns, reason = "depends on the features")]
            _ => 0,
        }
    }
}
