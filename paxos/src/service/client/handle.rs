//! The one handle of a service.

use std::{boxed::Box, fmt, marker::PhantomData, sync::Arc};

use super::{
    endpoint::Endpoint,
    leader_history::LeaderHistory,
    queries::Queries,
    session::{Pending, Session},
    watch::Watch,
};
use crate::{
    error::ProposeError,
    node::Read,
    service::{
        error::{Error, decode_answer, rejected},
        machine::{
            format::{Query, split_positioned},
            idempotency::{IdempotencyKey, Refusal},
            position::Position,
        },
    },
    sessions::Batcher,
    support::{small_bytes::SmallBytes, unwind::caught},
    typed::{
        Service, TypedError, check_command, decode_reply, encode_query, encode_small_query, fingerprint,
    },
};

/// Sends commands and queries to the replicated service `S`.
///
/// In a node, get one from [`Replica::handle`](crate::service::Replica::handle), and in another process from
/// `paxos_transports::client::connect`. Clones are cheap, and any number of requests may run concurrently.
pub struct Handle<S> {
    pub(super) route: Arc<Route>,
    service: PhantomData<fn(S)>,
}

pub(super) struct Route {
    pub(super) endpoint: Arc<dyn Endpoint>,
    /// What the endpoint would use for a call. Going there directly saves allocations, and a replica on this node
    /// need not decode the command again to find its version.
    session: Option<Arc<Session>>,
    /// The same for the queries of a replica on this node.
    queries: Option<Queries>,
}

impl Route {
    #[inline]
    pub(super) fn submit(&self, command: SmallBytes, version: u32) -> Result<Pending<'_>, Error> {
        match &self.session {
            Some(session) => session.submit(command, version),
            None => Ok(Pending::Other(self.endpoint.call(command.into()))),
        }
    }
}

/// A handle whose calls go straight to the `batcher` of `endpoint`.
pub fn batched_handle<S: Service>(
    endpoint: impl Endpoint,
    batcher: Batcher,
    leaders: Arc<LeaderHistory>,
) -> Handle<S> {
    let session = Session { batcher, leaders, announce: Box::new(|_| Ok(())) };
    Handle::with_route(Arc::new(endpoint), Some(Arc::new(session)), None)
}

/// For a server that passes on encoded requests.
pub fn endpoint<S>(handle: &Handle<S>) -> Arc<dyn Endpoint> {
    handle.route.endpoint.clone()
}

impl<S: Service> Handle<S> {
    /// A handle that sends its requests to `endpoint`.
    pub fn new(endpoint: impl Endpoint) -> Self {
        Self::with_route(Arc::new(endpoint), None, None)
    }

    pub(crate) fn with_route(
        endpoint: Arc<dyn Endpoint>,
        session: Option<Arc<Session>>,
        queries: Option<Queries>,
    ) -> Self {
        Self { route: Arc::new(Route { endpoint, session, queries }), service: PhantomData }
    }

    /// Executes a command exactly once, and returns its reply when it is durable on a majority.
    ///
    /// The command is retried through elections and crashes, by default for 10 s. If the future is dropped, the
    /// command may still be executed.
    ///
    /// Concurrent calls are independent: one may be executed although an earlier one fails, and a query may
    /// miss a call that has not returned. Those that are executed keep the order of their first polls. For
    /// more, use a [pipeline](Self::pipeline).
    pub fn call(
        &self,
        command: &S::Command,
    ) -> impl Future<Output = Result<S::Reply, Error>> + Send + use<S> {
        let route = self.route.clone();
        let encoded = Self::encode(command);
        async move {
            let reply = encoded.and_then(|(command, version)| route.submit(command, version))?;
            Self::decode(&reply.await?)
        }
    }

    /// Like [`call`](Self::call), for a client that retries by itself, as over HTTP. While the service retains `key`, a repeat
    /// through any node gets the first reply, and another command with that key is [rejected](Error::is_key_reused). So every error is safe to retry.
    /// With `None`, this is `call`. The limits are in `paxos/book/library/calls.md#idempotency-keys`.
    pub fn call_with_key<K: Into<Option<IdempotencyKey>>>(
        &self,
        key: K,
        command: &S::Command,
    ) -> impl Future<Output = Result<S::Reply, Error>> + Send + use<S, K> {
        let route = self.route.clone();
        let key = key.into();
        let encoded = Self::encode(command).map(|(bytes, version)| {
            let Some(key) = &key else { return (bytes, version) };
            let canonical = fingerprint::encode(command).map_or(bytes, SmallBytes::Shared);
            let keyed = key.prepend_to(&canonical, fingerprint::of_type(command).unwrap_or_default());
            (SmallBytes::Shared(keyed), version)
        });
        async move {
            let (command, version) = encoded?;
            let reply = match route.submit(command.clone(), version)?.await {
                // Only the session has lost it.
                Err(Error::ReplyLost) if key.is_some() => {
                    let repeat = async { route.submit(command, version)?.await };
                    repeat.await.map_err(|_| Error::ReplyLost)?
                }
                reply => reply?,
            };
            Refusal::check(&reply).and_then(|()| Self::decode(&reply))
        }
    }

    /// Also returns the version that the command needs.
    pub(super) fn encode(command: &S::Command) -> Result<(SmallBytes, u32), Error> {
        let (bytes, decoded) = check_command(command).map_err(rejected)?;
        Ok((
            bytes,
            caught("checking the command panicked", || S::version_of(&decoded)).map_err(Error::rejected)?,
        ))
    }

    pub(super) fn decode(reply: &[u8]) -> Result<S::Reply, Error> {
        decode_reply(reply).map_err(|error| match error {
            TypedError::Propose(ProposeError::ReplyLost(_)) => Error::ReplyLost,
            error => rejected(error),
        })
    }

    /// Answers a query from a state that includes every command that was acknowledged before the call.
    ///
    /// Like a command, it is retried through elections, by default for 10 s. A query that has started is not interrupted.
    pub fn query(&self, query: &S::Query) -> impl Future<Output = Result<S::Answer, Error>> + Send + use<S> {
        self.query_with(Read::Linearizable, query)
    }

    /// Like [`query`](Self::query), with another consistency level.
    pub fn query_with(
        &self,
        read: Read,
        query: &S::Query,
    ) -> impl Future<Output = Result<S::Answer, Error>> + Send + use<S> {
        let route = self.route.clone();
        let query = encode_small_query(query).map_err(rejected);
        async move {
            let answer = match &route.queries {
                Some(queries) => queries.ask(read, query.as_ref().map_err(Error::clone)?).await?,
                None => SmallBytes::Shared(route.endpoint.query(read, query?.into()).await?),
            };
            decode_answer(&answer)
        }
    }

    /// Like [`query`](Self::query). A [`Feed`](crate::service::Feed) after the position returns exactly the commands that the answer
    /// lacks. The node's commands wait while this query runs, even in a SQLite service.
    pub fn query_with_position(
        &self,
        query: &S::Query,
    ) -> impl Future<Output = Result<(S::Answer, Position), Error>> + Send + use<S> {
        let endpoint = endpoint(self);
        let query = encode_query(query).map_err(rejected);
        async move {
            Self::require_feed()?;
            let answer = endpoint.query(Read::Linearizable, Query::Positioned(&query?).encode()).await?;
            let is_older = || Error::Unavailable("the node runs a release that returns no positions".into());
            let (position, answer) = split_positioned(&answer).ok_or_else(is_older)?;
            Ok((decode_answer(answer)?, position))
        }
    }

    /// Follows the answer to a query, without polling. Give it a [topic](Service::topic) if there are many watches.
    pub fn watch(&self, query: &S::Query) -> Watch<S> {
        Watch::new(endpoint(self), encode_query(query).map_err(rejected))
    }

    /// Returns the first answer of a new [watch](Self::watch) that satisfies `condition`, or its first error.
    pub fn wait_for<F: FnMut(&S::Answer) -> bool + Send>(
        &self,
        query: &S::Query,
        mut condition: F,
    ) -> impl Future<Output = Result<S::Answer, Error>> + Send + use<S, F> {
        let mut watch = self.watch(query);
        async move {
            loop {
                let answer = watch.next().await?;
                if condition(&answer) {
                    return Ok(answer);
                }
            }
        }
    }

    pub(super) fn require_feed() -> Result<(), Error> {
        if S::FEED_BYTES == 0 {
            return Err(Error::Rejected("the service has no feed; set its `FEED_BYTES`".into()));
        }
        Ok(())
    }
}

impl<S> Clone for Handle<S> {
    fn clone(&self) -> Self {
        Self { route: self.route.clone(), service: PhantomData }
    }
}

impl<S> fmt::Debug for Handle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}
