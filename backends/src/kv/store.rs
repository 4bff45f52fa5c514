//! An engine with a write buffer, and the thread that empties the buffer.
//!
//! The buffer keeps each change until the engine has synced it. After an error, the thread can therefore open the engine again
//! and repeat the commit.

use std::{
    io, mem,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use paxos::Slot;

use super::{
    base::{Base, Opened},
    engine::BATCH_BYTES,
    fault::{Fault, Kind},
    generation::Generation,
    layers::{Layer, Layers},
    lock::lock,
    record::Header,
};

/// The capacity of the buffer. Writers are throttled once it is a quarter full.
const MAX_BYTES: usize = 8 * BATCH_BYTES;
const MAX_DELAY: Duration = Duration::from_millis(50);
/// The memory that a change takes in addition to its bytes.
pub(super) const CHANGE_BYTES: usize = 160;
/// Scans have to skip the deletions in the buffer, so it is also committed at this many.
const MAX_DELETIONS: usize = 1_024;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Dropping it loses the buffer, as a crash does.
pub(super) struct Store {
    pub(super) shared: Arc<Shared>,
    pub(super) header: Header,
    thread: Option<JoinHandle<()>>,
}

pub(super) struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// Held while the files are checked, so that no check outlasts the store.
    checking: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// `None` while the engine is closed.
    base: Option<Arc<Base>>,
    /// The batch that is being committed, and the changes after it.
    committing: Layers,
    buffer: Buffer,
    synced: Position,
    /// Someone waits until this is synced.
    wanted: Position,
    /// Cleared by the next successful commit, unless it is damage.
    fault: Option<Fault>,
    is_closed: bool,
}

#[derive(Default)]
struct Buffer {
    layers: Layers,
    bytes: usize,
    deletions: usize,
    end: Position,
}

/// The number of a write, and its slot.
pub(super) type Position = (u64, Slot);

impl Store {
    pub(super) fn create(files: Arc<Generation>) -> io::Result<Self> {
        let opened = Opened::new(&files)?;
        opened.commit(&Layers(vec![Arc::new(Header::default().encode().into())]))?;
        Self::start(files, opened)
    }

    pub(super) fn open(files: Arc<Generation>) -> io::Result<Self> {
        let opened = Opened::new(&files)?;
        Self::start(files, opened)
    }

    fn start(files: Arc<Generation>, opened: Arc<Opened>) -> io::Result<Self> {
        let base = opened.base()?;
        let header = base.header()?;
        let synced = (0, header.applied);
        let state = State {
            base: Some(base),
            synced,
            buffer: Buffer { end: synced, ..Buffer::default() },
            ..State::default()
        };
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            checking: Mutex::default(),
        });
        let worker = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("paxos-kv".into())
            .spawn(move || worker.commit_batches(&files, opened))?;
        let mut store = Self { shared, header, thread: Some(thread) };
        // What a killed process has left may not be durable, so the first sync must reach the engine.
        store.write(Layer::new(), header);
        Ok(store)
    }

    /// Makes the changes visible, atomically with the header.
    pub(super) fn write(&mut self, mut changes: Layer, header: Header) {
        changes.extend(header.encode());
        self.header = header;
        let mut state = lock(&self.shared.state);
        for (key, value) in &changes {
            state.buffer.bytes += CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
            state.buffer.deletions += usize::from(value.is_none());
        }
        state.buffer.layers.add(changes, true);
        state.buffer.end = (state.buffer.end.0 + 1, header.applied);
        if state.is_commit_due() {
            self.shared.changed.notify_all();
        }
    }

    /// Waits until the buffer has space. The delay grows with it, so that writers are slowed down evenly.
    pub(super) fn throttle(&self) -> Result<(), Fault> {
        let mut state = lock(&self.shared.state);
        while state.fault.is_none()
            && let Some(excess) = state.buffer.bytes.checked_sub(MAX_BYTES / 4)
        {
            state = self.shared.wait(state, MAX_DELAY.mul_f64((excess as f64 / MAX_BYTES as f64).min(1.0)));
            if state.buffer.bytes < MAX_BYTES {
                break;
            }
        }
        state.fault.clone().map_or(Ok(()), Err)
    }

    pub(super) fn end(&self) -> Position {
        lock(&self.shared.state).buffer.end
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        lock(&self.shared.state).is_closed = true;
        self.shared.changed.notify_all();
        let _ = self.thread.take().map(JoinHandle::join);
        let _checking = lock(&self.shared.checking);
        lock(&self.shared.state).base = None;
    }
}

impl State {
    fn is_commit_due(&self) -> bool {
        self.wanted > self.synced
            || self.buffer.bytes >= BATCH_BYTES
            || self.buffer.deletions >= MAX_DELETIONS
    }

    fn damage(&self) -> Option<Fault> {
        self.fault.clone().filter(|fault| fault.kind == Kind::Damage)
    }

    fn obstacle(&self) -> Fault {
        self.fault.clone().unwrap_or_else(|| Kind::Temporary.because("the key-value engine is closed"))
    }
}

impl Shared {
    /// The engine's view, and all later changes.
    pub(super) fn pin(&self) -> Result<(Arc<Base>, Layers), Fault> {
        let state = lock(&self.state);
        let base = state.base.clone().ok_or_else(|| state.obstacle())?;
        Ok((base, Layers([&*state.committing.0, &*state.buffer.layers.0].concat())))
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        lock(&self.state).fault.clone()
    }

    /// Passes while the engine is closed, which is a fault already.
    pub(super) fn check_files(&self) -> io::Result<()> {
        let _checking = lock(&self.checking);
        let base = lock(&self.state).base.clone();
        base.map_or(Ok(()), |base| base.check_files())
    }

    /// One step of [`Engine::scrub`](super::Engine::scrub). An error ends the pass.
    pub(super) fn scrub(&self, position: &mut Vec<u8>) -> Option<u64> {
        let _checking = lock(&self.checking);
        let base = lock(&self.state).base.clone();
        base?.scrub(position).inspect_err(|fault| self.fail(fault)).ok()?
    }

    /// Records a failure of the engine.
    pub(super) fn fail(&self, fault: &Fault) {
        let mut state = lock(&self.state);
        if matches!(fault.kind, Kind::Temporary | Kind::Damage)
            && state.damage().is_none()
            && state.fault.replace(fault.clone()).is_none()
        {
            tracing::error!("{fault}");
            self.changed.notify_all();
        }
    }

    /// Waits until `position` is durable, or the engine fails.
    pub(super) fn sync(&self, position: Position) -> Result<(), Fault> {
        let mut state = lock(&self.state);
        state.wanted = state.wanted.max(position);
        self.changed.notify_all();
        while state.synced < position {
            if state.is_closed || state.fault.is_some() {
                return Err(state.obstacle());
            }
            state = self.wait(state, RETRY_INTERVAL);
        }
        Ok(())
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>, timeout: Duration) -> MutexGuard<'a, State> {
        self.changed.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0
    }

    fn commit_batches(&self, files: &Arc<Generation>, opened: Arc<Opened>) {
        let mut engine = Some(opened);
        while let Some((batch, end, has_failed)) = self.next_batch() {
            let opened = match &engine {
                Some(opened) if !has_failed => Ok(Arc::clone(opened)),
                _ => self.reopen(files, &mut engine),
            };
            match opened.and_then(|opened| opened.commit(&batch)) {
                Ok(base) => {
                    let mut state = lock(&self.state);
                    let outdated = state.base.replace(base);
                    state.committing = Layers::default();
                    state.synced = end;
                    state.fault.take_if(|fault| has_failed && fault.kind == Kind::Temporary);
                    // Closing a view may delete files.
                    drop((state, outdated));
                    self.changed.notify_all();
                }
                Err(fault) => self.fail(&fault),
            }
        }
    }

    /// Includes a batch that has failed. `None` once the store is closed or damaged.
    fn next_batch(&self) -> Option<(Layers, Position, bool)> {
        let is_idle = |state: &mut State| !state.is_closed && state.fault.is_none() && !state.is_commit_due();
        let mut state =
            self.changed.wait_while(lock(&self.state), is_idle).unwrap_or_else(PoisonError::into_inner);
        let end = state.buffer.end;
        let buffer = mem::replace(&mut state.buffer, Buffer { end, ..Buffer::default() });
        state.committing.0.extend(buffer.layers.0);
        self.changed.notify_all();
        (!state.is_closed && state.damage().is_none())
            .then(|| (state.committing.clone(), end, state.fault.is_some()))
    }

    fn reopen(
        &self,
        files: &Arc<Generation>,
        engine: &mut Option<Arc<Opened>>,
    ) -> Result<Arc<Opened>, Fault> {
        lock(&self.state).base = None;
        thread::sleep(RETRY_INTERVAL);
        engine.iter().for_each(|opened| opened.revoke_views());
        // Another thread may still be dropping a view.
        engine.take_if(|opened| Arc::strong_count(opened) == 1);
        if engine.is_some() {
            return Err(lock(&self.state).obstacle());
        }
        let opened = engine.insert(Opened::new(files)?);
        if opened.base()?.header()?.applied < lock(&self.state).synced.1 {
            return Err(Kind::Damage.because("the key-value engine has lost a commit"));
        }
        Ok(Arc::clone(opened))
    }
}
