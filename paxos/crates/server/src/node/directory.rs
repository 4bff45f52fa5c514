//! The data directory as a whole.
//!
//! | entry | contents |
//! |---|---|
//! | `PROGRAM.json` | the manifest, which is written before any of the following unless the log is at the top |
//! | [`Layout::log`], `snapshots/` | the library's stores |
//! | [`Layout::state`] | the application's files |
//! | `witness/` | the log of a witness |

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use paxos::directory::{self, Lock};
use tempfile::TempDir;

use super::layout::{Kind, Layout};
use crate::{
    cluster::Setup,
    config::NodeConfig,
    error::StartError,
    failure::{Failure, Result},
    manifest::Manifest,
    program::Program,
};

/// A data directory that belongs to this process.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) root: PathBuf,
    /// `None` if the log's own lock protects the directory.
    lock: Option<Lock>,
    /// With `--storage memory`, a state machine's files must not outlive the log.
    _temporary: Option<TempDir>,
}

impl Claim {
    /// Creates the directory, and keeps other processes out of it.
    pub(super) fn new(layout: &Layout, config: &NodeConfig) -> Result<Self> {
        if layout.log.is_empty() {
            return Ok(Self { root: config.data_dir.clone(), lock: None, _temporary: None });
        }
        let temporary =
            (!config.storage.is_durable()).then(TempDir::new).transpose().map_err(Failure::error)?;
        let root = temporary.as_ref().map_or(&*config.data_dir, TempDir::path).to_owned();
        let failed = |error| StartError::DirectoryIo("write to", root.clone(), error);
        directory::create(&root).map_err(failed)?;
        let lock = directory::lock(&root).map_err(|error| match error {
            fs::TryLockError::Error(error) => failed(error).into(),
            fs::TryLockError::WouldBlock => Failure::error(format!(
                "the data directory {} is in use by another process; stop it, or choose another --data-dir",
                root.display()
            )),
        })?;
        Ok(Self { root, lock: Some(lock), _temporary: temporary })
    }

    /// Whether the directory is known to have neither a manifest nor data.
    pub(super) fn is_new(&self, program: Program, layout: &Layout) -> bool {
        self.lock.is_some()
            && !Manifest::path(program, &self.root).exists()
            && data(layout, &self.root).is_empty()
    }

    /// Deletes what an unfinished restore has written. A restore begins only in a directory without data, and the
    /// node serves nothing until the manifest says that it has finished.
    pub(super) fn discard_unfinished_restore(&self, layout: &Layout) -> io::Result<()> {
        if self.lock.is_some() { clear(&self.root, data(layout, &self.root)) } else { Ok(()) }
    }
}

/// The existing files and directories that hold a node's data.
fn data(layout: &Layout, root: &Path) -> Vec<PathBuf> {
    let all = [layout.log, "snapshots"].into_iter().chain(layout.state.iter().map(String::as_str));
    // An empty directory may be the mount point of another disk.
    let has_content =
        |path: &PathBuf| fs::read_dir(path).map_or_else(|_| path.exists(), |mut it| it.next().is_some());
    all.map(|name| root.join(name)).filter(has_content).collect()
}

/// Durably deletes the files, and empties the directories, among these entries of `root`.
pub(crate) fn clear(root: &Path, entries: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    let remove = |path: PathBuf| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    entries.into_iter().filter(|path| path.exists()).try_for_each(|path| match fs::read_dir(&path) {
        Ok(mut entries) => entries.try_for_each(|entry| remove(entry?.path())),
        Err(_) => remove(path),
    })?;
    directory::sync(root)
}

/// Whether the directory is that of a program that has assembled its node from the library's parts. Fails if it holds
/// any other data without a manifest.
pub(super) fn is_adopted(setup: &Setup, layout: &Layout) -> Result<bool> {
    let (program, node, root) = (setup.program, &setup.config, &setup.config.data_dir);
    if layout.log.is_empty() || !node.storage.is_durable() || Manifest::read(program, root)?.is_some() {
        return Ok(false);
    }
    let advice = match data(layout, root).first() {
        None => return Ok(false),
        Some(found) if *found != root.join(layout.log) => {
            format!("move {} away, and pass it to --import if it is the service's database", found.display())
        }
        Some(_) if setup.is_witness => "--witness needs a --data-dir without data".into(),
        Some(_) if layout.kind == Kind::ShardedService => "a sharded service cannot take it over".into(),
        Some(_) if node.cluster.is_none() && setup.source.is_none() && node.advertised_peer().is_some() => {
            return Ok(true);
        }
        Some(_) => "to take over that node, pass its --id and --peer, and no --cluster".into(),
    };
    Err(Failure::usage(format!(
        "the data directory {} holds data but no {program}.json; {advice}; or choose another --data-dir",
        root.display()
    )))
}
