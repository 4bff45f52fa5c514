//! Selects a storage engine by name.

use std::{error::Error, fmt, io, panic, path::Path, str::FromStr, sync::Arc};

use paxos::{internal::directory, plugins::Plugins};

use crate::{BlobPlugin, BlobStore};

/// A storage engine: one of this crate, which needs the Cargo feature of its name, or a plug-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Engine {
    /// An LSM tree with key-value separation.
    Fjall,
    /// A copy-on-write B-tree.
    Redb,
    /// Any other engine.
    Plugin(&'static BlobPlugin),
}

impl Engine {
    /// The engines of this crate in order of preference, whether or not they are compiled in.
    pub const ALL: &[Self] = &[Self::Fjall, Self::Redb];

    /// The most files that a store of any engine keeps open.
    pub const MAX_OPEN_FILES: u64 = crate::store::MAX_OPEN_FILES;

    /// The name of the engine and of its feature.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fjall => "fjall",
            Self::Redb => "redb",
            Self::Plugin(plugin) => plugin.name,
        }
    }

    /// Whether the engine is compiled in.
    pub const fn is_built_in(self) -> bool {
        match self {
            Self::Fjall => cfg!(feature = "fjall"),
            Self::Redb => cfg!(feature = "redb"),
            Self::Plugin(_) => true,
        }
    }

    /// The engines that are compiled in, followed by those of `plugins`.
    pub fn available(plugins: Plugins) -> impl Iterator<Item = Self> {
        Self::known(plugins).filter(|engine| engine.is_built_in())
    }

    /// The engine called `name`, in any letter case. It may be one of this crate that is not compiled in.
    pub fn named(name: &str, plugins: Plugins) -> Result<Self, UnknownEngine> {
        Self::known(plugins).find(|engine| engine.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            UnknownEngine { name: name.into(), known: Self::known(plugins).map(Self::name).collect() }
        })
    }

    fn known(plugins: Plugins) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().chain(plugins.of().map(Self::Plugin))
    }

    /// Opens the store in `directory`, or creates it. Fails with [`io::ErrorKind::InvalidData`] if the store
    /// is corrupt, and with [`io::ErrorKind::Unsupported`] if the engine is not compiled in or the store has
    /// another version's format.
    pub fn open(self, directory: &Path) -> io::Result<Arc<dyn BlobStore>> {
        // An engine may panic on a corrupt file.
        panic::catch_unwind(|| self.open_unguarded(directory))
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::InvalidData, format!("{self} panicked"))))
    }

    fn open_unguarded(self, directory: &Path) -> io::Result<Arc<dyn BlobStore>> {
        match self {
            #[cfg(feature = "fjall")]
            Self::Fjall => Ok(Arc::new(crate::FjallBlobs::open(directory)?)),
            #[cfg(feature = "redb")]
            Self::Redb => Ok(Arc::new(crate::RedbBlobs::open(directory)?)),
            // The subdirectory identifies the engine even after `directory` has been renamed.
            Self::Plugin(plugin) => {
                let own = directory::of_plugin(directory, plugin.name);
                directory::create(&own).and_then(|()| (plugin.open)(&own))
            }
            #[allow(unreachable_patterns, reason = "unreachable only with all features")]
            _ => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "{} needs {self}, which is not built in; build with --features {self}",
                    directory.display()
                ),
            )),
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Engine {
    type Err = UnknownEngine;

    fn from_str(name: &str) -> Result<Self, UnknownEngine> {
        Self::named(name, Plugins::default())
    }
}

/// A name that is not an [`Engine`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownEngine {
    name: String,
    known: Vec<&'static str>,
}

impl fmt::Display for UnknownEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown engine {:?}; expected {}", self.name, self.known.join(" or "))
    }
}

impl Error for UnknownEngine {}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use super::*;
    use crate::{BlobId, conformance};

    /// Any other error would keep a node from repairing its store.
    #[test]
    fn damage_to_any_file_is_harmless_or_reported_as_invalid_data() {
        type Damage = fn(&Path, Vec<u8>) -> io::Result<()>;
        let damages: [Damage; 3] = [
            |file, _| fs::remove_file(file),
            |file, bytes| fs::write(file, &bytes[..bytes.len() / 2]),
            |file, bytes| fs::write(file, bytes.iter().map(|byte| !byte).collect::<Vec<_>>()),
        ];
        for engine in Engine::ALL.iter().filter(|engine| engine.is_built_in()) {
            let scratch = tempfile::tempdir().unwrap();
            let [original, damaged] = ["original", "damaged"].map(|name| scratch.path().join(name));
            let store = engine.open(&original).unwrap();
            store.put(&[(BlobId::new(0, 1), &[1; 5000])]).unwrap();
            store.sync().unwrap();
            drop(store);
            // Reopening trims fjall's preallocated journal.
            drop(engine.open(&original).unwrap());
            for (file, damage) in
                files(&original).iter().flat_map(|file| damages.map(|damage| (file, damage)))
            {
                conformance::copy(&original, &damaged).unwrap();
                damage(&damaged.join(file.strip_prefix(&original).unwrap()), fs::read(file).unwrap())
                    .unwrap();
                if let Err(error) = engine.open(&damaged) {
                    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{}: {error}", file.display());
                }
                fs::remove_dir_all(&damaged).unwrap();
            }
        }
    }

    /// A store with one blob, which fjall has moved out of its journal.
    fn filled(engine: Engine, directory: &Path) -> Arc<dyn BlobStore> {
        let store = engine.open(directory).unwrap();
        store.put(&[(BlobId::new(0, 1), &vec![1; 9 << 20])]).unwrap();
        store.sync().unwrap();
        while engine == Engine::Fjall && !directory::has_data(&directory.join("keyspaces/1/v1")) {
            std::thread::yield_now();
        }
        drop(store);
        engine.open(directory).unwrap()
    }

    #[test]
    #[ignore = "slow"]
    fn a_lost_file_is_reported_if_it_is_needed_and_can_be_put_back_after_a_start() {
        for &engine in Engine::ALL.iter().filter(|engine| engine.is_built_in()) {
            let scratch = tempfile::tempdir().unwrap();
            let [original, copy, lost] = ["original", "copy", "lost"].map(|name| scratch.path().join(name));
            drop(filled(engine, &original));
            let has_blob =
                || engine.open(&copy).is_ok_and(|it| matches!(it.get(BlobId::new(0, 1)), Ok(Some(_))));
            for file in files(&original).iter().map(|file| copy.join(file.strip_prefix(&original).unwrap())) {
                conformance::copy(&original, &copy).unwrap();
                let store = engine.open(&copy).unwrap();
                store.check_files().unwrap();
                // fjall deletes obsolete files when it opens a store.
                if fs::rename(&file, &lost).is_err() {
                    drop(store);
                    fs::remove_dir_all(&copy).unwrap();
                    continue;
                }
                let is_reported = store.check_files().is_err();
                drop(store);
                // A compaction may have written a later version of it.
                let is_rewritten = file.exists();
                assert!(has_blob() || is_reported, "{} is needed", file.display());
                if !is_rewritten {
                    fs::rename(&lost, &file).unwrap();
                }
                assert!(has_blob(), "a start without {} has destroyed data", file.display());
                fs::remove_dir_all(&copy).unwrap();
            }
        }
    }

    #[test]
    fn a_newer_format_is_not_reported_as_damage() {
        // In redb, each of the two commit slots starts with the format.
        for (engine, file, offsets) in
            [(Engine::Fjall, "version", &[3][..]), (Engine::Redb, "blobs.redb", &[64, 192])]
        {
            if !engine.is_built_in() {
                continue;
            }
            let directory = tempfile::tempdir().unwrap();
            drop(engine.open(directory.path()).unwrap());
            let file = directory.path().join(file);
            let mut bytes = fs::read(&file).unwrap();
            offsets.iter().for_each(|offset| bytes[*offset] += 1);
            fs::write(&file, &bytes).unwrap();
            assert_eq!(engine.open(directory.path()).unwrap_err().kind(), io::ErrorKind::Unsupported);
            assert!(fs::read(&file).unwrap() == bytes, "{engine} has changed the file");
        }
    }

    fn files(path: &Path) -> Vec<PathBuf> {
        let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
        entries.flat_map(|entry| files(&entry.unwrap().path())).collect()
    }

    #[test]
    #[ignore = "slow"]
    fn built_in_engines_conform_and_the_others_name_their_feature() {
        for engine in Engine::ALL {
            assert_eq!(engine.name().parse(), Ok(*engine));
            let directory = tempfile::tempdir().unwrap();
            if engine.is_built_in() {
                conformance::check_durable(directory.path(), |directory| engine.open(directory));
            } else {
                let error = engine.open(directory.path()).unwrap_err();
                assert!(error.to_string().ends_with(&format!("--features {engine}")), "{error}");
            }
        }
    }
}
