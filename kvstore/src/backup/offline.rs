//! Backs up the data directory of a stopped node, for when a majority is permanently lost.
//!
//! Opening a store writes to it, so a temporary copy is opened and the directory itself is only read.

use std::{
    fs::{self, File, Permissions, TryLockError},
    io::{self, Write},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use kvstore_engine::{Machine, ReplyBudget, events::Feed, session_limits};
use paxos::{
    FileSnapshots, GroupId, SnapshotError, StorageError,
    replay::{ReplayError, Replayed, replay},
    sessions::Sessions,
    storage::Owner,
};
use paxos_backends::Backend;
use tempfile::TempDir;

use super::{
    format::Header,
    states::{describe, write},
};
use crate::values::{ABANDONED, DAMAGED, ValueDirectory, ValueStore};

/// The memory for values if the node keeps them on disk.
const VALUE_CACHE_BYTES: u64 = 64 << 20;

/// The data directory to back up.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its path.
    pub directory: PathBuf,
    /// Its storage engine.
    pub backend: Backend,
    /// The cluster and node that it belongs to.
    pub owner: Owner,
    /// The cluster's name, or its id.
    pub cluster: String,
    /// The number of groups.
    pub groups: u16,
}

/// Why a directory cannot be backed up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// A running node holds its lock.
    #[error("a node is running on it; back up the running cluster instead, or stop the node")]
    InUse,
    /// Copying the directory or writing the backup failed.
    #[error("{doing}: {cause}")]
    Io {
        /// The operation that failed.
        doing: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The snapshots cannot be opened.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// A group's log cannot be replayed.
    #[error("group {group}: {cause}")]
    Group {
        /// The group.
        group: u32,
        /// The underlying error.
        cause: ReplayError,
    },
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let doing = format!("{doing} {}", path.display());
    move |cause| DirectoryError::Io { doing, cause }
}

/// Writes a backup of everything that a stopped node has stored, using a temporary copy in `copy_in`. `to`
/// receives the header and returns the destination.
pub async fn save_directory<W: Write>(
    source: &Source,
    copy_in: &Path,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let Source { directory, backend, owner, cluster, groups } = source;
    let copy = temporary_copy(directory, copy_in)?;
    let mut storage = paxos_backends::open(*backend, copy.path(), *owner)?;
    let snapshots = FileSnapshots::open(copy.path().join("snapshots"))?;
    let recovered = storage.recover().await?;
    let values = ValueDirectory::new(copy.path());
    let values =
        values.engine().map(|engine| ValueStore::open(engine, &values.store(engine), VALUE_CACHE_BYTES));
    let values = values.transpose().map_err(failed("opening the value store of", directory))?;
    let mut header = Header::new(cluster, owner.node.0);
    let mut copied = Vec::with_capacity(usize::from(*groups));
    for group in 0..u32::from(*groups) {
        let machine = match &values {
            Some(values) => Machine::open(&values.cache, group, Feed::default())
                .map_err(failed("reading the value store of", directory))?,
            None => Machine::default(),
        };
        let mut machine =
            Sessions::with_limits(machine.with_reply_budget(ReplyBudget::OFFLINE), session_limits());
        let stored = recovered.groups.get(&GroupId(group)).cloned().unwrap_or_default();
        let replayed = replay(&mut storage, &snapshots, GroupId(group), &stored, &mut machine).await;
        let replayed = replayed.map_err(|cause| DirectoryError::Group { group, cause })?;
        header.caveats.extend(caveats(group, &replayed));
        copied.push((replayed.upto, machine.machine().store().clone()));
    }
    header.caveats.push(format!(
        "this backup has only the data of node {}; writes that the cluster acknowledged without it are missing",
        owner.node
    ));
    describe(&mut header, &copied);
    write(to(&header), &header, copied).map_err(failed("writing the backup of", directory))?;
    Ok(header)
}

fn caveats(group: u32, replayed: &Replayed) -> Vec<String> {
    let Replayed { upto, chosen, last, gap } = replayed;
    let mut caveats = Vec::new();
    if upto > chosen {
        let first = chosen.next();
        let slots = if first == *upto { format!("slot {first}") } else { format!("slots {first} to {upto}") };
        caveats.push(format!(
            "group {group}: the commands of {slots} are included, but may not have been chosen or acknowledged"
        ));
    }
    if let Some(gap) = gap {
        caveats.push(format!(
            "group {group}: the log is readable up to slot {upto} of {last}, and the rest is omitted: {gap}"
        ));
    }
    caveats
}

/// The name prefix of temporary copies.
const COPY_PREFIX: &str = ".kvstore-copy-";

fn temporary_copy(directory: &Path, parent: &Path) -> Result<TempDir, DirectoryError> {
    // The log and the snapshots each have a lock.
    let _locks = [lock(directory)?, lock(&directory.join("snapshots"))?];
    let mut builder = tempfile::Builder::new();
    builder.prefix(COPY_PREFIX).permissions(Permissions::from_mode(0o700));
    let copy = builder.tempdir_in(parent).map_err(failed("creating a directory in", parent))?;
    copy_all(directory, copy.path())?;
    Ok(copy)
}

/// Takes a store's lock, if it has one, so that no node opens the store meanwhile. Writes nothing.
pub(crate) fn lock(directory: &Path) -> Result<Option<File>, DirectoryError> {
    let file = directory.join("lock");
    let lock = match File::open(&file) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("opening", &file)(error)),
    };
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Err(DirectoryError::InUse),
        // Some file systems have no locks.
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

/// Copies contents but not permissions: the copy must be writable even if the original is not.
fn copy_all(from: &Path, to: &Path) -> Result<(), DirectoryError> {
    for entry in fs::read_dir(from).map_err(failed("listing", from))? {
        let entry = entry.map_err(failed("listing", from))?;
        // The copy may be inside the directory that is being copied.
        if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX)
            || [DAMAGED, ABANDONED].iter().any(|name| entry.file_name() == *name)
        {
            continue;
        }
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            paxos::directory::make_private(&to).map_err(failed("creating", &to))?;
            copy_all(&from, &to)?;
        } else if from.is_file() {
            let copied = File::open(&from).and_then(|mut from| {
                let mut to = paxos::directory::private().write(true).create_new(true).open(&to)?;
                io::copy(&mut from, &mut to)
            });
            copied.map_err(failed("copying", &from))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_within_the_directory_is_not_copied_itself() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("file"), "data").unwrap();
        let copy = temporary_copy(directory.path(), directory.path()).unwrap();
        let names: Vec<_> =
            fs::read_dir(copy.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["file"]);
    }
}
