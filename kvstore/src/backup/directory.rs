//! A backup of the data directory of a node that does not run: what is left when most of the others are gone.
//!
//! The directory itself is only read. A store that is opened writes to it, so a copy is opened, and removed at the end.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    path::{Path, PathBuf},
};

use paxos::{
    FileSnapshots, GroupId, SnapshotError, StorageError,
    replay::{ReplayError, Replayed, replay},
    sessions::Sessions,
    storage::Owner,
};
use paxos_backends::Backend;

use super::{describe, file::Facts, running::new_facts, write};
use crate::machine::{Copied, Machine, session_limits};

/// Whose data it is.
#[derive(Clone, Debug)]
pub struct Source {
    /// The data directory.
    pub directory: PathBuf,
    /// Its storage engine.
    pub backend: Backend,
    /// The cluster and the node.
    pub owner: Owner,
    /// The cluster's name, or its id.
    pub cluster: String,
    /// How many groups there are.
    pub groups: u16,
}

/// Why a directory cannot be backed up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// A node has it open.
    #[error("a node runs on it; save the running cluster instead, or stop the node")]
    InUse,
    /// It could not be copied, or the backup could not be written.
    #[error("{doing}: {cause}")]
    Io {
        /// What was done.
        doing: String,
        /// What the system said.
        cause: io::Error,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The snapshots cannot be opened.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// A group's state cannot be found out.
    #[error("group {group}: {cause}")]
    Group {
        /// The group.
        group: u32,
        /// Why.
        cause: ReplayError,
    },
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let doing = format!("{doing} {}", path.display());
    move |cause| DirectoryError::Io { doing, cause }
}

/// Writes a backup of all that a node has stored. The copy is made in the directory `copy_in`.
pub async fn save(source: &Source, copy_in: &Path, to: impl Write) -> Result<Facts, DirectoryError> {
    save_with(source, copy_in, |_| to).await
}

/// As [`save`]; `to` is told what the backup is of before it is written.
pub(crate) async fn save_with<W: Write>(
    source: &Source,
    copy_in: &Path,
    to: impl FnOnce(&Facts) -> W,
) -> Result<Facts, DirectoryError> {
    let Source { directory, backend, owner, cluster, groups } = source;
    let copy = TemporaryCopy::of(directory, copy_in)?;
    let mut storage = paxos_backends::open(*backend, &copy.0, *owner)?;
    let snapshots = FileSnapshots::open(copy.0.join("snapshots"))?;
    let recovered = storage.recover().await?;
    let mut facts = new_facts(cluster, owner.node.0);
    let mut copied = Vec::with_capacity(usize::from(*groups));
    for group in 0..u32::from(*groups) {
        let mut machine = Sessions::with_limits(Machine::default(), session_limits());
        let stored = recovered.groups.get(&GroupId(group)).cloned().unwrap_or_default();
        let replayed = replay(&mut storage, &snapshots, GroupId(group), &stored, &mut machine).await;
        let replayed = replayed.map_err(|cause| DirectoryError::Group { group, cause })?;
        facts.caveats.extend(caveats(group, &replayed));
        copied.push(Copied { applied: replayed.upto, state: machine.machine().state().clone() });
    }
    facts.caveats.push(format!(
        "this is what node {} alone has: what the others acknowledged without it is missing",
        owner.node
    ));
    describe(&mut facts, &copied);
    write(to(&facts), &facts, copied).map_err(failed("writing the backup of", directory))?;
    Ok(facts)
}

fn caveats(group: u32, replayed: &Replayed) -> Vec<String> {
    let Replayed { upto, chosen, last, gap } = replayed;
    let mut caveats = Vec::new();
    if upto > chosen {
        let first = chosen.next();
        let slots = if first == *upto { format!("slot {first}") } else { format!("slots {first} to {upto}") };
        caveats.push(format!(
            "group {group}: whether the commands of {slots} were chosen cannot be told; they are taken, though clients may not \
             have been told of some"
        ));
    }
    if let Some(gap) = gap {
        caveats.push(format!(
            "group {group}: the log is read up to slot {upto} of {last}, what follows is left out: {gap}"
        ));
    }
    caveats
}

/// What the name of a copy begins with.
const COPY_PREFIX: &str = ".kvstore-copy-";

/// A copy of a data directory, removed with this.
struct TemporaryCopy(PathBuf);

impl Drop for TemporaryCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, "the copy {} is left over", self.0.display());
        }
    }
}

impl TemporaryCopy {
    fn of(directory: &Path, copy_in: &Path) -> Result<Self, DirectoryError> {
        // Both stores have a lock; it is held while they are copied.
        let _locks = [lock(directory)?, lock(&directory.join("snapshots"))?];
        let copy = copy_in.join(format!("{COPY_PREFIX}{:016x}", fastrand::u64(..)));
        paxos::directory::make_private(&copy).map_err(failed("making", &copy))?;
        let copy = Self(copy);
        copy_all(directory, &copy.0)?;
        Ok(copy)
    }
}

/// Holds the lock of a store, if it has one, so that no node opens it meanwhile. Writes nothing.
fn lock(directory: &Path) -> Result<Option<File>, DirectoryError> {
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

/// Files keep their bytes only: the copy is writable though the directory need not be.
fn copy_all(from: &Path, to: &Path) -> Result<(), DirectoryError> {
    for entry in fs::read_dir(from).map_err(failed("listing", from))? {
        let entry = entry.map_err(failed("listing", from))?;
        // The copy may lie within what is copied.
        if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX) {
            continue;
        }
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            paxos::directory::make_private(&to).map_err(failed("making", &to))?;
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
        let copy = TemporaryCopy::of(directory.path(), directory.path()).unwrap();
        let names: Vec<_> = fs::read_dir(&copy.0).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["file"]);
    }
}
