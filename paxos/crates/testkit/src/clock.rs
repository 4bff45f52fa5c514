//! Gives a process a wall clock that a test can set.
//!
//! Do not use the program `faketime`: it fails if a killed process with the same ID has left its semaphore behind.

use std::{fs, path::Path, process::Command};

use crate::missing;

fn library() -> Option<String> {
    let paths = ["x86_64-linux-gnu/", "aarch64-linux-gnu/", ""]
        .map(|folder| format!("/usr/lib/{folder}faketime/libfaketimeMT.so.1"));
    paths.into_iter().find(|path| Path::new(path).exists())
}

/// Reports the test as skipped otherwise.
pub fn can_be_set() -> bool {
    let is_installed = library().is_some();
    if !is_installed {
        missing("faketime", "install the Debian package faketime");
    }
    is_installed
}

/// The processes that [`follow`] `file` are ahead by `seconds` within a second.
pub fn set(file: &Path, seconds: i32) {
    let new = file.with_extension("new");
    fs::write(&new, format!("{seconds:+}s\n"))
        .and_then(|()| fs::rename(new, file))
        .expect("the directory is writable");
}

/// Has no effect unless `file` has been [`set`].
pub fn follow<'a>(command: &'a mut Command, file: &Path) -> &'a mut Command {
    let Some(library) = library().filter(|_| file.exists()) else { return command };
    command
        .env("LD_PRELOAD", library)
        .env("FAKETIME_TIMESTAMP_FILE", file)
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("FAKETIME_FORCE_MONOTONIC_FIX", "0")
}
