//! Registers the backends of this crate.

use paxos::{
    StorageError,
    plugins::{Plugins, StoragePlugin},
};

/// The fastest first, because the first durable one is a server's default.
pub(crate) static PLUGINS: Plugins = Plugins::new(&[&MEMORY, &WAL, &LEVELDB, &SQLITE]);

pub(crate) static MEMORY: StoragePlugin = cfg_select! {
    feature = "memory" => StoragePlugin::new("memory", |_, owner| Ok(Box::new(crate::Memory::volatile(owner)))),
    _ => StoragePlugin::new("memory", |_, _| Err(missing("memory"))),
}
.volatile();

pub(crate) static WAL: StoragePlugin = cfg_select! {
    feature = "wal" => StoragePlugin::new("wal", |path, owner| Ok(Box::new(crate::Wal::open(path, owner)?)))
        .with_working_bytes(|_| crate::log::wal::WORKING_BYTES),
    _ => StoragePlugin::new("wal", |_, _| Err(missing("wal"))),
}
.with_max_open_files(200);

pub(crate) static LEVELDB: StoragePlugin = cfg_select! {
    feature = "leveldb" => StoragePlugin::new("leveldb", |path, owner| Ok(Box::new(crate::LevelDb::open(path, owner)?)))
        .with_working_bytes(crate::log::leveldb::working_bytes),
    _ => StoragePlugin::new("leveldb", |_, _| Err(missing("leveldb"))),
}
.with_max_open_files(10);

pub(crate) static SQLITE: StoragePlugin = cfg_select! {
    feature = "sqlite" => StoragePlugin::new("sqlite", |path, owner| Ok(Box::new(crate::Sqlite::open(path, owner)?)))
        .with_working_bytes(crate::log::sqlite::working_bytes),
    _ => StoragePlugin::new("sqlite", |_, _| Err(missing("sqlite"))),
}
.with_max_open_files(10);

#[allow(dead_code, reason = "depends on the features")]
fn missing(name: &str) -> StorageError {
    StorageError::Misuse(format!(
        "this program was built without the storage backend {name}; build it with the cargo feature \"{name}\""
    ))
}
