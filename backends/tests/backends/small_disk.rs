//! A filesystem that tests can fill up.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use tempfile::TempDir;

/// A small tmpfs, unmounted when dropped.
pub(crate) struct SmallDisk(TempDir);

impl SmallDisk {
    pub(crate) fn mount(mebibytes: usize) -> Option<Self> {
        Self::mount_at(tempfile::tempdir().expect("a temporary directory"), mebibytes)
    }

    pub(crate) fn mount_at(directory: TempDir, mebibytes: usize) -> Option<Self> {
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"])
            .arg(directory.path())
            .stderr(Stdio::null())
            .status();
        if mounted.is_ok_and(|status| status.success()) {
            return Some(Self(directory));
        }
        paxos_testkit::skip("cannot mount a tmpfs: needs root");
        None
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.0.path().join("store")
    }

    fn filler(&self) -> PathBuf {
        self.0.path().join("filler")
    }

    /// Uses up all remaining space with an unrelated file.
    pub(crate) fn fill(&self) {
        let file = File::options().create(true).append(true).open(self.filler());
        let mut file = file.expect("the filler file opens");
        for piece in [1 << 20, 4 << 10, 1] {
            while file.write_all(&vec![1; piece]).is_ok() {}
        }
    }

    pub(crate) fn free_page(&self) {
        let file = File::options().write(true).open(self.filler()).expect("the filler file opens");
        file.metadata().and_then(|it| file.set_len(it.len() - 4_096)).expect("the filler file shrinks");
    }

    pub(crate) fn free(&self) {
        fs::remove_file(self.filler()).expect("the filler file exists");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Files may stay open briefly: SQLite closes them on its own thread, and a child process forked by
        // another test holds them until it calls `exec`.
        for _ in 0..100 {
            if Command::new("umount").arg(self.0.path()).output().is_ok_and(|done| done.status.success()) {
                return;
            }
            thread::sleep(Duration::from_millis(100));
        }
        panic!("the small disk is still mounted");
    }
}
