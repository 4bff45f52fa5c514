//! Blocking calls of the snapshot store, and their cancellation.

use std::{
    boxed::Box,
    io,
    ops::Deref,
    string::ToString,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use super::any_machine::AnyMachine;
use crate::{
    planted::{self, Bug},
    recovery,
    snapshot::{SnapshotError, SnapshotHeader, SnapshotStore, Unreadable},
    state_machine::{MachineError, Provenance, SnapshotSource},
    support::unwind::caught,
    types::Slot,
};

/// A reader of a snapshot's state. It stays valid when the store deletes the snapshot.
pub(crate) type Opened = Box<dyn io::Read + Send>;

/// A cancellation token for jobs. They check it before each read and write, so it also shows their progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cancel(Arc<CancelState>);

#[derive(Debug, Default)]
struct CancelState {
    is_cancelled: AtomicBool,
    checks: AtomicU64,
}

impl Cancel {
    pub(super) fn cancel(&self) {
        self.0.is_cancelled.store(true, Relaxed);
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.load(Relaxed)
    }

    pub(super) fn progress(&self) -> u64 {
        self.0.checks.load(Relaxed)
    }

    fn check(&self) -> io::Result<()> {
        // Cheaper than an atomic increment, and a lost update does no harm.
        self.0.checks.store(self.progress() + 1, Relaxed);
        if self.is_cancelled() { Err(io::Error::other("the node is stopping")) } else { Ok(()) }
    }
}

/// The host's end of a [`Cancel`].
#[derive(Default)]
pub(super) struct CancelOnDrop(Cancel);

impl Deref for CancelOnDrop {
    type Target = Cancel;

    fn deref(&self) -> &Cancel {
        &self.0
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.cancel();
    }
}

struct Cancellable<T> {
    inner: T,
    cancel: Cancel,
}

impl<T: io::Read> io::Read for Cancellable<T> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.cancel.check()?;
        self.inner.read(to)
    }
}

impl<T: io::Write> io::Write for Cancellable<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.cancel.check()?;
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl SnapshotSource for Cancellable<Box<dyn SnapshotSource>> {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        self.inner.write_to(&mut Cancellable { inner: to, cancel: self.cancel })
    }
}

/// Calls the store, and turns a panic into an error.
pub(crate) fn call<T>(call: impl FnOnce() -> Result<T, SnapshotError>) -> Result<T, SnapshotError> {
    caught("the snapshot store or the snapshot source panicked", call)
        .unwrap_or_else(|why| Err(SnapshotError::Panicked(why)))
}

/// Saves a frozen state and verifies it by reading it back, since the log entries that it covers will be
/// trimmed. Returns its size in bytes.
pub(crate) fn save(
    store: &dyn SnapshotStore,
    header: &SnapshotHeader,
    source: Box<dyn SnapshotSource>,
    cancel: Cancel,
) -> Result<u64, SnapshotError> {
    let source = Box::new(Cancellable { inner: source, cancel: cancel.clone() });
    call(|| {
        let SnapshotHeader { group, upto, .. } = *header;
        store.save(header, source)?;
        let mut saved = Cancellable { inner: store.open(group, upto)?, cancel };
        io::copy(&mut saved, &mut io::sink()).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                SnapshotError::Damaged { group, upto, detail: error.to_string() }
            }
            _ => SnapshotError::io("reading a new snapshot back", error),
        })
    })
}

/// Saves a checkpoint, and reads it back as [`save`] does. Returns its size in bytes.
pub(crate) fn save_checkpoint(
    store: &dyn SnapshotStore,
    header: &SnapshotHeader,
    source: Box<dyn SnapshotSource>,
    cancel: Cancel,
) -> Result<u64, SnapshotError> {
    let SnapshotHeader { group, upto, .. } = *header;
    call(|| {
        let store =
            store.checkpoints().ok_or_else(|| SnapshotError::Off("the store keeps no checkpoints".into()))?;
        store.save_checkpoint(header, Box::new(Cancellable { inner: source, cancel }))?;
        let saved = store.open_checkpoint(group)?.filter(|(saved, _)| saved == header);
        let (_, mut state) = saved.ok_or(SnapshotError::Missing { group, upto })?;
        io::copy(&mut state, &mut io::sink())
            .map_err(|error| SnapshotError::io("reading a new checkpoint back", error))
    })
}

/// Keeps the bytes of a state even if they cannot be read back, which may be just what is wrong with it.
struct Unchecked(Box<dyn SnapshotSource>);

impl SnapshotSource for Unchecked {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        match self.0.write_to(to) {
            Err(error) if Unreadable::is(&error) && !planted::is(Bug::UnreadableStateIsStuck) => Ok(()),
            written => written,
        }
    }
}

pub(super) fn set_aside(
    store: &dyn SnapshotStore,
    header: &SnapshotHeader,
    source: Box<dyn SnapshotSource>,
    is_second: bool,
    cancel: Cancel,
) -> Result<(), SnapshotError> {
    let source = Box::new(Unchecked(Box::new(Cancellable { inner: source, cancel })));
    call(|| if is_second { store.set_aside_again(header, source) } else { store.set_aside(header, source) })
}

/// Replaces a machine's state with a snapshot. On error the machine is dropped, since its state is undefined.
pub(super) fn restore(
    store: &dyn SnapshotStore,
    own: Provenance,
    upto: Slot,
    opened: Option<Opened>,
    machine: &mut dyn AnyMachine,
    cancel: Cancel,
) -> Result<(), MachineError> {
    caught("restore panicked", || {
        let inner = opened.map_or_else(|| store.open(own.group, upto), Ok);
        let inner = inner.map_err(|error| MachineError::new(error.to_string()))?;
        let mut from = Cancellable { inner, cancel };
        recovery::state::restore(machine, own, upto, &mut from)
            .map_err(|error| MachineError { why: error.to_string(), ..error })
    })
    .map_err(MachineError::new)?
}
