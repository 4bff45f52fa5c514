//! The one handle of a service.

use std::{boxed::Box, fmt, format, marker::PhantomData, string::ToString, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use super::error::Error;
use crate::{
    error::ProposeError,
    node::Read,
    typed::{Service, TypedError, decode_reply, encode_command, encode_query},
};

/// The way from a [`Handle`] to its service, for encoded requests. Implement it to reach the service over a
/// protocol of your own.
#[async_trait]
pub trait Endpoint: Send + Sync + 'static {
    /// Executes a command at most once, retrying through failures.
    async fn call(&self, command: Bytes) -> Result<Bytes, Error>;

    /// Answers a query.
    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error>;
}

/// Sends commands and queries to the replicated service `S`.
///
/// In a node, get one from [`Replica::handle`](super::Replica::handle), and in another process from
/// `paxos_transports::client::connect`. Clones are cheap, and any number of requests may run concurrently.
pub struct Handle<S> {
    pub(super) endpoint: Arc<dyn Endpoint>,
    service: PhantomData<fn(S)>,
}

impl<S: Service> Handle<S> {
    /// A handle that sends its requests to `endpoint`.
    pub fn new(endpoint: impl Endpoint) -> Self {
        Self { endpoint: Arc::new(endpoint), service: PhantomData }
    }

    /// Executes a command exactly once, and returns its reply when it is durable on a majority.
    ///
    /// The command is retried through elections and crashes, by default for 10 s. Concurrent commands may execute
    /// in any order. If the future is dropped, the command may still be executed.
    pub fn call(
        &self,
        command: &S::Command,
    ) -> impl Future<Output = Result<S::Reply, Error>> + Send + use<S> {
        let (endpoint, command) = (self.endpoint.clone(), encode_command(command).map_err(rejected));
        async move {
            decode_reply(&endpoint.call(command?).await?).map_err(|error| match error {
                TypedError::Propose(ProposeError::ReplyLost(_)) => Error::ReplyLost,
                error => rejected(error),
            })
        }
    }

    /// Answers a query from a state that includes every command that was acknowledged before the call.
    pub fn query(&self, query: &S::Query) -> impl Future<Output = Result<S::Answer, Error>> + Send + use<S> {
        self.query_with(Read::Linearizable, query)
    }

    /// Like [`query`](Self::query), with another consistency level.
    pub fn query_with(
        &self,
        read: Read,
        query: &S::Query,
    ) -> impl Future<Output = Result<S::Answer, Error>> + Send + use<S> {
        let (endpoint, query) = (self.endpoint.clone(), encode_query(query).map_err(rejected));
        async move {
            decode_reply(&endpoint.query(read, query?).await?).map_err(|error| match error {
                TypedError::Propose(ProposeError::ReplyLost(why)) => {
                    Error::Rejected(format!("cannot decode the answer: {why}"))
                }
                error => rejected(error),
            })
        }
    }
}

fn rejected(error: TypedError) -> Error {
    Error::Rejected(error.to_string())
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { endpoint: self.endpoint.clone(), service: PhantomData }
    }
}

impl<S> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}
