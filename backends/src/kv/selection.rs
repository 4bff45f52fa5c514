//! Chooses an engine, and opens a directory with it.

use std::{io, path::Path};

use paxos::{
    Provenance, Slot, internal::service::MachineExt as _, plugins::Plugins, service::Machine,
    sessions::Limits,
};

use super::{
    engine::EnginePlugin,
    fault::Kind,
    generations::Generations,
    import::Import,
    machine::KvMachine,
    record::{self, Header},
    service::KvService,
    snapshot::{Frozen, Loader},
    store::Store,
};

/// The engines among `plugins`, and then the built-in ones. The first is the default.
pub fn engines(plugins: Plugins) -> impl Iterator<Item = &'static EnginePlugin> + Clone {
    plugins.of().chain([
        #[cfg(feature = "redb")]
        &super::redb::REDB,
        #[cfg(feature = "leveldb")]
        &super::leveldb::LEVELDB,
        &super::memory::MEMORY,
    ])
}

/// Opens this node's state in `directory`, or creates an empty one, for [`Replica::start`](paxos::service::Replica::start) or a test.
/// A state of another built-in engine is converted.
///
/// # Errors
///
/// The directory is in use or damaged, or has the state of an engine that this program lacks.
pub fn open<S: KvService>(
    directory: impl AsRef<Path>,
    engine: &'static EnginePlugin,
) -> io::Result<Machine<KvMachine<S>>> {
    let selection = Selection { plugins: Plugins::default(), engine: Some(engine), has_peers: false };
    Ok(Machine::with_executor(selection.open(directory.as_ref())?, Limits::default()))
}

/// How a server opens its state.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// Those of the program.
    pub plugins: Plugins,
    /// By default, a directory keeps its engine.
    pub engine: Option<&'static EnginePlugin>,
    /// Whether an empty state stands in for one that is too damaged to be opened, until a peer replaces it.
    pub has_peers: bool,
}

impl Selection {
    /// The engine with this name.
    pub fn find(self, name: &str) -> Result<&'static EnginePlugin, String> {
        self.engine.into_iter().chain(engines(self.plugins)).find(|it| it.name == name).ok_or_else(|| {
            let names: Vec<_> = engines(self.plugins).map(|it| it.name).collect();
            format!("the key-value engine {name} is not built into this program, which has {}; enable its feature, or register its plug-in", names.join(", "))
        })
    }

    /// Opens or creates the state.
    pub fn open<S: KvService>(self, directory: &Path) -> io::Result<KvMachine<S>> {
        self.open_or_convert(directory)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))
    }

    fn open_or_convert<S: KvService>(self, directory: &Path) -> io::Result<KvMachine<S>> {
        let mut files = Generations::claim(directory)?;
        let Some(name) = files.stored_engine() else {
            let kept = files.was_in_memory()?.then_some(&super::memory::MEMORY);
            return Self { engine: self.engine.or(kept), ..self }.create(files, |_| Ok(()));
        };
        let find = |name: &str| self.find(name).map_err(io::Error::other);
        let newest = find(name)?;
        if !self.engine.unwrap_or(newest).is_durable {
            return Err(io::Error::other(format!(
                "it has a state in {name}; to keep the state in memory instead, rebuild the node"
            )));
        }
        let Some((store, stored)) = files.open(find, self.has_peers)? else {
            return Self { engine: self.engine.or(Some(newest)), ..self }.create(files, |_| Ok(()));
        };
        let engine = self.engine.unwrap_or(stored);
        if engine.name == stored.name {
            return Ok(KvMachine::new(store, files, engine));
        }
        tracing::info!(from = stored.name, to = engine.name, "converting the state to another engine");
        let mut incoming = files.prepare(engine)?;
        match copy(&store, &mut incoming.0) {
            // The repair installs a peer's state in the new engine.
            Err(_)
                if self.has_peers && store.shared.fault().is_some_and(|fault| fault.kind == Kind::Damage) =>
            {
                Ok(KvMachine::new(store, files, engine))
            }
            copied => {
                drop(store);
                Ok(KvMachine::new(copied.and_then(|()| files.install(incoming))?, files, engine))
            }
        }
    }

    /// Creates the state in an empty directory with [`KvService::import`].
    pub fn import<S: KvService>(self, source: &Path, directory: &Path) -> io::Result<KvMachine<S>> {
        let files = Generations::claim(directory)?;
        if files.stored_engine().is_some() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{} has a state already", directory.display()),
            ));
        }
        let imported = self.create(files, |store| {
            // Many engines would create an empty database.
            source.metadata()?;
            let mut import = Import::new(store);
            S::import(source, &mut import).map_err(|error| io::Error::other(error.to_string()))?;
            import.finish()?;
            let header = Header { provenance: Some(Provenance::IMPORTED), ..store.header };
            Loader::new(store).finish(header)
        });
        imported.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot import {}: {error}", source.display()))
        })
    }

    fn create<S: KvService>(
        self,
        mut files: Generations,
        fill: impl FnOnce(&mut Store) -> io::Result<()>,
    ) -> io::Result<KvMachine<S>> {
        let engine = self.engine.or_else(|| engines(self.plugins).next()).unwrap_or(&super::memory::MEMORY);
        let mut incoming = files.prepare(engine)?;
        fill(&mut incoming.0)?;
        Ok(KvMachine::new(files.install(incoming)?, files, engine))
    }
}

fn copy(from: &Store, to: &mut Store) -> io::Result<()> {
    let frozen = Frozen::of(from)?;
    let mut loader = Loader::new(to);
    let mut add = |key, stored| loader.add(key, stored);
    frozen.read_range(record::reply_key(Slot::ZERO, "")..record::reply_key(Slot::MAX, ""), &mut add)?;
    frozen.read(add)?;
    loader.finish(from.header)
}
