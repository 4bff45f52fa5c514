//! The directory of a state.
//!
//! | entry | contents |
//! |---|---|
//! | `N.ENGINE` | the files of an engine: a generation |
//! | `N.ENGINE.replaced` | an empty file, from a completed installation until that generation is deleted |
//! | `N.ENGINE.unused` | a generation that was found in addition to the current one; only an operator deletes it |
//! | `memory` | an empty file, while the state is in memory instead |
//! | `incoming` | the next generation, until it is complete |
//! | `damaged` | the last one that was replaced because of damage, or a link to one that awaits its replacement |
//!
//! A number does not show which generation is current, because a node that lacks its files creates an empty one, and an
//! operator may put the others back later. So a start uses the one that has applied the most. One that cannot be opened
//! stays where it is until the replica has a state again.

use std::{
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use paxos::{Slot, internal::directory};

use super::{
    engine::EnginePlugin,
    generation::{Generation, marker_of},
    store::Store,
};

const INCOMING: &str = "incoming";
const MEMORY: &str = "memory";
const DAMAGED: &str = "damaged";

type Opened = (Store, Arc<Generation>);

pub(super) struct Generations {
    root: PathBuf,
    lock: Arc<directory::Lock>,
    /// The numbers and engines that were found, ascending.
    found: Vec<(u64, String)>,
    next: u64,
    current: Option<Arc<Generation>>,
    /// The newest generation that is too damaged to be opened, if the state was empty at the start.
    unreadable: Option<PathBuf>,
}

/// What a start has found in the generations that have files.
#[derive(Default)]
struct Survey {
    best: Option<Opened>,
    empty: Vec<PathBuf>,
    replaced: Vec<PathBuf>,
    behind: Vec<PathBuf>,
    /// Newest first.
    unreadable: Vec<PathBuf>,
}

/// An import has rows before it has applied a slot.
const fn progress(store: &Store) -> (Slot, bool) {
    (store.header.applied, store.header.sums.digest != 0)
}

fn is_empty(store: &Store) -> bool {
    progress(store) == (Slot::ZERO, false)
}

impl Survey {
    fn has_state(&self) -> bool {
        self.best.as_ref().is_some_and(|(store, _)| !is_empty(store))
    }

    /// Of two equal ones, the first stays the best.
    fn add(&mut self, opened: Opened) {
        let is_better = self.best.as_ref().is_none_or(|(best, _)| progress(&opened.0) > progress(best));
        if let Some((store, files)) = if is_better { self.best.replace(opened) } else { Some(opened) } {
            if is_empty(&store) { &mut self.empty } else { &mut self.behind }.push(files.path.clone());
        }
    }
}

impl Generations {
    pub(super) fn claim(root: &Path) -> io::Result<Self> {
        directory::create(root)?;
        let lock = directory::private().append(true).create(true).open(root.join("lock"))?;
        let lock = directory::Lock::acquire(lock).map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::new(io::ErrorKind::ResourceBusy, "another replica has it open")
            }
            TryLockError::Error(error) => error,
        })?;
        let mut found = Vec::new();
        let mut next = 1;
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            let name = entry.file_name();
            let parse = || {
                let (number, rest) = name.to_str()?.split_once('.')?;
                Some((number.parse::<u64>().ok()?, rest))
            };
            let Some((number, rest)) = parse() else { continue };
            // A marker that a crash has left must never apply to a new generation.
            next = number.saturating_add(1).max(next);
            if !rest.contains('.') && entry.path().is_dir() {
                found.push((number, rest.to_owned()));
            }
        }
        found.sort();
        Ok(Self { root: root.into(), lock: Arc::new(lock), found, next, current: None, unreadable: None })
    }

    /// The name of the newest generation's engine, if there is one.
    pub(super) fn stored_engine(&self) -> Option<&str> {
        self.found.last().map(|(_, engine)| engine.as_str())
    }

    /// Whether the last state was in memory, if there is no generation.
    pub(super) fn was_in_memory(&self) -> io::Result<bool> {
        self.root.join(MEMORY).try_exists()
    }

    /// Opens the generation that has applied the most. `None` if each one is damaged or lost, which is an error unless
    /// the node has peers.
    pub(super) fn open(
        &mut self,
        find: impl Fn(&str) -> io::Result<&'static EnginePlugin>,
        has_peers: bool,
    ) -> io::Result<Option<(Store, &'static EnginePlugin)>> {
        let survey = self.survey(find, has_peers)?;
        directory::sync(&self.root)?;
        self.clean_up(&survey)?;
        if !survey.has_state() {
            self.unreadable = survey.unreadable.first().cloned();
        }
        let Some((store, files)) = survey.best else { return self.note_loss(has_peers).map(|()| None) };
        Ok(Some((store, self.current.insert(files).engine)))
    }

    fn survey(
        &self,
        find: impl Fn(&str) -> io::Result<&'static EnginePlugin>,
        has_peers: bool,
    ) -> io::Result<Survey> {
        let mut survey = Survey::default();
        let names = self.found.iter().rev().map(|(number, engine)| (format!("{number}.{engine}"), engine));
        for (newer, (name, engine)) in
            names.filter(|(name, _)| directory::has_data(&self.root.join(name))).enumerate()
        {
            let path = self.root.join(&name);
            if newer == 0 {
                // Whatever has replaced it is gone.
                directory::remove(&marker_of(&path))?;
            } else if marker_of(&path).try_exists()? {
                survey.replaced.push(path);
                continue;
            }
            let open = |files: Arc<Generation>| Ok((Store::open(Arc::clone(&files))?, files));
            match find(engine).and_then(|engine| open(self.generation(&name, engine))) {
                Ok(opened) => survey.add(opened),
                Err(error)
                    if survey.has_state() || (has_peers && error.kind() == io::ErrorKind::InvalidData) =>
                {
                    tracing::error!(path = %path.display(), %error, "cannot open a state; keeping its files");
                    survey.unreadable.push(path);
                }
                Err(error) => return Err(io::Error::new(error.kind(), format!("{name}: {error}"))),
            }
        }
        Ok(survey)
    }

    /// Leaves only the best generation if that has a state, because release 0.2.5 deletes all but the highest number.
    fn clean_up(&self, survey: &Survey) -> io::Result<()> {
        let damaged = self.root.join(DAMAGED);
        let is_link_outdated = damaged.is_symlink() && (survey.has_state() || survey.unreadable.is_empty());
        let useless = [Some(self.root.join(INCOMING)), is_link_outdated.then_some(damaged)];
        useless.iter().flatten().chain(&survey.empty).try_for_each(|path| directory::remove(path))?;
        if !survey.has_state() {
            return Ok(());
        }
        for path in &survey.replaced {
            directory::remove(path).and_then(|()| directory::remove(&marker_of(path)))?;
        }
        let all = self.found.iter().map(|(number, engine)| self.root.join(format!("{number}.{engine}")));
        all.filter(|path| !directory::has_data(path)).try_for_each(|path| directory::remove(&path))?;
        survey.behind.iter().chain(&survey.unreadable).for_each(|path| keep_unused(path));
        directory::sync(&self.root)
    }

    /// Call it if no generation could be opened.
    fn note_loss(&self, has_peers: bool) -> io::Result<()> {
        if !has_peers {
            let why = "its newest subdirectory is empty; put the files back, or rebuild this node";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        tracing::error!(
            directory = %self.root.display(),
            "the state is damaged or missing; taking a peer's. If no peer has it, stop this node and put the files back"
        );
        // Operators and alarms find a damaged state under one name, before and after its replacement.
        #[cfg(unix)]
        if let Some(name) = self.unreadable.as_deref().and_then(Path::file_name) {
            directory::remove(&self.root.join(DAMAGED))?;
            // A mount point keeps its name, and some file systems have no links.
            let _ = std::os::unix::fs::symlink(name, self.root.join(DAMAGED));
        }
        Ok(())
    }

    /// An empty store for [`install`](Self::install). Its files are removed unless it is installed.
    pub(super) fn prepare(&self, engine: &'static EnginePlugin) -> io::Result<Opened> {
        let files = self.generation(INCOMING, engine);
        if engine.is_durable {
            files.remove_on_drop();
            directory::remove(&files.path)?;
            directory::create(&files.path)?;
        }
        Ok((Store::create(Arc::clone(&files))?, files))
    }

    /// Makes a prepared store that has been synced the current one. A crash leaves either of the two current.
    pub(super) fn install(&mut self, (store, incoming): Opened) -> io::Result<Store> {
        if !incoming.engine.is_durable {
            directory::with_descriptors(|| {
                directory::private().append(true).create(true).open(self.root.join(MEMORY))
            })?;
            return directory::sync(&self.root).map(|()| store);
        }
        drop(store);
        directory::remove(&self.root.join(MEMORY))?;
        let files = self.generation(&format!("{}.{}", self.next, incoming.engine.name), incoming.engine);
        fs::rename(&incoming.path, &files.path)?;
        self.next += 1;
        let complete = || {
            directory::sync(&self.root)?;
            let store = Store::open(Arc::clone(&files))?;
            if let Some(previous) = &self.current {
                directory::with_descriptors(|| {
                    directory::private().append(true).create(true).open(marker_of(&previous.path))
                })?;
                directory::sync(&self.root)?;
            }
            Ok(store)
        };
        // Otherwise each retry would leave another copy.
        let store = complete().inspect_err(|_: &io::Error| files.remove_on_drop())?;
        self.current.replace(files).inspect(|previous| previous.remove_on_drop());
        Ok(store)
    }

    /// Keeps the current files for an operator, in place of earlier ones. Their replacement must be complete.
    pub(super) fn set_aside_current(&mut self) -> io::Result<()> {
        let Some(current) = &self.current else { return Ok(()) };
        self.set_aside(&current.path)?;
        self.current = None;
        Ok(())
    }

    /// Likewise for the files that the start could not open, if there are any.
    pub(super) fn set_aside_unreadable(&mut self) -> io::Result<()> {
        self.unreadable.take().map_or(Ok(()), |path| self.set_aside(&path))
    }

    fn set_aside(&self, path: &Path) -> io::Result<()> {
        // An operator may have deleted it.
        if !directory::has_data(path) {
            return Ok(());
        }
        directory::remove(&self.root.join(DAMAGED))?;
        // A mount point cannot be renamed.
        fs::rename(path, self.root.join(DAMAGED))
            .or_else(|_| directory::move_entry(path, &self.root.join(DAMAGED)))?;
        directory::sync(&self.root)
    }

    fn generation(&self, name: &str, engine: &'static EnginePlugin) -> Arc<Generation> {
        Arc::new(Generation::new(self.root.join(name), engine, Arc::clone(&self.lock)))
    }
}

/// The rename fails instead of replacing a directory that has files. The next start then finds the generation again.
fn keep_unused(path: &Path) {
    let mut unused = path.as_os_str().to_owned();
    unused.push(".unused");
    let kept = if fs::rename(path, &unused).is_ok() { Path::new(&unused) } else { path };
    tracing::warn!(
        path = %kept.display(),
        "found a second state, which is behind the current one or cannot be opened; delete it once the cluster has all its data"
    );
}
