//! Routes requests to the shards of a service.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, future::OptionFuture};
use paxos::{
    ClusterId, GroupId, Read,
    service::{Change, Cursor, Endpoint, Error, Feed, FeedError, Handle, Position, UnavailableCause},
    typed::Service,
};
use paxos_transports::{
    client::{Client, ClientConfig},
    internal::{Keyed as _, Keyring, spawn_client},
};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use crate::{
    draining::Draining,
    failure::{Failure, Result},
    net::Certificates,
};

/// The group in which a [`Server`](crate::Server) runs its service, or the first shard of it.
pub const GROUP: GroupId = GroupId(1);

/// The group that holds the placement map.
pub(crate) const HOME: GroupId = GroupId(0);

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The handles of a [sharded](crate::Server::sharded) service. Clones are cheap.
///
/// Each handle connects to its shard's leader on first use, and follows the shard when it moves.
pub struct Shards<S>(Arc<[Handle<S>]>);

impl<S: Service> Shards<S> {
    /// `configs` must not be empty.
    pub(crate) fn new(configs: Vec<ClientConfig>, draining: Option<&Draining>) -> Self {
        Self(configs.into_iter().map(|config| Handle::new(Lazy::new(config, draining.cloned()))).collect())
    }

    /// `handles` must not be empty.
    #[cfg(feature = "testing")]
    pub(crate) fn of(handles: Vec<Handle<S>>) -> Self {
        Self(handles.into())
    }

    /// The shard that owns `key`, such as a tenant's name: the one at the index `CRC-32C(key) % count` in
    /// [`all`](Self::all).
    pub fn get(&self, key: impl AsRef<[u8]>) -> &Handle<S> {
        &self.0[crc32c::crc32c(key.as_ref()) as usize % self.0.len()]
    }

    /// All shards, for a request to each of them or for a mapping of your own. Index 0 is group 1.
    pub fn all(&self) -> &[Handle<S>] {
        &self.0
    }

    /// The [feeds](Feed) of all shards, each after the position that `after` returns for its index. Needs a tokio
    /// runtime.
    pub fn feed(&self, mut after: impl FnMut(usize) -> Position) -> ShardFeed<S>
    where
        S::Command: Send,
        S::Reply: Send,
    {
        let (sender, changes) = mpsc::channel(self.0.len());
        let mut tasks = JoinSet::new();
        for (index, handle) in self.0.iter().enumerate() {
            let mut feed = Feed::new(handle, after(index));
            let sender = sender.clone();
            tasks.spawn(
                async move {
                    loop {
                        let change = feed.next().await;
                        let has_failed = !matches!(change, Ok(_) | Err(FeedError::Undecodable(_)));
                        let _ = sender.send((index, change)).await;
                        if has_failed {
                            sleep(RETRY_DELAY).await;
                        }
                    }
                }
                .boxed(),
            );
        }
        ShardFeed { changes, tasks }
    }
}

type Outcome<S> = (usize, Result<Change<S>, FeedError>);

/// The changes of all [`Shards`]. Those of one shard are in order; different shards are not ordered.
pub struct ShardFeed<S: Service> {
    changes: mpsc::Receiver<Outcome<S>>,
    tasks: JoinSet<()>,
}

impl<S: Service> ShardFeed<S> {
    /// Waits for the next change or error, and returns it with the index of its shard. After an error, that shard is
    /// tried again a second later, and the others continue. Cancel safe.
    pub async fn next(&mut self) -> Outcome<S> {
        self.changes.recv().await.expect("there is a shard, and its task never ends")
    }
}

impl<S: Service> fmt::Debug for ShardFeed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardFeed").field("shards", &self.tasks.len()).finish_non_exhaustive()
    }
}

impl<S> Clone for Shards<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> fmt::Debug for Shards<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("count", &self.0.len()).finish()
    }
}

/// How a client reaches the groups of a cluster.
pub(crate) struct Dialer<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) seeds: Vec<String>,
    /// The certificate to present, and the name to expect instead of a node's host.
    pub(crate) tls: Option<(&'a Certificates, Option<String>)>,
    pub(crate) keyring: Keyring,
}

impl Dialer<'_> {
    pub(crate) fn group(&self, group: GroupId) -> Result<ClientConfig> {
        let config = ClientConfig::new(self.cluster, group, &self.seeds).with_keyring(self.keyring.clone());
        match &self.tls {
            Some((own, name)) => own.secure_client(config, name.clone()).map_err(Failure::usage),
            None => Ok(config),
        }
    }

    pub(crate) fn shards(&self, count: u16) -> Result<Vec<ClientConfig>> {
        (1..=count).map(|group| self.group(GroupId(group.into()))).collect()
    }
}

/// Connects on first use, because a process may never use most shards.
pub(crate) struct Lazy {
    config: ClientConfig,
    client: OnceLock<Client>,
    /// The shutdown signal of the node in which this runs, if any.
    draining: Option<Draining>,
}

impl Lazy {
    pub(crate) const fn new(config: ClientConfig, draining: Option<Draining>) -> Self {
        Self { config, client: OnceLock::new(), draining }
    }

    fn client(&self) -> &Client {
        self.client.get_or_init(|| spawn_client(self.config.clone()))
    }
}

#[async_trait]
impl Endpoint for Lazy {
    async fn call(&self, command: Bytes) -> Result<Bytes, Error> {
        Endpoint::call(self.client(), command).await
    }

    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error> {
        Endpoint::query(self.client(), read, query).await
    }

    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), Error> {
        tokio::select! {
            biased;
            Some(()) = OptionFuture::from(self.draining.clone().map(Draining::wait)) => {
                Err(Error::unavailable(UnavailableCause::Stopped, "this node is shutting down"))
            }
            outcome = self.client().watch(query, after) => outcome,
        }
    }
}
