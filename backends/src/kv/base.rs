//! An open engine, and its views.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError, RwLock, Weak},
};

use bytes::Bytes;
use paxos::internal::directory;

use super::{
    engine::{Engine, EngineView, Scan},
    fault::{Fault, Kind, guarded},
    generation::Generation,
    layers::{Layers, Source, VisitChange},
    lock::lock,
    record::{HEADER, Header, SUMS},
    verified::Verified,
};

pub(super) struct Opened {
    engine: Box<dyn Engine>,
    views: Mutex<Vec<Weak<Base>>>,
    files: Arc<Generation>,
}

/// A view of the engine. `None` once it has been [revoked](Opened::revoke_views).
pub(super) struct Base(RwLock<Option<Pinned>>);

/// The fields are dropped in this order.
struct Pinned {
    view: Box<dyn EngineView>,
    opened: Arc<Opened>,
}

impl Opened {
    pub(super) fn new(files: &Arc<Generation>) -> Result<Arc<Self>, Fault> {
        let engine = guarded(|| (files.engine.open)(&files.path))?;
        Ok(Arc::new(Self { engine, views: Mutex::default(), files: Arc::clone(files) }))
    }

    pub(super) fn base(self: &Arc<Self>) -> Result<Arc<Base>, Fault> {
        let view = guarded(|| self.engine.view())?;
        let view = if self.files.engine.has_checksums { view } else { Box::new(Verified(view)) };
        let base = Arc::new(Base(RwLock::new(Some(Pinned { view, opened: Arc::clone(self) }))));
        let mut views = lock(&self.views);
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&base));
        Ok(base)
    }

    pub(super) fn commit(self: &Arc<Self>, layers: &Layers) -> Result<Arc<Base>, Fault> {
        let changes =
            layers.0.iter().flat_map(|layer| layer.iter()).map(|(key, value)| (&**key, value.as_deref()));
        // It keeps the last of equal keys.
        let latest: BTreeMap<_, _> = changes.collect();
        if !latest.is_empty() {
            guarded(|| self.engine.commit(&Vec::from_iter(latest)))?;
        }
        self.base()
    }

    /// Fails all further reads, so that a backup cannot keep the engine from being opened again.
    pub(super) fn revoke_views(&self) {
        let views = std::mem::take(&mut *lock(&self.views));
        for base in views.iter().filter_map(Weak::upgrade) {
            *base.0.write().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

impl Base {
    fn with<T>(&self, read: impl FnOnce(&Pinned) -> io::Result<T>) -> io::Result<T> {
        let revoked = || Kind::Revoked.because("the key-value engine was opened again after an error").into();
        read(
            self.0
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .as_ref()
                .ok_or_else::<io::Error, _>(revoked)?,
        )
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        guarded(|| self.with(|pinned| pinned.view.get(key)))
    }

    pub(super) fn header(&self) -> Result<Header, Fault> {
        Header::decode(&self.get(HEADER)?.unwrap_or_default(), self.get(SUMS)?.as_deref())
    }

    /// Passes once the view is revoked, which is a fault already.
    pub(super) fn check_files(&self) -> io::Result<()> {
        let check = |Pinned { opened, .. }: &Pinned| {
            if directory::has_data(&opened.files.path) {
                return Ok(opened.engine.check_files());
            }
            let why = format!("the files in {} have been deleted or unmounted", opened.files.path.display());
            Ok(Err(io::Error::new(io::ErrorKind::NotFound, why)))
        };
        self.with(check).unwrap_or(Ok(()))
    }

    pub(super) fn scrub(&self, position: &mut Vec<u8>) -> Result<Option<u64>, Fault> {
        guarded(|| self.with(|pinned| pinned.opened.engine.scrub(position)))
    }
}

impl Source for Base {
    fn changes(&self, scan: Scan<'_>, visit: &mut VisitChange<'_>) -> io::Result<()> {
        let mut copy = |key: &[u8], value: &[u8]| {
            visit(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)))
        };
        self.with(|pinned| pinned.view.scan(scan, &mut copy))
    }
}
