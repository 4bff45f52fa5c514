//! What a `kvstore` node needs from its machine, in addition to what every node needs.

use std::{io, path::Path, time::Duration};

use futures_util::future::BoxFuture;
use kvstore_blobs::Engine;
use paxos::plugins::Plugins;
use paxos_server::internal;
pub(crate) use paxos_server::{
    internal::System,
    platform::{Stage, Startup},
};
use tokio::task::JoinError;

use crate::{
    net::{Client, ClientError},
    settings::cgroup,
    values::ValueStore,
};

/// The machine of one node, which a simulation replaces.
pub(crate) trait Platform: internal::Platform {
    /// The plug-ins that the program has registered.
    fn plugins(&self) -> Plugins {
        Plugins::default()
    }

    /// The bytes above which the process is killed or throttled; `None` if there is no limit.
    fn memory_limit(&self) -> io::Result<Option<u64>>;

    /// The memory that counts toward [`memory_limit`](Self::memory_limit).
    fn resident_bytes(&self) -> Option<u64>;

    /// Opens or creates a value store with a cache of `capacity` bytes. Blocks.
    fn open_values(&self, engine: Engine, directory: &Path, capacity: u64) -> io::Result<ValueStore>;

    /// Connects to the client port of a node.
    fn connect<'a>(
        &'a self,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Client, ClientError>>;
}

impl dyn Platform {
    /// Runs `job` where it may block. Fails if it panics.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        (self as &dyn internal::Platform).blocking(job).await
    }
}

impl Platform for System {
    fn plugins(&self) -> Plugins {
        self.0
    }

    fn memory_limit(&self) -> io::Result<Option<u64>> {
        cgroup::read_memory_limit()
    }

    fn resident_bytes(&self) -> Option<u64> {
        cgroup::anonymous_bytes()
    }

    fn open_values(&self, engine: Engine, directory: &Path, capacity: u64) -> io::Result<ValueStore> {
        ValueStore::open(engine, directory, capacity)
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Client, ClientError>> {
        Box::pin(Client::connect(address, timeout))
    }
}
