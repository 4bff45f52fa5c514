//! The directory of a state.
//!
//! | entry | contents |
//! |---|---|
//! | `N.ENGINE` | the files of an engine; the highest `N` is current |
//! | `incoming` | the next one, until it is complete |
//! | `damaged` | the last one that was replaced because of damage |

use std::{
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use paxos::directory;

use super::{engine::EnginePlugin, generation::Generation, store::Store};

const INCOMING: &str = "incoming";
const DAMAGED: &str = "damaged";

pub(super) struct Generations {
    root: PathBuf,
    lock: Arc<directory::Lock>,
    /// The numbers and engines that were found, ascending.
    found: Vec<(u64, String)>,
    next: u64,
    current: Option<Arc<Generation>>,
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
        for entry in fs::read_dir(root)? {
            let path = entry?.path();
            let parse = || {
                Some((
                    path.file_stem()?.to_str()?.parse::<u64>().ok()?,
                    path.extension()?.to_str()?.to_owned(),
                ))
            };
            found.extend(parse().filter(|_| path.is_dir()));
        }
        found.sort();
        let next = found.last().map_or(1, |(number, _)| number.saturating_add(1));
        Ok(Self { root: root.into(), lock: Arc::new(lock), found, next, current: None })
    }

    /// The name of the engine that has the state, if there is one.
    pub(super) fn stored_engine(&self) -> Option<&str> {
        self.found.last().map(|(_, engine)| engine.as_str())
    }

    /// Opens the [stored](Self::stored_engine) state, and removes what a crash has left.
    pub(super) fn open(&mut self, engine: &'static EnginePlugin) -> io::Result<Store> {
        let store = self.open_latest(engine)?;
        directory::sync(&self.root)?;
        let older = self.found.iter().rev().skip(1).map(|(number, engine)| format!("{number}.{engine}"));
        older.chain([INCOMING.into()]).try_for_each(|name| directory::remove(&self.root.join(name)))?;
        Ok(store)
    }

    fn open_latest(&mut self, engine: &'static EnginePlugin) -> io::Result<Store> {
        let files = self.generation(&format!("{}.{}", self.next - 1, engine.name), engine);
        Store::open(Arc::clone(self.current.insert(files)))
    }

    /// An empty store for [`install`](Self::install). Its files are removed unless it is installed.
    pub(super) fn prepare(&self, engine: &'static EnginePlugin) -> io::Result<(Store, Arc<Generation>)> {
        let files = self.generation(INCOMING, engine);
        if engine.is_durable {
            files.remove_on_drop();
            directory::remove(&files.path)?;
            directory::create(&files.path)?;
        }
        Ok((Store::create(Arc::clone(&files))?, files))
    }

    /// Makes a prepared store that has been synced the current one, atomically.
    pub(super) fn install(&mut self, (store, files): (Store, Arc<Generation>)) -> io::Result<Store> {
        if !files.engine.is_durable {
            return Ok(store);
        }
        drop(store);
        fs::rename(&files.path, self.root.join(format!("{}.{}", self.next, files.engine.name)))?;
        self.next += 1;
        directory::sync(&self.root)?;
        let previous = self.current.take();
        let store = self.open_latest(files.engine)?;
        previous.inspect(|previous| previous.remove_on_drop());
        Ok(store)
    }

    /// Keeps the current files for an operator, in place of earlier ones.
    pub(super) fn set_aside(&mut self) -> io::Result<()> {
        let Some(current) = self.current.take() else { return Ok(()) };
        directory::remove(&self.root.join(DAMAGED))?;
        fs::rename(&current.path, self.root.join(DAMAGED))?;
        directory::sync(&self.root)
    }

    fn generation(&self, name: &str, engine: &'static EnginePlugin) -> Arc<Generation> {
        Arc::new(Generation::new(self.root.join(name), engine, Arc::clone(&self.lock)))
    }
}
