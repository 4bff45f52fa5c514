//! The [`Platform`] of a simulated node.

use std::{
    future::pending,
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::BoxFuture;
use kvstore_blobs::Engine;
use kvstore_engine::ValueCache;
use paxos::{
    SnapshotError, SnapshotStore, Storage, StorageError, Transport, TransportError, directory::DiskSpace,
    storage::Owner,
};
use paxos_backends::{Backend, Memory};
use paxos_transports::tcp::{Introduction, Security, TcpConfig};
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    disk::Disk,
    stores::{Blobs, Log, Snapshots},
};
use crate::{
    net::{Acceptor, Client, ClientError, Listener},
    platform::{Answer, Platform, Startup},
    simulation::{
        network::Port,
        world::{World, pause},
    },
    values::ValueStore,
};

/// The Unix time at which every run starts.
const START_MILLIS: u64 = 1_800_000_000_000;

#[derive(Debug)]
pub(in crate::simulation) struct Machine {
    pub(super) world: Arc<World>,
    node: u64,
    /// How far the wall clock is ahead.
    pub(in crate::simulation) skew_millis: AtomicI64,
    /// The most that a disk access takes in addition to the usual.
    pub(in crate::simulation) disk_delay_millis: AtomicU64,
}

impl Machine {
    pub(in crate::simulation) fn new(world: Arc<World>, node: u64) -> Self {
        Self { world, node, skew_millis: AtomicI64::new(0), disk_delay_millis: AtomicU64::new(0) }
    }

    pub(super) fn unix_time(&self) -> Duration {
        Duration::from_millis(START_MILLIS.saturating_add_signed(self.skew_millis.load(Relaxed)))
            + self.world.elapsed()
    }

    pub(super) fn trace(&self, kind: &str, bytes: &[u8]) {
        self.world.trace(self.node, kind, bytes);
    }
}

/// One run of a node, from its start to its exit or crash.
#[derive(Clone, Debug)]
pub(in crate::simulation) struct Process {
    pub(super) machine: Arc<Machine>,
    pub(super) disk: Arc<Disk>,
    ended: CancellationToken,
    has_found_disk_full: Arc<AtomicBool>,
}

impl Process {
    pub(in crate::simulation) fn new(machine: Arc<Machine>, disk: Arc<Disk>) -> Self {
        Self { machine, disk, ended: CancellationToken::new(), has_found_disk_full: Arc::default() }
    }

    /// Cuts the process off from the disk and the network.
    pub(in crate::simulation) async fn end(&self) {
        self.ended.cancel();
        self.machine.world.network.unplug(self.machine.node).await;
    }

    pub(in crate::simulation) fn has_found_disk_full(&self) -> bool {
        self.has_found_disk_full.load(Relaxed)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Takes the time of a disk access. Never returns once the process has ended.
    pub(super) async fn disk_delay(&self) {
        let millis = fastrand::u64(..=1 + self.machine.disk_delay_millis.load(Relaxed));
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        if self.has_ended() {
            pending::<()>().await;
        }
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        if self.has_ended() {
            return Err(io::Error::other("the process has ended"));
        } else if self.disk.is_full() {
            self.machine.world.reach("a write finds the disk full");
            self.has_found_disk_full.store(true, Relaxed);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The node that has `port` at `address`, unless a partition is in the way.
    async fn reach(&self, port: Port, address: &str, timeout: Duration) -> io::Result<u64> {
        pause(1..3).await;
        let node = port.node_at(address).ok_or(io::ErrorKind::ConnectionRefused)?;
        if self.has_ended() || self.machine.world.network.is_partitioned(self.machine.node, node) {
            sleep(timeout).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(node)
    }
}

impl Platform for Process {
    fn wall_clock(&self) -> SystemTime {
        UNIX_EPOCH + self.machine.unix_time()
    }

    fn offload(&self, job: Box<dyn FnOnce() + Send>) -> JoinHandle<()> {
        let process = self.clone();
        tokio::spawn(async move {
            process.disk_delay().await;
            job();
        })
    }

    fn adapt(&self, config: &mut paxos::node::Config) {
        config.storage_thread = false;
        // Even the small state of a simulation takes many chunks, and time, to transfer.
        config.replica.snapshot_chunk_bytes = 4 << 10;
        config.replica.max_laggard_entries = 20;
        config.max_snapshot_bytes_per_second = 256 << 10;
    }

    fn memory_limit(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    fn resident_bytes(&self) -> Option<u64> {
        None
    }

    fn disk_space(&self, _: &Path) -> Option<DiskSpace> {
        Some(self.disk.space())
    }

    fn open_log(&self, _: Backend, _: &Path, owner: Owner) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(Log(self.clone(), Memory::open(&self.disk.log, owner)?)))
    }

    fn open_snapshots(
        &self,
        _: &Path,
        _: usize,
        _: Arc<Startup>,
    ) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
        Ok(Box::new(Snapshots(self.clone())))
    }

    /// The capacity is the plan's, because `--value-cache` cannot be as small as a simulation's data.
    fn open_values(&self, engine: Engine, directory: &Path, _: u64) -> io::Result<ValueStore> {
        let blobs = Blobs::new(self.clone(), self.disk.open_blobs(directory)?);
        let capacity = self.machine.world.plan.value_cache(self.machine.node).unwrap_or_default();
        let cache = ValueCache::without_threads(blobs.clone(), capacity);
        let maintained = cache.clone();
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(async move {
            loop {
                pause(if matches!(maintained.maintain(), Ok(true)) { 1..5 } else { 10..250 }).await;
            }
        }));
        Ok(ValueStore::new(engine, blobs, cache))
    }

    fn listen(&self, address: &str, _: Option<Acceptor>) -> io::Result<(Box<dyn Listener>, SocketAddr)> {
        let local = address.parse().map_err(io::Error::other)?;
        Ok((self.machine.world.network.listen(self.machine.node, address), local))
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Client, ClientError>> {
        Box::pin(async move {
            let node = self.reach(Port::Resp, address, timeout).await;
            let end = node.and_then(|node| self.machine.world.connect(node, Port::Resp));
            let end = end.map_err(|cause| ClientError::Connect { address: address.to_owned(), cause })?;
            Ok(Client::over(Box::new(end), address, timeout))
        })
    }

    fn bind_peers(
        &self,
        Owner { cluster, node }: Owner,
        config: TcpConfig,
        _: Security,
    ) -> Result<Box<dyn Transport>, TransportError> {
        Ok(self.machine.world.bind_peers(Introduction { cluster, node, text: config.introduction }))
    }

    fn who_is_at<'a>(
        &'a self,
        _: &'a Security,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, io::Result<Answer>> {
        Box::pin(async move {
            let node = self.reach(Port::Peer, address, timeout).await?;
            let introduction = self.machine.world.network.introduction(node);
            Ok(Answer { introduction: introduction.ok_or(io::ErrorKind::ConnectionRefused)?, run: None })
        })
    }
}
