//! Selects and opens backends that are registered as plug-ins.

use std::{fs, path::Path};

use paxos::{
    StorageError,
    plugins::{Plugins, StoragePlugin},
};
use paxos_backends::{Backend, Memory, Wal, open};

use crate::support::OWNER;

static MINE: StoragePlugin = StoragePlugin::new("mine", |path, owner| Ok(Box::new(Wal::open(path, owner)?)))
    .with_working_bytes(|path| fs::read_dir(path).map_or(0, |entries| entries.count() as u64));
static OTHER: StoragePlugin = StoragePlugin::new("other", |_, owner| Ok(Box::new(Memory::volatile(owner))));
static PLUGINS: Plugins = Plugins::new(&[&MINE, &OTHER]);

fn names_in(directory: &Path) -> Vec<std::ffi::OsString> {
    let mut names: Vec<_> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    names
}

#[test]
fn a_plugin_is_found_by_name_after_the_built_in_backends() {
    assert_eq!(Backend::named("Mine", PLUGINS), Ok(Backend::Plugin(&MINE)));
    assert_eq!(Backend::named("wal", PLUGINS), Ok(Backend::Wal));
    let unknown = Backend::named("yours", PLUGINS).unwrap_err().to_string();
    assert!(unknown.ends_with("one of: memory, wal, leveldb, sqlite, mine, other"), "{unknown}");
}

#[test]
fn a_plugin_gets_a_locked_directory_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let _open = open(Backend::Plugin(&OTHER), directory.path(), OWNER).unwrap();
    assert_eq!(names_in(directory.path()), ["lock", "plugin-other"]);
    let again = open(Backend::Plugin(&OTHER), directory.path(), OWNER);
    assert!(matches!(again, Err(StorageError::Locked { .. })));
}

#[test]
fn working_space_is_asked_for_the_directory_that_was_opened() {
    let directory = tempfile::tempdir().unwrap();
    let backend = Backend::Plugin(&MINE);
    drop(open(backend, directory.path(), OWNER).unwrap());
    let files = names_in(&directory.path().join("plugin-mine")).len();
    assert_eq!(backend.working_bytes(directory.path()), files as u64);
}

#[test]
fn a_directory_of_another_backend_is_refused_and_unchanged() {
    let backends = [Backend::Wal, Backend::Sqlite, Backend::Plugin(&MINE), Backend::Plugin(&OTHER)];
    for creator in backends {
        let directory = tempfile::tempdir().unwrap();
        drop(open(creator, directory.path(), OWNER).unwrap());
        let before = names_in(directory.path());
        for other in backends.into_iter().filter(|other| *other != creator) {
            let error = open(other, directory.path(), OWNER).err().unwrap().to_string();
            assert!(error.contains(&format!("has storage format '{creator}'")), "{error}");
            assert!(error.contains("backends.md#change-the-backend"), "{error}");
            assert_eq!(names_in(directory.path()), before);
        }
    }
}
