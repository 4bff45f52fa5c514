//! The files of one engine.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use paxos::internal::directory;

use super::engine::EnginePlugin;

/// The file that shows that an installation has replaced the generation at `path`.
pub(super) fn marker_of(path: &Path) -> PathBuf {
    let mut marker = path.as_os_str().to_owned();
    marker.push(".replaced");
    marker.into()
}

/// A backup may still read them after they have been replaced.
pub(super) struct Generation {
    pub(super) path: PathBuf,
    pub(super) engine: &'static EnginePlugin,
    is_obsolete: AtomicBool,
    _lock: Arc<directory::Lock>,
}

impl Generation {
    pub(super) fn new(path: PathBuf, engine: &'static EnginePlugin, lock: Arc<directory::Lock>) -> Self {
        Self { path, engine, is_obsolete: false.into(), _lock: lock }
    }

    pub(super) fn remove_on_drop(&self) {
        self.is_obsolete.store(true, Relaxed);
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if self.is_obsolete.load(Relaxed)
            && let Err(error) =
                directory::remove(&self.path).and_then(|()| directory::remove(&marker_of(&self.path)))
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an obsolete state");
        }
    }
}
