//! Opens the snapshot store that a program has registered, or else the built-in one.

use std::{fs, io, path::Path};

use paxos::{
    FileSnapshots, SnapshotError, SnapshotStore,
    internal::directory,
    plugins::{Plugins, SnapshotPlugin},
};

use super::{loading::Tracked, startup::Startup};
use crate::failure::CHANGE_BACKEND;

/// Stands for [`FileSnapshots`] in messages. No plug-in can have this name.
const BUILT_IN: &str = "FileSnapshots";

/// Opens a node's store. Fails if `parent` holds another store's snapshots, which would otherwise seem to be lost.
pub(super) fn open(
    plugins: Plugins,
    parent: &Path,
    keep: usize,
    startup: Startup,
) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
    let plugin = plugins.of::<SnapshotPlugin>().next();
    let own = plugin.map_or(BUILT_IN, |plugin| plugin.name);
    if let Some(found) = store_in(parent)?.filter(|found| found != own) {
        return Err(unusable(
            parent,
            format!("it belongs to {found}, but this program uses {own}; {CHANGE_BACKEND}"),
        ));
    }
    Ok(match plugin {
        Some(plugin) => Box::new(Tracked::new(open_plugin(plugin, parent, keep)?, startup, |_, _, _| Ok(0))),
        None => Box::new(Tracked::new(
            FileSnapshots::open(parent)?.keep(keep),
            startup,
            FileSnapshots::file_bytes,
        )),
    })
}

/// Opens whichever store is in a copy of a node's directory.
pub(crate) fn open_copied_snapshots(
    plugins: Plugins,
    parent: &Path,
) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
    let Some(found) = store_in(parent)?.filter(|found| found != BUILT_IN) else {
        return Ok(Box::new(FileSnapshots::open(parent)?));
    };
    match plugins.of::<SnapshotPlugin>().find(|plugin| plugin.name == found) {
        // Nothing is saved in a copy, so the number to keep does not matter.
        Some(plugin) => open_plugin(plugin, parent, 2),
        None => {
            Err(unusable(parent, format!("it belongs to {found}; use the program that has this plug-in")))
        }
    }
}

fn open_plugin(
    plugin: &SnapshotPlugin,
    parent: &Path,
    keep: usize,
) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
    let own = directory::of_plugin(parent, plugin.name);
    directory::create(&own)
        .map_err(|error| SnapshotError::io(format!("creating {}", own.display()), error))?;
    let store = (plugin.open)(&own, keep)?;
    let missing = match (store.metadata(), store.checkpoints()) {
        (None, _) => "metadata",
        (_, None) => "checkpoints",
        _ => return Ok(store),
    };
    Err(unusable(parent, format!("a server needs SnapshotStore::{missing}, which {} lacks", plugin.name)))
}

/// The name of the store that has data in `parent`.
fn store_in(parent: &Path) -> Result<Option<String>, SnapshotError> {
    let plugin = directory::plugin_in(parent);
    let plugin = plugin.map_err(|error| SnapshotError::io(format!("listing {}", parent.display()), error))?;
    let mut entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let has_files = entries.any(|entry| entry.file_name().to_string_lossy().starts_with("group-"));
    Ok(plugin.or_else(|| has_files.then(|| BUILT_IN.into())))
}

fn unusable(parent: &Path, why: String) -> SnapshotError {
    SnapshotError::io(
        format!("opening {}", parent.display()),
        io::Error::new(io::ErrorKind::Unsupported, why),
    )
}

#[cfg(test)]
mod tests {

    use paxos::{GroupId, snapshot::Metadata};

    use super::*;

    static MINE: SnapshotPlugin =
        SnapshotPlugin::new("mine", |path, keep| Ok(Box::new(FileSnapshots::open(path)?.keep(keep))));
    static WITH_MINE: Plugins = Plugins::new(&[&MINE]);

    #[test]
    fn a_node_refuses_the_snapshots_of_another_store_and_a_copy_opens_with_its_own() {
        for (writer, other) in [(WITH_MINE, Plugins::default()), (Plugins::default(), WITH_MINE)] {
            let parent = tempfile::tempdir().unwrap();
            let store = open(writer, parent.path(), 2, Startup::default()).unwrap();
            store.metadata().unwrap().write_metadata(GroupId(1), Metadata::Skips, b"kept").unwrap();
            drop(store);

            let error = open(other, parent.path(), 2, Startup::default()).err().unwrap().to_string();
            assert!(error.contains("mine") && error.contains(CHANGE_BACKEND), "{error}");
            let copy = open_copied_snapshots(WITH_MINE, parent.path()).unwrap();
            let read = copy.metadata().unwrap().read_metadata(GroupId(1), Metadata::Skips).unwrap();
            assert!(read.unwrap().starts_with(b"kept"));
        }
    }

    #[test]
    fn a_copy_needs_the_plugin_that_wrote_it() {
        let parent = tempfile::tempdir().unwrap();
        drop(open(WITH_MINE, parent.path(), 2, Startup::default()).unwrap());
        let error = open_copied_snapshots(Plugins::default(), parent.path()).err().unwrap().to_string();
        assert!(error.contains("it belongs to mine"), "{error}");
    }
}
