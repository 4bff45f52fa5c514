//! The [`Platform`] of a simulated node.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::BoxFuture;
use kvstore_blobs::Engine;
use kvstore_engine::ValueCache;
use paxos::{
    SnapshotError, SnapshotStore, Storage, StorageError, Transport, TransportError,
    internal::directory::DiskSpace, storage::Owner,
};
use paxos_backends::{Backend, Memory};
use paxos_server::internal::{self, Answer, CONNECT_TIMEOUT, Listener};
use paxos_transports::tcp::{Introduction, Security, TcpConfig};
use tokio::{task::JoinHandle, time::sleep};

use super::{
    process::Process,
    stores::{Blobs, Log, Snapshots},
};
use crate::{
    net::{Acceptor, Client, ClientError, Duplex},
    planted::{self, Bug},
    platform::{Platform, Startup},
    simulation::{network::Port, world::pause},
    values::ValueStore,
};

impl Process {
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

impl internal::Platform for Process {
    fn wall_clock(&self) -> SystemTime {
        UNIX_EPOCH + self.machine.unix_time()
    }

    fn simulated_monotonic_clock(&self) -> Option<Duration> {
        Some(self.machine.clocks.monotonic(self.machine.world.trace.elapsed()))
    }

    fn offload(&self, job: Box<dyn FnOnce() + Send>) -> JoinHandle<()> {
        let process = self.clone();
        tokio::spawn(async move {
            // The end of a process releases the job's file locks.
            let run = async {
                process.disk_delay().await;
                job();
            };
            if process.ended.run_until_cancelled(run).await.is_none() {
                std::future::pending::<()>().await;
            }
        })
    }

    fn allows_threads(&self) -> bool {
        false
    }

    fn admit_store_request(&self) -> io::Result<()> {
        let (why, situation) = match self.machine.rejected_percent.load(Relaxed) {
            100 => ("AccessDenied", "the object store denies a request"),
            percent @ 1.. if fastrand::u64(..100) < percent => {
                ("SlowDown", "the object store throttles a request")
            }
            _ => return Ok(()),
        };
        self.machine.world.reach(situation);
        Err(io::Error::other(why))
    }

    fn adapt(&self, config: &mut paxos::node::Config) {
        config.storage_thread = false;
        // Even the small state of a simulation takes many chunks, and time, to transfer.
        config.replica.snapshot_chunk_bytes = 4 << 10;
        config.replica.max_laggard_entries = 20;
        config.max_snapshot_bytes_per_second = 256 << 10;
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
        _: Startup,
    ) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
        Ok(Box::new(Snapshots(self.clone())))
    }

    fn listen(&self, address: &str, _: Option<Acceptor>) -> io::Result<(Box<dyn Listener>, SocketAddr)> {
        let local = address.parse().map_err(io::Error::other)?;
        Ok((self.machine.world.network.listen(self.machine.node, address), local))
    }

    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            let node = self.reach(Port::Http, address, CONNECT_TIMEOUT).await?;
            Ok(Box::new(self.machine.world.network.connect(node, Port::Http)?) as _)
        })
    }

    fn bind_peers(
        &self,
        Owner { cluster, node }: Owner,
        config: TcpConfig,
        _: Security,
    ) -> Result<Box<dyn Transport>, TransportError> {
        Ok(self.machine.world.network.bind_peers(Introduction { cluster, node, text: config.introduction }))
    }

    fn who_is_at<'a>(
        &'a self,
        _: &'a Security,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, io::Result<Answer>> {
        Box::pin(async move {
            let node = self.reach(Port::Peer, address, timeout).await?;
            if planted::is(Bug::RestoreRunsBesideCluster) && self.machine.node == 1 {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let introduction = self.machine.world.network.introduction(node);
            Ok(introduction.ok_or(io::ErrorKind::ConnectionRefused)?.into())
        })
    }
}

impl Platform for Process {
    fn memory_limit(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    fn resident_bytes(&self) -> Option<u64> {
        None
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

    fn connect<'a>(
        &'a self,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Client, ClientError>> {
        Box::pin(async move {
            let node = self.reach(Port::Resp, address, timeout).await;
            let end = node.and_then(|node| self.machine.world.network.connect(node, Port::Resp));
            let end = end.map_err(|cause| ClientError::Connect { address: address.to_owned(), cause })?;
            Ok(Client::over(Box::new(end), address, timeout))
        })
    }
}
