//! The untyped client: a session that proposes over the current connection.

use std::{fmt, future::ready, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use paxos::{
    NodeId, ProposeError, Read, ReadError, Reason,
    internal::{
        Batcher, Link, Outcomes,
        service::{LeaderHistory, batched_handle, poll},
    },
    service::{self, Cursor, Endpoint, Handle, UnavailableCause},
    sessions::{Command, SessionError},
    transport::Peer,
    typed::Service,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    ClientConfig,
    connection::Connection,
    protocol::Failure,
    routing::{self, Route},
};

/// How long to wait beyond a proposal's timeout for the node to report the outcome. It must be shorter than
/// the grace period of the `Batcher`, which would otherwise cancel the proposal before this client
/// abandons a silent node.
const RESPONSE_GRACE: Duration = Duration::from_millis(50);
/// `Instant` may overflow beyond this.
const MAX_DEADLINE: Duration = Duration::from_hours(24 * 366);
const READ_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Why [`Client::connect`] failed. The message gives the last error for each address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectError(String);

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot connect to the cluster: {}", self.0)
    }
}

impl std::error::Error for ConnectError {}

/// Connects to a service that its nodes offer with [`Server::serve_replica`](super::Server::serve_replica). See
/// [`Client::connect`].
pub async fn connect<S: Service>(config: ClientConfig) -> Result<Handle<S>, ConnectError> {
    let client = Client::connect(config).await?;
    let Client { batcher, leaders, .. } = client.clone();
    Ok(batched_handle(client, batcher, leaders))
}

/// A client of one group, for commands and queries as bytes. See the [module documentation](super).
///
/// Clones share one connection and one session, and any number of requests may run concurrently. Concurrent
/// commands keep [their order](Handle::call) only if the group is a service.
#[derive(Clone, Debug)]
pub struct Client {
    batcher: Batcher,
    remote: Remote,
    leaders: Arc<LeaderHistory>,
    deadline: Duration,
}

impl Client {
    /// Connects to a member of the group. Retries until the deadline, so the nodes may still be starting.
    /// From then on the client reconnects by itself, in a task on the current tokio runtime.
    pub async fn connect(config: ClientConfig) -> Result<Self, ConnectError> {
        if config.seeds.is_empty() {
            return Err(ConnectError("no seed address was given".into()));
        }
        let client = Self::spawn(config);
        client.remote.connection(client.deadline).await.map_err(|why| ConnectError(why.into()))?;
        Ok(client)
    }

    pub(crate) fn spawn(config: ClientConfig) -> Self {
        let options = config.options;
        let leaders = Arc::<LeaderHistory>::default();
        let remote = Remote(routing::spawn(config, leaders.clone()));
        let linked = remote.clone();
        let batcher = Batcher::spawn(options, move |limit| linked.clone().link(limit));
        Self { batcher, remote, leaders, deadline: options.deadline }
    }

    /// Replicates a command and returns the state machine's reply. The command is retried across failures
    /// until the deadline, and takes effect at most once.
    ///
    /// # Errors
    ///
    /// The error says whether the command may have been executed; see [`SessionError::is_definite`].
    pub async fn call(&self, command: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        let began = self.leaders.now();
        self.batcher.call(command.into()).await.map_err(|error| match error {
            SessionError::NotExecuted(ProposeError::Overloaded { .. })
                if self.leaders.has_gap_since(began) =>
            {
                SessionError::NotExecuted(ProposeError::Expired)
            }
            error => error,
        })
    }

    /// Runs a query, and retries it on other nodes until the deadline.
    ///
    /// # Errors
    ///
    /// [`Failed`](ReadError::Failed) and [`TooLarge`](ReadError::TooLarge) are returned at once. At the
    /// deadline, the error of the last attempt is returned.
    pub async fn query(&self, read: Read, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.ask(read, &query.into()).await.map_err(|failure| match failure {
            // Busy readers are the same cause whether the deadline ends an attempt or the pause after one.
            ReadFailure::Error(error) | ReadFailure::Late(error @ ReadError::ReadersBusy) => error,
            ReadFailure::Late(_) => ReadError::Expired,
        })
    }

    async fn ask(&self, read: Read, query: &Bytes) -> Result<Bytes, ReadFailure> {
        self.read(|connection, deadline| connection.read(read.into(), query, deadline)).await
    }

    /// Retries a read on other nodes until the deadline, at which `attempt` must return `None`.
    async fn read<T, F>(&self, attempt: impl Fn(Arc<Connection>, Instant) -> F) -> Result<T, ReadFailure>
    where
        F: Future<Output = Option<Result<T, Failure>>>,
    {
        let deadline = Instant::now() + self.deadline.min(MAX_DEADLINE);
        let remaining = || deadline - Instant::now();
        let mut earlier = None;
        loop {
            let connection = self.remote.connection(remaining()).await.map_err(ReadError::Unreachable)?;
            // A query may be slow, so it has no timeout per attempt. Heartbeats detect a dead node.
            let failure = match attempt(connection.clone(), deadline).await {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(failure)) => failure,
                None => {
                    let error = earlier.unwrap_or(ReadError::Expired);
                    abandon(&connection, error.clone().into());
                    return Err(ReadFailure::Late(error));
                }
            };
            let calls_for_failover = failure.calls_for_failover();
            let error = ReadError::from(failure);
            let pause = match error {
                ReadError::Overloaded { retry_after } => retry_after,
                _ if calls_for_failover => {
                    abandon(&connection, error.clone().into());
                    READ_RETRY_PAUSE
                }
                _ => return Err(error.into()),
            };
            if pause >= remaining() {
                return Err(error.into());
            }
            earlier = Some(error);
            sleep(pause).await;
        }
    }

    /// The error of a read that has run since `began`.
    fn explain(&self, began: u64, failure: ReadFailure) -> service::Error {
        let (ReadFailure::Error(error) | ReadFailure::Late(error)) = failure;
        self.leaders.explain(began, error.into())
    }

    /// Ends the session, which the group otherwise keeps until it expires. A later call opens a new one.
    pub async fn close(&self) -> Result<(), SessionError> {
        self.batcher.close().await
    }

    /// The node that currently receives this client's requests, usually the leader.
    pub fn connected_to(&self) -> Option<NodeId> {
        self.remote.0.borrow().usable().map(|connection| connection.node)
    }

    /// The latest known members of the group. Their addresses are good seeds for the next start.
    pub fn members(&self) -> Vec<Peer> {
        self.remote.0.borrow().members.iter().cloned().map(|(node, address)| Peer { node, address }).collect()
    }
}

#[async_trait]
impl Endpoint for Client {
    async fn call(&self, command: Bytes) -> Result<Bytes, service::Error> {
        let began = self.leaders.now();
        self.batcher.call(command).await.map_err(|error| self.leaders.explain(began, error.into()))
    }

    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, service::Error> {
        let began = self.leaders.now();
        self.ask(read, &query).await.map_err(|failure| self.explain(began, failure))
    }

    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), service::Error> {
        let query = &query;
        let attempt = |connection: Arc<Connection>| async move {
            if !connection.takes_watches {
                return Ok(None);
            }
            match connection.watch(query.clone(), after).await {
                // The watch has waited for most of the deadline, so a retry could only time out.
                Err(failure @ Failure::Overloaded { .. }) => Ok(Some(Err(ReadError::from(failure)))),
                outcome => outcome.map(|answer| Some(Ok(answer))),
            }
        };
        let answer = if after.is_some() {
            self.remote.while_routed(attempt).await?
        } else {
            let began = self.leaders.now();
            self.read(|connection, deadline| timeout_at(deadline, attempt(connection)).map(Result::ok))
                .await
                .map_err(|failure| self.explain(began, failure))?
        };
        match answer {
            Some(answer) => Ok(answer?),
            None => poll(self, query.clone(), after).await,
        }
    }
}

enum ReadFailure {
    Error(ReadError),
    /// The deadline has ended an attempt. Holds the error of the one before it, if any, which says why so little time was left.
    Late(ReadError),
}

impl From<ReadError> for ReadFailure {
    fn from(error: ReadError) -> Self {
        Self::Error(error)
    }
}

/// Requests that end before the next connection is made report the cause of `error`, instead of an unreachable service.
fn abandon(connection: &Connection, error: service::Error) {
    connection.abandon(match error {
        service::Error::Unavailable(why) => why,
        error => error.to_string().into(),
    });
}

/// The whole group. Each attempt goes to the node that the routing task has chosen.
#[derive(Clone, Debug)]
struct Remote(watch::Receiver<Route>);

impl Remote {
    /// Runs `attempt` once, without a timeout, and fails when the client moves to another node.
    async fn while_routed<T, F>(&self, attempt: impl FnOnce(Arc<Connection>) -> F) -> Result<T, ReadError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut route = self.0.clone();
        let connection = route.borrow().connection.clone().map_err(ReadError::Unreachable)?;
        tokio::select! {
            outcome = attempt(connection.clone()) => Ok(outcome?),
            _ = route.wait_for(|route| !route.uses(&connection)) => Err(ReadError::Unreachable("the client has moved to another node".into())),
        }
    }

    async fn link(self, limit: Duration) -> Result<Arc<dyn Link>, ProposeError> {
        let connection = self.connection(limit).await.map_err(ProposeError::Unreachable)?;
        Ok(Arc::new(Routed { connection, remote: self }))
    }

    /// Waits up to `limit` for a usable connection.
    async fn connection(&self, limit: Duration) -> Result<Arc<Connection>, Reason> {
        if self.0.borrow().usable().is_none() {
            let mut route = self.0.clone();
            // Boxed, because every request has this future.
            let usable = Box::pin(timeout(limit, route.wait_for(|route| route.usable().is_some())));
            let _ = usable.await;
        }
        self.0.borrow().connection.clone()
    }
}

/// A connection that the routing task has chosen.
struct Routed {
    connection: Arc<Connection>,
    remote: Remote,
}

impl Link for Routed {
    fn propose(&self, commands: &[Command<&[u8]>], limit: Duration) -> Outcomes {
        let count = commands.len();
        if limit.is_zero() {
            return Box::pin(ready(vec![Err(ProposeError::Expired); count]));
        }
        let connection = self.connection.clone();
        let commands = Command::encode_all(commands);
        let outcomes = timeout(limit.saturating_add(RESPONSE_GRACE), connection.propose_all(commands, limit));
        Box::pin(async move {
            let outcomes = outcomes.await.unwrap_or_else(|_| vec![Err(Failure::Unknown); count]);
            if let Some(failure) =
                outcomes.iter().filter_map(|it| it.as_ref().err()).find(|it| it.calls_for_failover())
            {
                // The reason appears in the errors of other calls, which were never sent.
                match failure {
                    Failure::Unknown => connection.abandon(Reason::unavailable(
                        UnavailableCause::NoLeader,
                        "it has not answered in time",
                    )),
                    failure => abandon(&connection, SessionError::NotExecuted(failure.clone().into()).into()),
                }
            }
            outcomes.into_iter().map(|outcome| Ok(outcome?)).collect()
        })
    }

    fn is_steady(&self) -> bool {
        self.remote.0.borrow().uses(&self.connection) && self.connection.view.borrow().leader.is_some()
    }

    fn keeps_order(&self) -> bool {
        self.connection.keeps_order
    }
}
