//! Access to the node's snapshot store: blocking calls, cancellation and the transfer rate limit.

use std::{
    boxed::Box,
    io,
    string::{String, ToString},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::{Mutex, MutexGuard, watch},
    task::spawn_blocking,
    time::sleep_until,
};

use super::{Clock, Config, caught, machine::AnyMachine};
use crate::{
    persistent::Provenance,
    recovery,
    snapshot::{Chunk, SnapshotError, SnapshotHeader, SnapshotStore},
    state_machine::SnapshotSource,
    types::{GroupId, NodeId, Slot, Time},
};

/// A node's snapshot store.
pub(super) struct NodeSnapshots {
    pub(super) store: Arc<dyn SnapshotStore>,
    pub(super) throttle: Throttle,
    /// Whether jobs run on blocking threads. `false` in tests with a paused clock.
    threads: bool,
}

impl NodeSnapshots {
    pub(super) fn new(store: Arc<dyn SnapshotStore>, config: &Config, throttled: Throttled) -> Self {
        let throttle = Throttle { when: throttled, ..Throttle::new(config.max_snapshot_bytes_per_second) };
        Self { store, throttle, threads: config.storage_thread }
    }

    /// Runs a job that may block on the store. `None` if the runtime ends first.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn SnapshotStore) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.store.clone();
        if self.threads { spawn_blocking(move || job(&*store)).await.ok() } else { Some(job(&*store)) }
    }

    /// Like [`run`](Self::run), but turns a panic or the end of the runtime into an error.
    pub(super) async fn try_run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn SnapshotStore) -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, SnapshotError> {
        let done = self.run(|store| call(|| job(store))).await;
        done.ok_or_else(|| SnapshotError::Stopped("the node's runtime has ended".into()))?
    }

    /// Reads a chunk for a peer once the rate limit allows it. `None` if it is cancelled first.
    pub(super) async fn read_chunk(
        &self,
        clock: Clock,
        group: GroupId,
        request: ChunkRequest,
        cancel: Cancel,
    ) -> Option<Result<Chunk, SnapshotError>> {
        let permit = tokio::select! {
            biased;
            () = cancel.cancelled() => return None,
            permit = self.throttle.permit(clock) => permit,
        };
        let ChunkRequest { upto, offset, max_bytes, .. } = request;
        let chunk = self.run(move |store| call(|| store.read_chunk(group, upto, offset, max_bytes))).await?;
        self.throttle.used(permit, clock, chunk.as_ref().map_or(0, |chunk| chunk.data.len()));
        Some(chunk)
    }
}

/// A chunk that a peer has requested.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkRequest {
    pub(super) to: NodeId,
    pub(super) upto: Slot,
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
}

/// A cancellation token for background jobs.
#[derive(Clone, Debug, Default)]
pub(super) struct Cancel(watch::Sender<bool>);

impl Cancel {
    pub(super) fn cancel(&self) {
        self.0.send_replace(true);
    }

    async fn cancelled(&self) {
        // Cannot fail, since `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|cancelled| *cancelled).await;
    }

    fn check(&self) -> io::Result<()> {
        if *self.0.borrow() { Err(io::Error::other("the node is stopping")) } else { Ok(()) }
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
pub(super) fn call<T>(call: impl FnOnce() -> Result<T, SnapshotError>) -> Result<T, SnapshotError> {
    caught("the snapshot store or the snapshot source panicked", call)
        .unwrap_or_else(|why| Err(SnapshotError::Panicked(why)))
}

/// Saves a frozen state and verifies it by reading it back, since the log entries that it covers will be
/// trimmed. Returns its size in bytes.
pub(super) fn save(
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
pub(super) fn save_checkpoint(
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

/// Replaces a machine's state with a snapshot. On error the machine is dropped, since its state is undefined.
pub(super) fn restore(
    store: &dyn SnapshotStore,
    own: Provenance,
    upto: Slot,
    mut machine: Box<dyn AnyMachine>,
    cancel: &Cancel,
) -> Result<Box<dyn AnyMachine>, String> {
    caught("restore panicked", || {
        let inner = store.open(own.group, upto).map_err(|error| error.to_string())?;
        let mut from = Cancellable { inner, cancel: cancel.clone() };
        recovery::restore(&mut *machine, own, upto, &mut from).map_err(|error| error.to_string())
    })??;
    Ok(machine)
}

/// When the rate limit for snapshot transfers applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Throttled {
    Always,
    /// A chunk counts against the limit only if the node has served a request since the previous chunk.
    UnderLoad,
}

/// Rate-limits all snapshot transfers of a node. Chunks are read one at a time in request order, and each
/// delays the next in proportion to its size.
#[derive(Debug)]
pub(super) struct Throttle {
    /// 0 means unlimited.
    bytes_per_second: u64,
    when: Throttled,
    /// Whether the node has served a request since the last chunk.
    has_served: AtomicBool,
    free_at: Mutex<Time>,
}

impl Throttle {
    fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            when: Throttled::Always,
            has_served: false.into(),
            free_at: Mutex::default(),
        }
    }

    pub(super) fn note_request(&self) {
        // Skip redundant stores: each would invalidate a cache line that the threads of all groups share.
        if !self.has_served.load(Relaxed) {
            self.has_served.store(true, Relaxed);
        }
    }

    /// Waits for permission to read a chunk. Without a limit, returns `None` immediately.
    async fn permit(&self, clock: Clock) -> Option<MutexGuard<'_, Time>> {
        if self.bytes_per_second == 0 {
            return None;
        }
        let free_at = self.free_at.lock().await;
        // Sleep only if necessary: even with a deadline in the past, a sleep can last until the next timer
        // tick.
        if *free_at > clock.now() {
            sleep_until(clock.instant_of(*free_at)).await;
        }
        Some(free_at)
    }

    /// Returns a permit and charges it for `bytes`.
    fn used(&self, permit: Option<MutexGuard<'_, Time>>, clock: Clock, bytes: usize) {
        let is_charged = self.has_served.swap(false, Relaxed) || self.when == Throttled::Always;
        if let Some(mut free_at) = permit.filter(|_| is_charged) {
            // `Config::check` ensures that one chunk takes at most a second.
            *free_at = clock.now().plus(Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_rate_limit_and_idle_time_earns_no_credit() {
        let began = Instant::now();
        let clock = Clock { origin: began };
        let throttle = Throttle::new(1_000);
        for (bytes, begins_at) in [(100, 0), (500, 100), (0, 600), (100, 600), (1, 700)] {
            let permit = throttle.permit(clock).await;
            assert_eq!(began.elapsed(), Duration::from_millis(begins_at));
            throttle.used(permit, clock, bytes);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let idle = began.elapsed();
        throttle.used(throttle.permit(clock).await, clock, 100);
        assert_eq!(began.elapsed(), idle);
        throttle.used(throttle.permit(clock).await, clock, 100);
        assert_eq!(began.elapsed(), idle + Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_under_load_charges_only_chunks_that_follow_a_request() {
        let began = Instant::now();
        let clock = Clock { origin: began };
        let throttle = Throttle { when: Throttled::UnderLoad, ..Throttle::new(1_000) };
        for (has_served, begins_at) in
            [(false, 0), (false, 0), (true, 0), (true, 100), (false, 200), (true, 200)]
        {
            let permit = throttle.permit(clock).await;
            assert_eq!(began.elapsed(), Duration::from_millis(begins_at));
            if has_served {
                throttle.note_request();
            }
            throttle.used(permit, clock, 100);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_rate_limit_transfers_never_wait() {
        let clock = Clock { origin: Instant::now() };
        let throttle = Throttle::new(0);
        let one = throttle.permit(clock).await;
        let other = throttle.permit(clock).await;
        throttle.used(one, clock, usize::MAX);
        throttle.used(other, clock, usize::MAX);
        assert_eq!(clock.now(), Time::default());
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_read_releases_the_throttle() {
        let clock = Clock { origin: Instant::now() };
        let config = Config { max_snapshot_bytes_per_second: 1, ..Config::default() };
        let snapshots =
            NodeSnapshots::new(Arc::new(crate::MemorySnapshots::new()), &config, Throttled::Always);
        snapshots.throttle.used(snapshots.throttle.permit(clock).await, clock, 1_000);
        let request = ChunkRequest { to: NodeId(2), upto: Slot(1), offset: 0, max_bytes: 1 };
        let cancel = Cancel::default();
        let waits = snapshots.read_chunk(clock, GroupId(1), request, cancel.clone());
        let (chunk, ()) = tokio::join!(waits, async { cancel.cancel() });
        assert!(chunk.is_none());
        assert!(snapshots.throttle.free_at.try_lock().is_ok());
    }
}
