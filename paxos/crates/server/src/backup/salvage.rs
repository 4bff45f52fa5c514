//! Reads the data directory of a stopped node, or a copy of a running one, for when a majority is permanently lost.
//!
//! Opening a store writes to it, so a temporary copy is opened and the directory itself is only read.

use std::{
    cell::Cell,
    fmt,
    fs::{self, File, Permissions, TryLockError},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use paxos::{
    Ballot, Chosen, GroupId, NodeId, Slot, SnapshotError, SnapshotStore, StateMachine, Storage, StorageError,
    replay::{ReplayError, Replayed, replay},
    storage::{Owner, Recovered},
};
use paxos_backends::{Backend, internal::open_remains};
use tempfile::TempDir;

use crate::{
    config::storage_engine, failure::Failure, manifest::Manifest, platform::open_copied_snapshots,
    program::Program, restore::Phase,
};

tokio::task_local! {
    /// Present during [`with_replaced_states`], and set once one is found. A parameter would have to pass through
    /// `BackupFormat::salvage`, which applications implement.
    static HAS_REPLACED: Cell<bool>;
}

/// Makes `salvage` read each state that a repair has set aside in the first directory, instead of that group's current one.
pub(crate) async fn with_replaced_states<T>(
    salvage: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let checked = async {
        let saved = salvage.await?;
        HAS_REPLACED
            .with(Cell::get)
            .then_some(saved)
            .ok_or_else(|| Failure::error("no state has been set aside there"))
    };
    HAS_REPLACED.scope(Cell::new(false), checked).await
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

fn unusable(why: impl ToString) -> DirectoryError {
    DirectoryError::Io { doing: "finding the groups".into(), cause: io::Error::other(why.to_string()) }
}

/// The data directory of a stopped node.
#[derive(Clone, Debug)]
pub struct Directory {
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

impl Directory {
    pub(crate) fn read(program: Program, directory: &Path) -> Result<Self, Failure> {
        let manifest = Manifest::read_existing(program, directory)?;
        if manifest.restore_phase() == Phase::Loading {
            let name = directory.display();
            return Err(Failure::error(format!(
                "cannot back up {name}: its restore or import has not finished"
            )));
        }
        Ok(Self {
            directory: directory.to_owned(),
            backend: storage_engine(program, Some(&manifest.storage))?,
            owner: manifest.owner(),
            cluster: manifest.cluster_label(),
            groups: manifest.groups,
        })
    }
}

/// Temporary copies of the directories that are left of a cluster, with their stores open. Dropping it deletes them.
pub struct Salvage {
    copies: Vec<NodeCopy>,
}

struct NodeCopy {
    node: NodeId,
    log: Box<dyn Storage>,
    /// Whether `log` has only what is intact of the node's.
    is_partial: bool,
    snapshots: Box<dyn SnapshotStore>,
    recovered: Recovered,
    directory: TempDir,
    prefers_replaced: bool,
}

/// The most recent replica of a group.
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvaged<T> {
    /// The position of its directory.
    pub index: usize,
    /// What was kept of its state machine.
    pub state: T,
    /// What that may lack, or include in excess.
    pub caveats: Vec<String>,
}

impl Salvage {
    /// Copies `directories` into `scratch`, except for the entries whose names start with one of `skipped`. `log` is
    /// that of the application's [`Layout`](crate::node::Layout).
    pub async fn open(
        program: Program,
        directories: &[Directory],
        scratch: &Path,
        log: &str,
        skipped: &[&str],
    ) -> Result<Self, DirectoryError> {
        let [first, ..] = directories else { return Err(unusable("no directory was given")) };
        if let Some(other) = directories.iter().find(|it| it.owner.cluster != first.owner.cluster) {
            return Err(unusable(format!("{} belongs to another cluster", other.directory.display())));
        }
        let mut copies = Vec::new();
        let skipped = [skipped, &["lost+found"]].concat();
        for source in directories {
            let directory = temporary_copy(program, &source.directory, scratch, &skipped)?;
            let log = directory.path().join(log);
            let remains = Box::pin(open_remains(source.backend, &log, source.owner)).await?;
            let is_partial = remains.is_some();
            let mut log =
                remains.map_or_else(|| paxos_backends::open(source.backend, &log, source.owner), Ok)?;
            let snapshots = open_copied_snapshots(program.plugins, &directory.path().join("snapshots"))?;
            let recovered = log.recover().await?;
            let prefers_replaced = copies.is_empty() && HAS_REPLACED.try_with(|_| ()).is_ok();
            copies.push(NodeCopy {
                node: source.owner.node,
                log,
                is_partial,
                snapshots,
                recovered,
                directory,
                prefers_replaced,
            });
        }
        Ok(Self { copies })
    }

    /// The path of each copy, in the order of the directories.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.copies.iter().map(|copy| copy.directory.path().to_owned()).collect()
    }

    /// Replays `group` in every copy, one at a time, and returns the most recent replica. `open` opens
    /// the machine of the copy at an index, and `keep` reduces it to what is needed.
    pub async fn most_recent<M: StateMachine, T>(
        &mut self,
        group: GroupId,
        mut open: impl FnMut(usize) -> io::Result<M>,
        keep: impl Fn(M) -> T,
    ) -> Result<Salvaged<T>, DirectoryError> {
        let mut found = Vec::new();
        let mut unreadable = Vec::new();
        for (index, copy) in self.copies.iter_mut().enumerate() {
            if copy.prefers_replaced && copy.snapshots.open_aside(group)?.is_some() {
                let (Replayed { upto, .. }, machine) =
                    copy.replay_until_poison(group, || open(index)).await?;
                let _ = HAS_REPLACED.try_with(|has_replaced| has_replaced.set(true));
                let caveat =
                    format!("group {group}: this is the state that a repair has replaced after slot {upto}");
                return Ok(Salvaged { index, state: keep(machine), caveats: vec![caveat] });
            }
            let log = copy.recovered.groups.get(&group);
            let promised = log.map_or_default(|log| log.hard_state.promised);
            match copy.replay_until_poison(group, || open(index)).await {
                // A node that has only just joined has an empty replica.
                Ok((replayed, _)) if replayed.upto == Slot::ZERO => {}
                Ok((replayed, machine)) => found.push((promised, replayed, (index, keep(machine)))),
                Err(error) => unreadable.push((copy.node, error)),
            }
        }
        let Some((replayed, (index, state))) = most_recent(found) else {
            let missing = || {
                unusable(format!(
                    "no directory has group {group}; add a --data-dir for each node that is left"
                ))
            };
            return Err(unreadable.pop().map_or_else(missing, |(_, error)| error));
        };
        // Such a replica may only have been arriving or leaving, so it is no error while another one can be read.
        let unreadable = unreadable.iter().map(|(node, why)| {
            format!(
                "group {group}: the replica of node {node} is unreadable, and writes that only it has are missing: {why}"
            )
        });
        let partial = self.copies.get(index).filter(|copy| copy.is_partial && replayed.gap.is_none()).map(|copy| {
            format!(
                "group {group}: the log of node {} is incomplete, as in a copy of a running node; the writes after slot {} are missing",
                copy.node, replayed.upto
            )
        });
        let caveats = caveats(group.0, &replayed).into_iter().chain(partial).chain(unreadable).collect();
        Ok(Salvaged { index, state, caveats })
    }

    /// Replays `group` again in the copy that [`most_recent`](Self::most_recent) has chosen.
    pub async fn replay(
        &mut self,
        index: usize,
        group: GroupId,
        machine: &mut impl StateMachine,
    ) -> Result<(), DirectoryError> {
        let copy = self.copies.get_mut(index).ok_or_else(|| unusable("there is no such directory"))?;
        copy.replay(group, machine).await.map(drop)
    }

    /// The caveat of every backup of stopped nodes.
    pub fn caveat(&self) -> String {
        let nodes = if self.copies.len() == 1 { "node" } else { "nodes" };
        let ids = self.copies.iter().map(|copy| copy.node.to_string()).collect::<Vec<_>>().join(", ");
        format!(
            "this backup was rescued from the files of {nodes} {ids}; writes that never reached those files are missing"
        )
    }
}

impl fmt::Debug for Salvage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Salvage").field(&self.paths()).finish()
    }
}

impl NodeCopy {
    /// A machine that has failed is unusable, so another one replays the slots before the failure. Later replays end
    /// there too.
    async fn replay_until_poison<M: StateMachine>(
        &mut self,
        group: GroupId,
        mut open: impl FnMut() -> io::Result<M>,
    ) -> Result<(Replayed, M), DirectoryError> {
        let mut omitted = None;
        loop {
            let mut machine = open().map_err(failed("opening the state in", self.directory.path()))?;
            match (self.replay(group, &mut machine).await, omitted) {
                (
                    Err(DirectoryError::Group { cause: cause @ ReplayError::Poison { slot, .. }, .. }),
                    None,
                ) => {
                    let rest = self.recovered.groups.get_mut(&group).map(|log| log.index.split_off(&slot));
                    omitted =
                        Some((rest.and_then(|it| it.into_keys().last()).unwrap_or(slot), cause.to_string()));
                }
                (replayed, None) => return Ok((replayed?, machine)),
                (replayed, Some((last, why))) => {
                    return Ok((Replayed { last, gap: Some(why), ..replayed? }, machine));
                }
            }
        }
    }

    async fn replay(
        &mut self,
        group: GroupId,
        machine: &mut impl StateMachine,
    ) -> Result<Replayed, DirectoryError> {
        if self.prefers_replaced
            && let Some((upto, mut state)) = self.snapshots.open_aside(group)?
        {
            machine.restore(upto, &mut state).map_err(|error| unusable(format!("group {group}: {error}")))?;
            return Ok(Replayed { upto, chosen: upto, last: upto, gap: None, differs_at: None });
        }
        let stored = self.recovered.groups.get(&group).cloned().unwrap_or_default();
        let replayed = replay(&mut self.log, &self.snapshots, group, &stored, machine).await;
        let replayed = replayed.map_err(|cause| DirectoryError::Group { group: group.0, cause })?;
        // A database may be ahead of the log, and so of the session table.
        if machine.applied() < replayed.upto {
            let applied = machine.apply(Chosen { upto: replayed.upto, commands: &[] }, &mut Vec::new());
            applied.map_err(|error| unusable(format!("group {group}: {error}")))?;
        }
        Ok(replayed)
    }
}

/// The best of several replicas of a group, each with its promise. Like an election, it prefers a later ballot to a
/// longer log, but it never gives up a slot that is known to be chosen.
fn most_recent<T>(replicas: Vec<(Ballot, Replayed, T)>) -> Option<(Replayed, T)> {
    let chosen = replicas.iter().map(|(_, it, _)| it.chosen.min(it.upto)).max()?;
    let complete = replicas.into_iter().filter(|(_, it, _)| it.upto >= chosen);
    complete.max_by_key(|(promised, it, _)| (*promised, it.upto)).map(|(_, replayed, rest)| (replayed, rest))
}

fn caveats(group: u32, replayed: &Replayed) -> Vec<String> {
    let Replayed { upto, chosen, last, gap, differs_at } = replayed;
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
    caveats.extend(differs_at.map(|slot| {
        format!(
            "group {group}: this program has not reproduced the state that the node had at slot {slot}; save the backup \
             with the release that ran there"
        )
    }));
    caveats
}

/// Copies `directory` into `parent`, except for the entries whose names start with one of `skipped`.
fn temporary_copy(
    program: Program,
    directory: &Path,
    parent: &Path,
    skipped: &[&str],
) -> Result<TempDir, DirectoryError> {
    // The log and the snapshots each have a lock.
    let _locks = [lock(directory)?, lock(&directory.join("snapshots"))?];
    let mut builder = tempfile::Builder::new();
    let prefix = format!(".{program}-copy-");
    builder.prefix(&prefix).permissions(Permissions::from_mode(0o700));
    let copy = builder.tempdir_in(parent).map_err(failed("creating a directory in", parent))?;
    // The copy may be inside the directory that is being copied.
    copy_all(directory, copy.path(), &[skipped, &[&prefix]].concat())?;
    Ok(copy)
}

/// Takes a store's lock, if it has one, so that no node opens the store meanwhile. Writes nothing.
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

/// Copies contents but not permissions: the copy must be writable even if the original is not.
fn copy_all(from: &Path, to: &Path, skipped: &[&str]) -> Result<(), DirectoryError> {
    for entry in fs::read_dir(from).map_err(failed("listing", from))? {
        let entry = entry.map_err(failed("listing", from))?;
        if skipped.iter().any(|name| entry.file_name().to_string_lossy().starts_with(name)) {
            continue;
        }
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            paxos::internal::directory::make_private(&to).map_err(failed("creating", &to))?;
            copy_all(&from, &to, skipped)?;
        } else if from.is_file() {
            let copied = File::open(&from).and_then(|mut from| {
                let mut to = paxos::internal::directory::private().write(true).create_new(true).open(&to)?;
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
        let copy = temporary_copy(Program::new("test"), directory.path(), directory.path(), &[]).unwrap();
        let names: Vec<_> =
            fs::read_dir(copy.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["file"]);
    }
}
