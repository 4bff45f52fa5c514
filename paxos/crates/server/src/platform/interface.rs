//! The interface between a node and its machine.

use std::{
    any::Any,
    fmt::Debug,
    io,
    net::SocketAddr,
    panic::RefUnwindSafe,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::BoxFuture;
use paxos::{
    SnapshotError, SnapshotStore, Storage, StorageError, Transport, internal::directory::DiskSpace,
    storage::Owner, transport::TransportError,
};
use paxos_backends::Backend;
use paxos_transports::tcp::{Introduction, RunId, Security, TcpConfig};
use tokio::{
    sync::oneshot,
    task::{JoinError, JoinHandle},
};

use super::startup::Startup;
use crate::net::{Acceptor, Duplex, Listener};

/// The process behind a peer port.
#[derive(Debug)]
pub struct Answer {
    pub(crate) introduction: Introduction,
    /// `None` if the process does not report one.
    pub(crate) run: Option<Run>,
}

impl From<Introduction> for Answer {
    fn from(introduction: Introduction) -> Self {
        Self { introduction, run: None }
    }
}

/// Distinguishes processes that were started from copies of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    Tcp(RunId),
    Plugin(u64),
}

/// The machine of one node.
pub trait Platform: Debug + Send + Sync + RefUnwindSafe {
    /// The wall clock, which may be wrong and may jump.
    fn wall_clock(&self) -> SystemTime;

    /// The wall clock as the time since 1970; zero if it is earlier.
    fn unix_time(&self) -> Duration {
        self.wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// A simulated monotonic clock for heartbeats and cluster time. Its origin does not matter.
    fn simulated_monotonic_clock(&self) -> Option<Duration> {
        None
    }

    /// Runs a job that may block, outside the event loop.
    fn offload(&self, job: Box<dyn FnOnce() + Send>) -> JoinHandle<()>;

    /// Whether background work may have a runtime of its own.
    fn allows_threads(&self) -> bool {
        true
    }

    /// Called before each request with which the node maintains its archive. An error fails the request.
    fn admit_store_request(&self) -> io::Result<()> {
        Ok(())
    }

    /// Adapts the configuration of the consensus node, such as its use of threads.
    fn adapt(&self, _: &mut paxos::node::Config) {}

    /// The size of the file system that holds `directory`, if it is known.
    fn disk_space(&self, directory: &Path) -> Option<DiskSpace>;

    /// Whether [`open_log`](Self::open_log) would find an existing log, if that is known. Blocks.
    fn has_log(&self, _directory: &Path) -> Option<bool> {
        None
    }

    /// Creates and locks the data directory, and opens its log. Blocks.
    fn open_log(
        &self,
        backend: Backend,
        directory: &Path,
        owner: Owner,
    ) -> Result<Box<dyn Storage>, StorageError>;

    /// Opens a store that keeps `keep` snapshots per group, and reports its reads to `startup`. Blocks.
    fn open_snapshots(
        &self,
        directory: &Path,
        keep: usize,
        startup: Startup,
    ) -> Result<Box<dyn SnapshotStore>, SnapshotError>;

    /// Binds a port for clients, and returns the address that it got.
    fn listen(&self, address: &str, tls: Option<Acceptor>) -> io::Result<(Box<dyn Listener>, SocketAddr)>;

    /// The address that a listener would be bound to, if that is known. Blocks.
    fn resolve(&self, _address: &str) -> Option<SocketAddr> {
        None
    }

    /// Opens a plaintext connection to another node's HTTP port.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>>;

    /// Binds the peer port of `owner`.
    fn bind_peers(
        &self,
        owner: Owner,
        config: TcpConfig,
        security: Security,
    ) -> Result<Box<dyn Transport>, TransportError>;

    /// Whether a process has bound the peer port at `address`, even if it does not answer yet.
    fn is_listening<'a>(&'a self, _address: &'a str, _timeout: Duration) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Asks a peer port which node it belongs to.
    fn who_is_at<'a>(
        &'a self,
        security: &'a Security,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, io::Result<Answer>>;
}

type Erased = Box<dyn Any + Send>;

impl dyn Platform {
    /// Runs `job` where it may block. Fails if it panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let result = self.erased(Box::new(|| Box::new(job()))).await?;
        Ok(*result.downcast().expect("the job returns a `T`"))
    }

    /// Not generic, so that it is compiled once.
    async fn erased(&self, job: Box<dyn FnOnce() -> Erased + Send>) -> Result<Erased, JoinError> {
        let (sender, result) = oneshot::channel();
        self.offload(Box::new(move || drop(sender.send(job())))).await?;
        Ok(result.await.expect("a job that has returned has sent its result"))
    }
}
