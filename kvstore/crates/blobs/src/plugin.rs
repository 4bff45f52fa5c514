//! Registers an engine with `kvstore`.

use std::{io, path::Path, sync::Arc};

use paxos::plugins::{Plugin, checked_name};

use crate::BlobStore;

/// Opens or creates a store in a directory. May block.
pub type OpenBlobs = fn(&Path) -> io::Result<Arc<dyn BlobStore>>;

/// A [`BlobStore`] engine, for [`Plugins`](paxos::plugins::Plugins). `--value-storage` selects it, and two with the
/// same name are equal.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct BlobPlugin {
    /// Its [name](checked_name), which the data directory records.
    pub name: &'static str,
    /// Receives a directory that exists and holds nothing but the store. Its errors have the kinds that
    /// [`Engine::open`](crate::Engine::open) names, or [`io::ErrorKind::ResourceBusy`] if the store is open already.
    /// A store keeps at most [`Engine::MAX_OPEN_FILES`](crate::Engine::MAX_OPEN_FILES) files open.
    pub open: OpenBlobs,
}

impl BlobPlugin {
    /// An engine.
    pub const fn new(name: &'static str, open: OpenBlobs) -> Self {
        Self { name: checked_name(name), open }
    }
}

impl Plugin for BlobPlugin {}

impl PartialEq for BlobPlugin {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for BlobPlugin {}
