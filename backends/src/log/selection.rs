//! Opens a backend that was selected at run time.

use std::{
    fs::{self, TryLockError},
    ops::Range,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use paxos::{
    Accepted, GroupId, Slot, Storage, WriteBatch,
    internal::directory::{self, Lock},
    plugins::StoragePlugin,
    storage::{Owner, Recovered, StorageError},
};

use crate::{Backend, log::names::wrong_backend};

/// Opens the store of `owner` in `directory`, creating the directory if necessary. A backend that is not
/// [durable](Backend::is_durable) writes nothing there, but like any other it refuses another backend's directory.
pub fn open(backend: Backend, directory: &Path, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
    match backend {
        _ if !backend.is_durable() => {
            refuse_other_plugin(backend.name(), directory)?;
            refuse_built_in(backend.name(), directory)?;
            (backend.plugin().open)(directory, owner)
        }
        Backend::Plugin(plugin) => open_plugin(plugin, directory, owner),
        _ => {
            refuse_other_plugin(backend.name(), directory)?;
            (backend.plugin().open)(directory, owner)
        }
    }
}

/// What is intact of a store that [`open`] would refuse or find damaged, for reading only. `None` if it is complete, or a
/// plug-in's. This changes the files, so `copy` must be disposable.
#[allow(unused_variables, clippy::unused_async, reason = "depends on the features")]
pub async fn open_remains(
    backend: Backend,
    copy: &Path,
    owner: Owner,
) -> Result<Option<Box<dyn Storage>>, StorageError> {
    Ok(match backend {
        #[cfg(feature = "wal")]
        Backend::Wal => super::wal::remains(copy, owner).await?.map(|it| Box::new(it) as _),
        #[cfg(feature = "leveldb")]
        Backend::LevelDb => super::leveldb::remains(copy, owner).await?.map(|it| Box::new(it) as _),
        #[cfg(feature = "sqlite")]
        Backend::Sqlite => super::sqlite::remains(copy, owner).await?.map(|it| Box::new(it) as _),
        _ => None,
    })
}

/// Locks `parent` as the backends of this crate do, and gives the plug-in a subdirectory.
fn open_plugin(
    plugin: &StoragePlugin,
    parent: &Path,
    owner: Owner,
) -> Result<Box<dyn Storage>, StorageError> {
    let failed = |error| StorageError::io(format!("preparing {}", parent.display()), error);
    directory::create(parent).map_err(failed)?;
    let lock = directory::lock(parent).map_err(|error| match error {
        TryLockError::WouldBlock => StorageError::Locked { directory: parent.display().to_string() },
        TryLockError::Error(error) => failed(error),
    })?;
    refuse_other_plugin(plugin.name, parent)?;
    refuse_built_in(plugin.name, parent)?;
    let own = directory::of_plugin(parent, plugin.name);
    directory::create(&own).map_err(failed)?;
    Ok(Box::new(Locked {
        storage: (plugin.open)(&own, owner)?,
        directories: [parent.into(), own],
        lock: Some(lock),
    }))
}

fn refuse_built_in(name: &str, parent: &Path) -> Result<(), StorageError> {
    let Ok(identity) = fs::read_to_string(parent.join("identity")) else { return Ok(()) };
    let found = identity.lines().find_map(|line| line.strip_prefix("backend "));
    Err(wrong_backend(parent, found.unwrap_or("(unknown)"), name))
}

fn refuse_other_plugin(name: &str, parent: &Path) -> Result<(), StorageError> {
    match directory::plugin_in(parent) {
        Ok(Some(found)) if found != name => Err(wrong_backend(parent, &found, name)),
        Ok(_) => Ok(()),
        Err(error) => Err(StorageError::io(format!("listing {}", parent.display()), error)),
    }
}

/// A store, and the lock on its directory until it is closed.
struct Locked {
    storage: Box<dyn Storage>,
    /// The one that is locked, and the plug-in's own.
    directories: [PathBuf; 2],
    lock: Option<Lock>,
}

#[async_trait]
impl Storage for Locked {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.storage.recover().await
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.storage.write(batch).await
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.storage.read(group, slots, max_bytes).await
    }

    async fn reclaim(&mut self) -> Result<bool, StorageError> {
        self.storage.reclaim().await
    }

    async fn check_files(&mut self) -> Result<(), StorageError> {
        self.storage.check_files().await
    }

    fn paths(&self) -> Vec<PathBuf> {
        self.directories.iter().cloned().chain(self.storage.paths()).collect()
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.storage.close().await?;
        self.lock = None;
        Ok(())
    }
}
