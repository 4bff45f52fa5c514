//! Whether the node has its own files: they may be lost while it runs, or be a [copy](super::origin) when it starts.
//!
//! Writes to a deleted file succeed, so only a look at its path shows the loss. That needs neither a descriptor nor
//! free space, and runs apart from the log's writes.

use std::{
    collections::BTreeSet,
    format,
    fs::File,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    string::{String, ToString},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    event::Event,
    origin::{Origin, place},
    shared::{Routes, Shared},
};
use crate::{
    host,
    support::{directory, tasks::spawn_blocking, unwind::lock},
    types::{GroupId, StorageId},
};

/// Writes can be acknowledged for this long after a loss.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL: Duration = Duration::from_mins(1);
/// A restore removes a database, syncs, and only then renames the new one. The log has every write meanwhile.
const MAX_REPLACEMENT: Duration = Duration::from_secs(2);

/// A file or directory that must stay at its path.
struct Needed {
    path: PathBuf,
    /// The device and the inode. `None` for a file that its user may replace.
    place: Option<(u64, u64)>,
    /// Since when such a file has been missing.
    gone_since: Mutex<Option<Instant>>,
    /// An open directory keeps its inode number, and no new one can get it. A file is kept open by its user: closing a
    /// second descriptor would release SQLite's locks.
    _open: Option<File>,
}

impl Needed {
    fn new(path: PathBuf) -> io::Result<Self> {
        let open = path.is_dir().then(|| File::open(&path).ok()).flatten();
        let place = Some(place(&directory::check_file(&path, 0)?));
        Ok(Self { place, gone_since: Mutex::default(), path, _open: open })
    }

    /// Blocks.
    fn presence(&self, now: Instant) -> Presence {
        let found = self.path.metadata().map(|found| place(&found)).map_err(|error| error.kind());
        let presence = Presence::of(self.place, found);
        let mut since = lock(&self.gone_since);
        *since = (presence == Presence::Gone && self.place.is_none()).then(|| since.unwrap_or(now));
        if since.is_some_and(|since| now < since + MAX_REPLACEMENT) { Presence::Present } else { presence }
    }

    /// A restore replaces the file of a database.
    fn of_state(path: PathBuf) -> io::Result<Self> {
        let needed = Self::new(path)?;
        Ok(Self { place: needed.place.filter(|_| needed.path.is_dir()), ..needed })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Present,
    Gone,
    Replaced,
    /// The check has failed, which says nothing about the file.
    Unknown,
}

impl Presence {
    fn of(expected: Option<(u64, u64)>, found: Result<(u64, u64), ErrorKind>) -> Self {
        match found {
            Ok(found) if expected.is_none_or(|expected| expected == found) => Self::Present,
            Ok(_) => Self::Replaced,
            Err(ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle) => {
                Self::Gone
            }
            Err(_) => Self::Unknown,
        }
    }
}

#[derive(Default)]
struct Findings {
    /// Which path no longer leads to the node's file.
    displaced: Option<String>,
    /// What [`Storage::check_files`](crate::Storage::check_files) has last found.
    incomplete: Option<String>,
    /// The groups that wait because the files are a copy.
    waiting: BTreeSet<GroupId>,
    /// The file whose deletion ends that wait. Set if any group has waited.
    wait_file: Option<String>,
}

impl Findings {
    fn loss(&self) -> Option<String> {
        self.displaced.clone().or_else(|| self.incomplete.clone())
    }
}

pub(super) struct Files {
    routes: Arc<Routes>,
    /// The directory of the snapshot store.
    snapshots: Option<PathBuf>,
    needed: Mutex<Vec<Arc<Needed>>>,
    /// `None` unless the store has a directory and is open. Locked while its files are written.
    origin: Mutex<Option<Origin>>,
    /// The groups are notified under this lock, so that they get the changes in order.
    findings: Mutex<Findings>,
    /// A copy that every write can read without a lock.
    is_displaced: AtomicBool,
    has_news: Notify,
}

impl Files {
    pub(super) fn new(routes: Arc<Routes>, snapshots: Option<&Path>) -> Self {
        Self {
            routes,
            snapshots: snapshots.map(Path::to_path_buf),
            needed: Mutex::default(),
            origin: Mutex::default(),
            findings: Mutex::default(),
            is_displaced: AtomicBool::new(false),
            has_news: Notify::new(),
        }
    }

    /// Takes the [paths](crate::Storage::paths) of a store that has these `groups`. Blocks.
    pub(super) fn open(
        &self,
        paths: &[PathBuf],
        storage: StorageId,
        groups: BTreeSet<GroupId>,
    ) -> io::Result<()> {
        for path in paths.iter().chain(&self.snapshots) {
            self.add(Needed::new(path.clone())?);
        }
        let Some(directory) = paths.first() else { return Ok(()) };
        let (origin, waiting) = Origin::open(directory, storage, groups)?;
        let wait_file = (!waiting.is_empty()).then(|| origin.wait_file().display().to_string());
        *lock(&self.findings) = Findings { waiting, wait_file, ..Findings::default() };
        *lock(&self.origin) = Some(origin);
        // A node must start on a full disk.
        self.record(true);
        Ok(())
    }

    /// See [`Node::require_path`](super::Node::require_path).
    pub(super) fn require(&self, path: PathBuf) -> io::Result<()> {
        Needed::of_state(path).map(|needed| self.add(needed))
    }

    fn add(&self, new: Needed) {
        let mut needed = lock(&self.needed);
        if needed.iter().all(|known| known.path != new.path) {
            needed.push(Arc::new(new));
            self.has_news.notify_one();
        }
    }

    /// Looks at every path, and returns why one does not lead to the node's file. Nothing may be written then, because
    /// it could overwrite another node's files. Blocks.
    pub(super) fn check(&self) -> Option<String> {
        let needed = lock(&self.needed).clone();
        let mut is_certain = true;
        let displaced = needed.iter().find_map(|needed| {
            let what = match needed.presence(Instant::now()) {
                Presence::Present => return None,
                Presence::Gone => "deleted, moved or unmounted",
                Presence::Replaced => "replaced or unmounted",
                Presence::Unknown => {
                    is_certain = false;
                    return None;
                }
            };
            Some(format!("{} has been {what}", needed.path.display()))
        });
        self.update(|findings| {
            if displaced.is_some() || is_certain {
                findings.displaced = displaced;
            }
            self.is_displaced.store(findings.displaced.is_some(), Relaxed);
            findings.displaced.clone()
        })
    }

    /// The result of the last [`check`](Self::check).
    pub(super) fn is_displaced(&self) -> bool {
        self.is_displaced.load(Relaxed)
    }

    pub(super) fn is_lost(&self) -> bool {
        lock(&self.findings).loss().is_some()
    }

    pub(super) fn set_incomplete(&self, why: Option<String>) {
        self.update(|findings| findings.incomplete = why);
    }

    fn update<T>(&self, change: impl FnOnce(&mut Findings) -> T) -> T {
        let mut findings = lock(&self.findings);
        let before = findings.loss();
        let result = change(&mut findings);
        let loss = findings.loss();
        if loss != before {
            self.routes.notify_all(|| Event::Host(host::Event::FilesLost(loss.clone())));
        }
        result
    }

    /// See [`Setup::copied`](host::Setup::copied).
    pub(super) fn wait_file(&self, group: GroupId) -> Option<String> {
        let findings = lock(&self.findings);
        findings.wait_file.clone().filter(|_| findings.waiting.contains(&group))
    }

    /// Sends a group that has just been routed what it may have missed.
    pub(super) fn introduce(&self, group: &Arc<Shared>) {
        let findings = lock(&self.findings);
        if let Some(why) = findings.loss() {
            group.notify(Event::Host(host::Event::FilesLost(Some(why))));
        }
        if findings.wait_file.is_some() && !findings.waiting.contains(&group.id) {
            group.notify(Event::Host(host::Event::TrustCopy));
        }
    }

    /// Ends the wait of a group that the other voters have answered, or whose log is deleted.
    pub(super) fn confirm(&self, group: GroupId) {
        if lock(&self.findings).waiting.remove(&group) {
            self.has_news.notify_one();
        }
    }

    /// Checks the paths, and brings the [`Origin`] up to date. Returns whether that has succeeded. Blocks.
    fn record(&self, renews: bool) -> bool {
        let mut origin = lock(&self.origin);
        // In this order, so that a lost directory does not pass for an operator's decision.
        let is_trusted = origin.as_ref().is_some_and(Origin::is_trusted);
        if self.check().is_some() {
            return false;
        }
        let Some(origin) = &mut *origin else { return true };
        let mut findings = lock(&self.findings);
        if is_trusted && !std::mem::take(&mut findings.waiting).is_empty() {
            tracing::warn!(
                "an operator has trusted the copied files; voting without the other voters' answers"
            );
            self.routes.notify_all(|| Event::Host(host::Event::TrustCopy));
        }
        let waiting = findings.waiting.clone();
        drop(findings);
        let recorded = origin.save(&waiting).and_then(|()| if renews { origin.renew() } else { Ok(()) });
        recorded.inspect_err(|error| tracing::debug!(%error, "cannot record the origin of the files")).is_ok()
    }

    /// Prepares for closing the store. Returns whether its files are still in place. Blocks.
    pub(super) fn finish(&self) -> bool {
        self.record(true);
        !self.is_displaced()
    }

    /// Must precede the end of the store's lock, and lets the directories be unmounted. Blocks.
    pub(super) fn release(&self) {
        *lock(&self.origin) = None;
        lock(&self.needed).clear();
    }

    /// Runs until aborted. With `has_threads`, the checks run on blocking threads.
    pub(super) async fn watch(self: Arc<Self>, has_threads: bool) {
        let mut renewed_at = Instant::now();
        loop {
            while lock(&self.needed).is_empty() {
                self.has_news.notified().await;
            }
            let _ = timeout(CHECK_INTERVAL, self.has_news.notified()).await;
            let renews = renewed_at.elapsed() >= RENEWAL_INTERVAL;
            if renews {
                renewed_at = Instant::now();
            }
            let files = Arc::clone(&self);
            if has_threads {
                let _ = spawn_blocking(move || files.record(renews)).await;
            } else {
                files.record(renews);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_missing_or_different_file_is_a_loss() {
        for (found, expected) in [
            (Ok((1, 2)), Presence::Present),
            (Ok((1, 3)), Presence::Replaced),
            (Ok((9, 2)), Presence::Replaced),
            (Err(ErrorKind::NotFound), Presence::Gone),
            (Err(ErrorKind::NotADirectory), Presence::Gone),
            (Err(ErrorKind::StaleNetworkFileHandle), Presence::Gone),
            (Err(ErrorKind::StorageFull), Presence::Unknown),
            (Err(ErrorKind::OutOfMemory), Presence::Unknown),
            (Err(ErrorKind::TimedOut), Presence::Unknown),
            (Err(ErrorKind::PermissionDenied), Presence::Unknown),
            (Err(ErrorKind::Other), Presence::Unknown),
        ] {
            assert_eq!(Presence::of(Some((1, 2)), found), expected, "{found:?}");
        }
    }

    #[test]
    fn a_database_that_is_being_replaced_is_not_lost() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("state.db");
        fs::write(&path, "old").unwrap();
        let needed = Needed::of_state(path.clone()).unwrap();
        let start = Instant::now();
        let after = |replacements| needed.presence(start + MAX_REPLACEMENT * replacements);
        fs::remove_file(&path).unwrap();
        assert_eq!(after(0), Presence::Present);
        fs::write(&path, "new").unwrap();
        assert_eq!(after(1), Presence::Present);
        fs::remove_file(&path).unwrap();
        assert_eq!([after(2), after(3)], [Presence::Present, Presence::Gone]);
    }

    #[test]
    fn nothing_is_written_to_a_directory_that_has_taken_the_place_of_the_original() {
        let parent = tempfile::tempdir().unwrap();
        let [own, aside] = ["own", "aside"].map(|name| parent.path().join(name));
        fs::create_dir(&own).unwrap();
        let files = Files::new(Arc::default(), None);
        files.open(std::slice::from_ref(&own), StorageId(1), BTreeSet::new()).unwrap();
        fs::rename(&own, &aside).unwrap();
        assert!(files.check().unwrap().contains("deleted"));
        fs::create_dir(&own).unwrap();
        assert!(!files.record(true) && files.check().unwrap().contains("replaced"));
        // This fails unless it is empty.
        fs::remove_dir(&own).unwrap();
        fs::rename(&aside, &own).unwrap();
        assert!(files.record(true) && !files.is_displaced());

        fs::remove_dir_all(&own).and_then(|()| fs::create_dir(&own)).unwrap();
        assert!(!files.finish(), "a new directory cannot get the same inode");
    }
}
