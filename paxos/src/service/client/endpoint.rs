//! The way from a handle to its service.

use std::{
    boxed::Box,
    hash::{DefaultHasher, Hasher as _},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{node::Read, service::error::Error};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The way from a [`Handle`](crate::service::Handle) to its service, for encoded requests. Implement it to reach the service over a
/// protocol of your own. Watches and feeds then poll every 100 ms.
#[async_trait]
pub trait Endpoint: Send + Sync + 'static {
    /// Executes a command at most once, retrying through failures. Calls keep their order only if this does.
    async fn call(&self, command: Bytes) -> Result<Bytes, Error>;

    /// Answers a query.
    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error>;

    /// Without a cursor, this is a linearizable query. With one, it waits until the answer may differ, and need not retry.
    ///
    /// Override it only to pass both arguments on to another endpoint. The default polls.
    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), Error> {
        poll(self, query, after).await
    }
}

/// What a watch has seen. The nodes keep nothing between its requests.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// The epoch of the replica that has answered, or 0.
    pub(crate) epoch: u64,
    /// How many runs that replica had applied at least, and the hash of its answer. `None` for another query.
    pub(crate) seen: Option<(u64, u64)>,
}

/// [`Endpoint::watch`] for a node that cannot wait.
pub async fn poll(
    endpoint: &(impl Endpoint + ?Sized),
    query: Bytes,
    after: Option<Cursor>,
) -> Result<(Bytes, Cursor), Error> {
    if after.is_some_and(|cursor| cursor.seen.is_some()) {
        sleep(POLL_INTERVAL).await;
    }
    Ok((endpoint.query(Read::Linearizable, query).await?, Cursor { epoch: 0, seen: Some((0, 0)) }))
}

pub(crate) fn hash(answer: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(answer);
    hasher.finish()
}
