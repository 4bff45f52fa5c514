//! The entries of a data directory that belong to values on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use kvstore_blobs::Engine;
use paxos::{internal::directory, plugins::Plugins};

const STORE_PREFIX: &str = "values-";
/// A damaged store. It is kept until the repair is complete, because no other node may have the data.
pub(crate) const DAMAGED: &str = "values.damaged";
/// The store of a repair that was abandoned. Only the operator deletes it.
pub(crate) const ABANDONED: &str = "values.abandoned";
/// An empty file that makes the next start repair the store.
const REPAIR: &str = "values.repair";
/// A store that is temporary or half deleted. Every start removes it.
const SCRATCH: &str = "values.tmp";
/// Exists while a store moves file by file, and has the old and the new name on a line each. Both lines are repeated,
/// which reveals damage.
const MOVING: &str = "values.moving.txt";

#[derive(Debug, thiserror::Error)]
pub(crate) enum PutBackError {
    #[error("there is no {DAMAGED}, so no store was set aside or its repair is complete")]
    NothingSetAside,
    #[error("{ABANDONED} is left from an earlier repair; delete it or move it away")]
    Occupied,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Names and moves the stores in one data directory. The caller holds that directory's lock.
#[derive(Clone, Debug)]
pub(crate) struct ValueDirectory(PathBuf);

impl ValueDirectory {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.to_owned())
    }

    pub(crate) fn store(&self, engine: Engine) -> PathBuf {
        self.named(engine.name())
    }

    pub(crate) fn built_in_stores() -> impl Iterator<Item = String> {
        Engine::ALL.iter().map(|engine| [STORE_PREFIX, engine.name()].concat())
    }

    fn named(&self, engine: &str) -> PathBuf {
        self.0.join([STORE_PREFIX, engine].concat())
    }

    pub(crate) fn scratch(&self) -> PathBuf {
        self.0.join(SCRATCH)
    }

    /// The engine of the existing store. Fails if that is a plug-in which the program lacks.
    pub(crate) fn engine(&self, plugins: Plugins) -> io::Result<Option<Engine>> {
        let lacking = |name| format!("it needs the engine {name}; use the program that has this plug-in");
        let engine =
            |name: String| Engine::named(&name, plugins).map_err(|_| io::Error::other(lacking(name)));
        self.engine_name()?.map(engine).transpose()
    }

    /// The mount point of an earlier store may remain. Two stores are an error: one of them was put back, after the node
    /// had created the other in its place.
    fn engine_name(&self) -> io::Result<Option<String>> {
        let built_in = Engine::ALL.iter().filter(|engine| directory::has_data(&self.store(**engine)));
        let mut names: Vec<String> = built_in.map(|engine| engine.name().into()).collect();
        // An unreadable data directory is reported by whatever opens the log.
        for entry in fs::read_dir(&self.0).into_iter().flatten() {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(STORE_PREFIX)
                && let Some(name) = directory::plugin_in(&entry.path())?
                && entry.path() == self.named(&name)
            {
                names.push(name);
            }
        }
        if let [one, other, ..] = &names[..] {
            return Err(io::Error::other(format!(
                "found two stores, {STORE_PREFIX}{one} and {STORE_PREFIX}{other}, but expected one; if you have put one \
                 back, move the other out of the data directory"
            )));
        }
        Ok(names.pop())
    }

    /// The store that an unfinished repair has set aside. A finished repair may leave an empty mount point or link.
    pub(crate) fn damaged(&self) -> Option<PathBuf> {
        Some(self.0.join(DAMAGED))
            .filter(|path| directory::has_data(path) || matches!(directory::plugin_in(path), Ok(Some(_))))
    }

    pub(crate) fn request_repair(&self) -> io::Result<()> {
        directory::private().write(true).create(true).truncate(true).open(self.0.join(REPAIR))?;
        directory::sync(&self.0)
    }

    pub(crate) fn needs_repair(&self) -> bool {
        self.0.join(REPAIR).exists()
    }

    /// Moves a closed store away, so that the node starts with an empty one.
    pub(crate) fn set_aside(&self, engine: Engine) -> io::Result<()> {
        let store = self.store(engine);
        if self.damaged().is_none() {
            self.move_store(&store, &self.0.join(DAMAGED))?;
        } else if self.needs_repair() {
            // The request shows that peers have every group. The older store is the more complete one.
            self.remove(&store)?;
        } else {
            // An operator may have put files back into it.
            self.move_store(&store, &self.further_damaged(self.further_count() + 1))?;
        }
        ignore_missing(fs::remove_file(self.0.join(REPAIR)))
    }

    /// A store that could not be opened during an unfinished repair. They are numbered from 1.
    fn further_damaged(&self, number: usize) -> PathBuf {
        self.0.join(format!("{DAMAGED}.{number}"))
    }

    fn further_count(&self) -> usize {
        (1..usize::MAX).take_while(|number| self.further_damaged(*number).exists()).count()
    }

    /// Deletes the stores that were set aside. Every group must have caught up.
    pub(crate) fn finish_repair(&self) -> io::Result<()> {
        let further = (1..=self.further_count()).rev().map(|number| self.further_damaged(number));
        further.chain(self.damaged()).try_for_each(|store| self.remove(&store))
    }

    /// Undoes [`set_aside`](Self::set_aside). Returns where the store that it replaces is kept, if there was
    /// one. Can be repeated after a crash.
    pub(crate) fn put_back(&self) -> Result<Option<PathBuf>, PutBackError> {
        self.finish_move()?;
        let damaged = self.damaged().ok_or(PutBackError::NothingSetAside)?;
        let built_in = if damaged.join("blobs.redb").exists() { Engine::Redb } else { Engine::Fjall };
        let engine = directory::plugin_in(&damaged)?.unwrap_or_else(|| built_in.name().into());
        let abandoned = self.0.join(ABANDONED);
        if let Some(current) = self.engine_name()? {
            if abandoned.exists() {
                return Err(PutBackError::Occupied);
            }
            self.move_store(&self.named(&current), &abandoned)?;
        }
        ignore_missing(fs::remove_file(self.0.join(REPAIR)))?;
        directory::sync(&self.0)?;
        self.move_store(&damaged, &self.named(&engine))?;
        Ok(abandoned.exists().then_some(abandoned))
    }

    /// Deletes a closed store. The move comes first, so that a crash cannot leave part of it in place.
    pub(crate) fn remove(&self, store: &Path) -> io::Result<()> {
        self.remove_scratch()?;
        self.move_store(store, &self.scratch())?;
        self.remove_scratch()
    }

    pub(crate) fn remove_scratch(&self) -> io::Result<()> {
        directory::remove(&self.scratch())
    }

    /// Durably renames a store. A mount point or a link stays where it is, and only its files move.
    fn move_store(&self, from: &Path, to: &Path) -> io::Result<()> {
        if !from.is_symlink() && !to.exists() {
            match fs::rename(from, to) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::ResourceBusy | io::ErrorKind::CrossesDevices
                    ) => {}
                renamed => return renamed.and_then(|()| directory::sync(&self.0)),
            }
        }
        let [from, to] = [from, to].map(|path| path.file_name().unwrap_or_default().display());
        directory::replace_file(&self.0.join(MOVING), format!("{from}\n{to}\n").repeat(2).as_bytes())?;
        self.finish_move()
    }

    /// Completes a move that has begun. No store may be opened before that.
    pub(crate) fn finish_move(&self) -> io::Result<()> {
        let record = self.0.join(MOVING);
        if !record.try_exists()? {
            return Ok(());
        }
        let is_store = |name: &str| name.starts_with("values") && !name.contains('/');
        let text = String::from_utf8(fs::read(&record)?).unwrap_or_default();
        let (from, to) = match text.split('\n').collect::<Vec<_>>()[..] {
            [from, to, ref again @ ..] if again == [from, to, ""] && is_store(from) && is_store(to) => {
                (from, to)
            }
            _ => {
                let why = format!(
                    "{MOVING} is damaged, and a store is half moved; put that file back, or rebuild the node"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        };
        let source = self.0.join(from);
        if source.try_exists()? {
            let moved = match to {
                SCRATCH => directory::empty(&source)
                    .and_then(|()| directory::sync(&source))
                    .map(|()| _ = fs::remove_dir(&source)),
                _ => directory::move_entry(&source, &self.0.join(to)),
            };
            moved.map_err(|error| {
                io::Error::new(error.kind(), format!("cannot move {from} to {to}: {error}"))
            })?;
        }
        fs::remove_file(record)?;
        directory::sync(&self.0)
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, sync::Arc};

    use kvstore_blobs::{BlobPlugin, MemoryBlobs};

    use super::*;

    #[test]
    fn a_store_on_another_disk_is_set_aside_put_back_and_removed() {
        let [data_dir, disk] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let directory = ValueDirectory::new(data_dir.path());
        let file = disk.path().join("blobs.redb");
        symlink(disk.path(), directory.store(Engine::Redb)).unwrap();
        fs::write(&file, "old").unwrap();
        directory.set_aside(Engine::Redb).unwrap();
        assert!(!file.exists());
        fs::write(&file, "new").unwrap();
        let abandoned = directory.put_back().unwrap().unwrap();
        assert_eq!(fs::read_to_string(abandoned.join("blobs.redb")).unwrap(), "new");
        assert_eq!((fs::read_to_string(&file).unwrap(), directory.damaged()), ("old".into(), None));
        directory.remove(&directory.store(Engine::Redb)).unwrap();
        assert!(!file.exists() && directory.store(Engine::Redb).is_symlink());
        assert_eq!(directory.engine(Plugins::default()).unwrap(), None);
    }

    #[test]
    fn every_repair_keeps_the_store_if_the_damaged_ones_go_to_another_disk() {
        let [data_dir, disk] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let directory = ValueDirectory::new(data_dir.path());
        symlink(disk.path(), data_dir.path().join(DAMAGED)).unwrap();
        for contents in ["first", "second"] {
            fs::create_dir(directory.store(Engine::Redb)).unwrap();
            fs::write(directory.store(Engine::Redb).join("file"), contents).unwrap();
            directory.set_aside(Engine::Redb).unwrap();
            assert_eq!(fs::read_to_string(disk.path().join("file")).unwrap(), contents);
            directory.remove(&directory.damaged().unwrap()).unwrap();
            assert_eq!(directory.damaged(), None);
        }
    }

    #[test]
    fn an_interrupted_move_is_completed_once_its_record_is_intact() {
        for moved in 0..=2 {
            let data_dir = tempfile::tempdir().unwrap();
            let directory = ValueDirectory::new(data_dir.path());
            for file in 0..2 {
                let store = data_dir.path().join(if file < moved { DAMAGED } else { "values-fjall" });
                fs::create_dir_all(&store).unwrap();
                fs::write(store.join(file.to_string()), "data").unwrap();
            }
            let record = b"values-fjall\nvalues.damaged\n".repeat(2);
            for at in 0..record.len() {
                let mut flipped = record.clone();
                flipped[at] ^= 1 << (at % 8);
                for damaged in [&flipped, &record[..at]] {
                    fs::write(data_dir.path().join(MOVING), damaged).unwrap();
                    assert!(directory.finish_move().unwrap_err().to_string().contains(MOVING));
                }
            }
            fs::write(data_dir.path().join(MOVING), record).unwrap();
            directory.finish_move().unwrap();
            assert_eq!(fs::read_dir(directory.damaged().unwrap()).unwrap().count(), 2);
            assert_eq!(fs::read_dir(data_dir.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_second_repair_keeps_the_store_that_the_first_set_aside() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = ValueDirectory::new(data_dir.path());
        for contents in ["complete", "partial"] {
            fs::create_dir(directory.store(Engine::Redb)).unwrap();
            fs::write(directory.store(Engine::Redb).join("file"), contents).unwrap();
            directory.request_repair().unwrap();
            assert_eq!(
                (directory.engine(Plugins::default()).unwrap(), directory.needs_repair()),
                (Some(Engine::Redb), true)
            );
            directory.set_aside(Engine::Redb).unwrap();
            assert_eq!(
                (directory.engine(Plugins::default()).unwrap(), directory.needs_repair()),
                (None, false)
            );
        }
        assert_eq!(fs::read_to_string(directory.damaged().unwrap().join("file")).unwrap(), "complete");
        assert_eq!(fs::read_dir(data_dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_store_that_cannot_be_opened_during_a_repair_is_kept_until_that_ends() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = ValueDirectory::new(data_dir.path());
        let kept = [DAMAGED, "values.damaged.1", "values.damaged.2"];
        for name in kept {
            fs::create_dir(directory.store(Engine::Redb)).unwrap();
            fs::write(directory.store(Engine::Redb).join("file"), name).unwrap();
            directory.set_aside(Engine::Redb).unwrap();
        }
        assert_eq!(
            kept.map(|name| fs::read_to_string(data_dir.path().join(name).join("file")).unwrap()),
            kept
        );
        directory.finish_repair().unwrap();
        assert_eq!(fs::read_dir(data_dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_store_of_another_engine_does_not_hide_one_that_is_put_back() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = ValueDirectory::new(data_dir.path());
        for engine in [Engine::Fjall, Engine::Redb] {
            fs::create_dir(directory.store(engine)).unwrap();
            fs::write(directory.store(engine).join("file"), "data").unwrap();
        }
        let error = directory.engine(Plugins::default()).unwrap_err().to_string();
        assert!(error.contains("values-fjall and values-redb"), "{error}");
    }

    #[test]
    fn the_store_of_a_plugin_is_recognized_with_and_without_the_plugin() {
        static MINE: BlobPlugin = BlobPlugin::new("mine", |_| Ok(Arc::new(MemoryBlobs::new())));
        static PLUGINS: Plugins = Plugins::new(&[&MINE]);
        let data_dir = tempfile::tempdir().unwrap();
        let engine = Engine::Plugin(&MINE);
        let directory = ValueDirectory::new(data_dir.path());
        engine.open(&directory.store(engine)).unwrap();
        let error = directory.engine(Plugins::default()).unwrap_err().to_string();
        assert!(error.contains("needs the engine mine"), "{error}");

        directory.set_aside(engine).unwrap();
        assert_eq!(directory.engine(PLUGINS).unwrap(), None);
        directory.put_back().unwrap();
        assert_eq!(directory.engine(PLUGINS).unwrap(), Some(engine));
    }

    #[test]
    fn putting_a_store_back_deletes_nothing() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = ValueDirectory::new(data_dir.path());
        let file = directory.store(Engine::Redb).join("blobs.redb");
        let replace_store = || {
            directory.set_aside(Engine::Redb).unwrap();
            fs::create_dir(directory.store(Engine::Fjall)).unwrap();
            fs::write(directory.store(Engine::Fjall).join("file"), "new").unwrap();
            directory.request_repair().unwrap();
        };
        fs::create_dir(directory.store(Engine::Redb)).unwrap();
        fs::write(&file, "old").unwrap();
        assert!(matches!(directory.put_back(), Err(PutBackError::NothingSetAside)));
        replace_store();
        assert!(directory.put_back().unwrap().unwrap().is_dir());
        assert_eq!(
            (directory.engine(Plugins::default()).unwrap(), directory.needs_repair()),
            (Some(Engine::Redb), false)
        );
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
        replace_store();
        assert!(matches!(directory.put_back(), Err(PutBackError::Occupied)));
    }
}
