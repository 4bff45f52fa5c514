//! Reads the data directory of a stopped node, for when a majority is permanently lost.
//!
//! Opening a store writes to it, so a temporary copy is opened and the directory itself is only read.

use std::{
    fs::{self, File, Permissions, TryLockError},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use paxos::{
    Ballot, NodeId, SnapshotError, StorageError,
    replay::{ReplayError, Replayed},
};
use tempfile::TempDir;

use crate::common::Program;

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

pub fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let doing = format!("{doing} {}", path.display());
    move |cause| DirectoryError::Io { doing, cause }
}

pub fn missing_nodes_caveat(used: &[NodeId]) -> String {
    let (nodes, them) = if used.len() == 1 { ("node", "it") } else { ("nodes", "them") };
    let ids = used.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    format!(
        "this backup has only the data of {nodes} {ids}; writes that the cluster acknowledged without {them} are missing"
    )
}

/// Such a replica may only have been arriving or leaving, so it is no error while another one can be read.
pub fn unreadable_caveat(group: u32, node: NodeId, why: &str) -> String {
    format!(
        "group {group}: the replica of node {node} is unreadable, and writes that only it has are missing: {why}"
    )
}

/// The best of several replicas of a group, each with its promise. Like an election, it prefers a later ballot to a
/// longer log, but it never gives up a slot that is known to be chosen.
pub fn most_recent<T>(replicas: Vec<(Ballot, Replayed, T)>) -> Option<(Replayed, T)> {
    let chosen = replicas.iter().map(|(_, it, _)| it.chosen.min(it.upto)).max()?;
    let complete = replicas.into_iter().filter(|(_, it, _)| it.upto >= chosen);
    complete.max_by_key(|(promised, it, _)| (*promised, it.upto)).map(|(_, replayed, rest)| (replayed, rest))
}

pub fn caveats(group: u32, replayed: &Replayed) -> Vec<String> {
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

/// Copies `directory` into `parent`, except for the entries whose names start with one of `skipped`.
pub fn temporary_copy(
    program: Program,
    directory: &Path,
    parent: &Path,
    skipped: &[&str],
) -> Result<TempDir, DirectoryError> {
    // The log and the snapshots each have a lock.
    let _locks = [lock(directory)?, lock(&directory.join("snapshots"))?];
    let (mut builder, prefix) = (tempfile::Builder::new(), format!(".{program}-copy-"));
    builder.prefix(&prefix).permissions(Permissions::from_mode(0o700));
    let copy = builder.tempdir_in(parent).map_err(failed("creating a directory in", parent))?;
    // The copy may be inside the directory that is being copied.
    copy_all(directory, copy.path(), &[skipped, &[&prefix]].concat())?;
    Ok(copy)
}

/// Takes a store's lock, if it has one, so that no node opens the store meanwhile. Writes nothing.
pub fn lock(directory: &Path) -> Result<Option<File>, DirectoryError> {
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
fn copy_all(from: &Path, to: &Path, skipped: &[&str]) -> Result<(), DirectoryError> {
    for entry in fs::read_dir(from).map_err(failed("listing", from))? {
        let entry = entry.map_err(failed("listing", from))?;
        if skipped.iter().any(|name| entry.file_name().to_string_lossy().starts_with(name)) {
            continue;
        }
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            paxos::directory::make_private(&to).map_err(failed("creating", &to))?;
            copy_all(&from, &to, skipped)?;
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
        let copy = temporary_copy(Program::service("test"), directory.path(), directory.path(), &[]).unwrap();
        let names: Vec<_> =
            fs::read_dir(copy.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["file"]);
    }
}
