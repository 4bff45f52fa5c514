//! The data directory as a whole.
//!
//! | entry | contents |
//! |---|---|
//! | `PROGRAM.json` | the manifest, which is written before any of the following but `first-start` |
//! | [`Layout::log`], `snapshots/` | the library's stores |
//! | [`Layout::state`] | the application's files |
//! | `first-start` | present until the node has its log and any restored data |
//! | `last-start` | what the peer port has [accepted](crate::last_start) |
//! | `new-address` | present until the membership has the node's new address |
//! | `unused/` | the stores from before a correction of the settings |
//! | `witness/` | the log of a witness |

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
};

use paxos::internal::directory::{self, Lock};
use tempfile::TempDir;

use super::layout::{Kind, Layout};
use crate::{
    cluster::{KEPT, Setup, is_being_rebuilt},
    config::NodeConfig,
    error::StartError,
    failure::{Failure, Result},
    last_start,
    manifest::{Manifest, is_first_start},
    restore::Phase,
};

const WITNESS: &str = "witness";
/// Limits the search for misplaced data, because the directory may be a volume that others use too.
const MAX_SEARCHED_ENTRIES: usize = 10_000;
/// Files without data, in the data directory or the log's, which still show that a node has run.
const TRACES: [&str; 11] = [
    "identity",
    "last-commit",
    "reserve",
    "headroom",
    "inodes",
    "origin",
    "copied",
    "leveldb/LOCK",
    "maintenance.json",
    "maintenance-requests.json",
    "last-password",
];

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
        Ok(Self { lock: Some(lock(&root)?), root, _temporary: temporary })
    }

    /// Whether the directory is known to have neither a manifest nor data.
    fn is_new(&self, setup: &Setup, layout: &Layout) -> bool {
        let log = log_path(layout, &self.root, setup.is_witness);
        !Manifest::path(setup.program, &self.root).exists()
            && data(layout, &self.root).is_empty()
            && (self.lock.is_some() || setup.prober.platform.has_log(&log) == Some(false))
    }

    /// Calls `save_manifest` under the directory's lock, if the directory is new. Returns whether it is.
    pub(super) fn initialize(
        &self,
        setup: &Setup,
        layout: &Layout,
        save_manifest: impl FnOnce() -> Result<(), StartError>,
    ) -> Result<bool> {
        let needs_lock =
            self.lock.is_none() && setup.config.storage.is_durable() && self.is_new(setup, layout);
        let _lock = needs_lock.then(|| lock(&self.root)).transpose()?;
        if !self.is_new(setup, layout) {
            return Ok(false);
        }
        save_manifest()?;
        Ok(true)
    }

    /// Deletes what an unfinished restore has written. A restore begins only in a directory without data, and the
    /// node serves nothing until the manifest says that it has finished. Returns whether the layout allows that.
    pub(super) fn discard_unfinished_restore(&self, layout: &Layout) -> io::Result<bool> {
        if self.lock.is_some() {
            clear(&self.root, data(layout, &self.root)).map(|()| true)
        } else {
            Ok(false)
        }
    }
}

/// Creates the directory if necessary.
fn lock(root: &Path) -> Result<Lock> {
    let failed = |error| StartError::DirectoryIo("write to", root.into(), error);
    directory::create(root).map_err(failed)?;
    directory::lock(root).map_err(|error| match error {
        fs::TryLockError::Error(error) => failed(error).into(),
        fs::TryLockError::WouldBlock => Failure::error(format!(
            "the data directory {} is in use by another process; stop it, or choose another --data-dir",
            root.display()
        )),
    })
}

/// The existing files and directories that hold a node's data.
pub(super) fn data(layout: &Layout, root: &Path) -> Vec<PathBuf> {
    let all = [layout.log, WITNESS, "snapshots"].into_iter().chain(layout.state.iter().map(String::as_str));
    all.filter(|name| !name.is_empty())
        .map(|name| root.join(name))
        .filter(|path| directory::has_data(path))
        .collect()
}

pub(super) fn log_path(layout: &Layout, root: &Path, is_witness: bool) -> PathBuf {
    match layout.log {
        _ if is_witness => root.join(WITNESS),
        "" => root.into(),
        log => root.join(log),
    }
}

/// Durably deletes the files, and empties the directories, among these entries of `root`.
pub(crate) fn clear(root: &Path, entries: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    for path in entries.into_iter().filter(|path| path.exists() && !path.ends_with(directory::LOST_AND_FOUND))
    {
        if path.is_dir() {
            directory::empty(&path).and_then(|()| directory::sync(&path))?;
        } else {
            fs::remove_file(path)?;
        }
    }
    directory::sync(root)
}

/// Fails if the directory holds only part of a node. Returns whether it is that of a program that has assembled its node
/// from the library's parts, and is to be adopted.
pub(super) fn inspect(setup: &Setup, layout: &Layout) -> Result<bool> {
    let root = &setup.config.data_dir;
    if !setup.config.storage.is_durable() {
        return check_unused(setup, layout).map(|()| false).map_err(Into::into);
    }
    if is_being_rebuilt(root) {
        return Ok(false);
    }
    let Some(manifest) = Manifest::read(setup.program, root)? else {
        return inspect_without_manifest(setup, layout);
    };
    if is_first_start(root) {
        return Ok(false);
    }
    let log = log_path(layout, root, manifest.witness);
    if setup.prober.platform.has_log(&log) == Some(false) {
        return Err(StartError::LostLog(log).into());
    }
    if manifest.restore_phase() == Phase::Loading {
        let why = "it is from before the end of the restore".into();
        return Err(StartError::StaleManifest(Manifest::path(setup.program, root), why).into());
    }
    Ok(false)
}

/// A node without a durable log never reads the directory, so it would serve as if the data there were lost.
fn check_unused(Setup { program, config, prober, .. }: &Setup, layout: &Layout) -> Result<(), StartError> {
    let root = &config.data_dir;
    let engine = config.storage.name();
    if let Some(stored) = Manifest::read(*program, root)? {
        return Err(StartError::OtherBackend(root.clone(), stored.storage, engine));
    }
    let has_log = prober.platform.has_log(&log_path(layout, root, false)) == Some(true);
    if has_log || !data(layout, root).is_empty() {
        Err(StartError::HiddenData(root.clone(), engine))
    } else {
        Ok(())
    }
}

fn inspect_without_manifest(setup: &Setup, layout: &Layout) -> Result<bool> {
    let program = setup.program;
    let node = &setup.config;
    let root = &setup.config.data_dir;
    let log = log_path(layout, root, setup.is_witness);
    // A rebuild leaves the record of the last start in place.
    let records = last_start::FILES.iter().filter(|_| !root.join(KEPT).exists());
    let traces = TRACES.iter().chain(records).flat_map(|name| [root.join(name), log.join(name)]);
    let traces = traces.filter(|path| path.exists());
    let Some(found) = data(layout, root).into_iter().chain(traces).next() else {
        return check_not_nested(setup).map(|()| false);
    };
    let has_log = setup.prober.platform.has_log(&log) != Some(false);
    let advice = if layout.log.is_empty() {
        // The log confirms the node and the cluster in a new manifest.
        if has_log && setup.source.is_none() && !node.automatic.discovers() {
            tracing::warn!(
                "{} is missing; deriving it from the settings",
                Manifest::path(program, root).display()
            );
            return Ok(false);
        }
        format!("put that file back, or move {} and any other old files away", found.display())
    } else if let Some(owner) = Manifest::program_of(root) {
        format!("it has {owner}.json, so it belongs to the program {owner}: start that instead")
    } else if !found.starts_with(root.join(layout.log)) {
        format!("move {} away, and pass it to --import if it is the service's database", found.display())
    } else if setup.is_witness {
        "--witness needs a --data-dir without data".into()
    } else if layout.kind == Kind::ShardedService {
        "a sharded service cannot take it over".into()
    } else if has_log && node.cluster.is_none() && setup.source.is_none() && node.advertised_peer().is_some()
    {
        tracing::warn!("{} is missing; taking over the log", Manifest::path(program, root).display());
        return Ok(true);
    } else {
        "put that file back or, to take over that node, pass its --id and --peer, and no --cluster".into()
    };
    Err(Failure::usage(format!(
        "the data directory {} holds data but no {program}.json; {advice}; or choose another --data-dir",
        root.display()
    )))
}

/// Fails if the node may bootstrap a cluster although a node's data is further down in its directory. One that only
/// joins gets the data from its peers.
fn check_not_nested(Setup { program, config, .. }: &Setup) -> Result<()> {
    if config.cluster.is_none() && !config.automatic.discovers() {
        return Ok(());
    }
    let root = &config.data_dir;
    let mut folders = VecDeque::from([root.clone()]);
    let mut budget = MAX_SEARCHED_ENTRIES;
    while let Some(folder) = folders.pop_front() {
        if Manifest::read(*program, &folder).is_ok_and(|manifest| manifest.is_some()) {
            return Err(Failure::usage(format!(
                "the data directory {} is empty, but {} holds the data of a node; pass that as --data-dir, or move it \
                 elsewhere to start without it",
                root.display(),
                folder.display()
            )));
        }
        // A link may lead to a folder that has nothing to do with this node.
        if folder != *root && folder.is_symlink() {
            continue;
        }
        for entry in fs::read_dir(folder).into_iter().flatten().flatten().take(budget) {
            budget -= 1;
            // A hidden folder may show the snapshots of the file system, which cannot be moved.
            let name = entry.file_name();
            let is_skipped = name == KEPT
                || name == directory::LOST_AND_FOUND
                || name.as_encoded_bytes().starts_with(b".");
            if !is_skipped && entry.path().is_dir() {
                folders.push_back(entry.path());
            }
        }
    }
    Ok(())
}
