//! The files of a state machine that keeps its state on disk, for the conformance suite and the simulator.

use std::{boxed::Box, fs, io, path::Path, rc::Rc};

use tempfile::TempDir;

use super::random::Random;

/// The files of one replica's [`Persistent`](crate::Persistent) state machine, initially empty.
///
/// Every method is called only when no machine has the files open. [`InDirectory`] implements the trait for
/// any database that lives in a directory.
pub trait Database<M> {
    /// Opens a machine on these files.
    fn open(&mut self) -> M;

    /// An independent copy of the files. The simulator later puts it back, to test an outdated database.
    fn backup(&self) -> Box<dyn Database<M>>;

    /// Simulates a power failure after the machine was dropped, by discarding a random suffix of the unsynced
    /// commits. The default keeps them all, like a killed process.
    ///
    /// Implement this to detect a missing sync, or an `apply` that is split across several commits.
    fn lose_unsynced(&mut self, random: &mut Random) {
        let _ = random;
    }
}

/// A database in a temporary directory, which is deleted on drop.
///
/// # Panics
///
/// If the directory cannot be created or copied.
pub struct InDirectory<M> {
    directory: TempDir,
    open: Rc<dyn Fn(&Path) -> M>,
}

impl<M> InDirectory<M> {
    /// Creates an empty directory. `open` opens the machine in a directory, creating its files if necessary.
    pub fn new(open: impl Fn(&Path) -> M + 'static) -> Self {
        Self { directory: new_directory(), open: Rc::new(open) }
    }
}

impl<M> core::fmt::Debug for InDirectory<M> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("InDirectory").field(&self.directory.path()).finish()
    }
}

impl<M: 'static> Database<M> for InDirectory<M> {
    fn open(&mut self) -> M {
        (self.open)(self.directory.path())
    }

    fn backup(&self) -> Box<dyn Database<M>> {
        let directory = new_directory();
        copy_contents(self.directory.path(), directory.path()).expect("the database can be copied");
        Box::new(Self { directory, open: self.open.clone() })
    }
}

fn new_directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory can be created")
}

fn copy_contents(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            copy_contents(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// A reader that fails, to interrupt a restore.
pub(super) struct Interrupted;

impl io::Read for Interrupted {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("interrupted by a simulated crash"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_of_a_directory_is_complete_and_independent() {
        let mut original = InDirectory::new(|directory| directory.join("tables/rows"));
        let file = original.open();
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::write(&file, "old").unwrap();
        let mut backup = original.backup();
        fs::write(&file, "new").unwrap();
        drop(original);
        assert_eq!(fs::read(backup.open()).unwrap(), b"old");
    }
}
