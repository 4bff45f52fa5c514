//! The node's side: admits clients and passes their requests to a [`Group`].

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt as _,
    future::{BoxFuture, Either, OptionFuture, join_all},
    stream::FuturesUnordered,
};
use paxos::{
    ClusterId, Group, GroupId, NodeId, ProposeError, Read,
    internal::{
        Outcomes,
        service::{endpoint, link, query_encoded},
    },
    placement::{Map, Placement},
    service::{Endpoint, Replica},
    sessions::{Answer, Command},
    typed::{self, TypedError, decode_command},
};
use serde::de::DeserializeOwned;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use super::{
    ServerConfig,
    framing::{self, Reader, Writer, framed},
    protocol::{
        COMMANDS_PER_REQUEST, Failure, HEARTBEAT_INTERVAL, Hello, MAGIC, Operation, Request, Response,
        VERSION, VERSION_WITH_PROOF, View, Welcome,
    },
    watches::Served,
};
use crate::{
    lock::locked,
    socket::{
        Stream,
        keyring::{Key, Keyring},
        proof,
        verdict::{self, HandshakeError},
    },
    tls::MutualTls,
};

/// A client that sends nothing, or reads nothing, for this long is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Caps the timeout that a client asks for. The client retries if it has more time.
const MAX_PROPOSAL_TIMEOUT: Duration = Duration::from_mins(1);

/// Chooses the groups that a node offers to clients; see [`Tcp::accept_clients`](crate::Tcp::accept_clients).
///
/// Clients are served until the node stops, even if this handle is dropped.
#[derive(Clone, Debug)]
pub struct Server(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: ServerConfig,
    connection_slots: Arc<Semaphore>,
    services: Mutex<BTreeMap<GroupId, Service>>,
    /// This node's id, and its copy of the placement map.
    placement: Mutex<Option<(NodeId, watch::Receiver<Arc<Map>>)>>,
}

/// Checks one client's commands, and proposes them before it returns.
type Propose = Box<dyn Fn(Vec<Bytes>, Duration) -> Outcomes + Send + Sync>;

/// Submits a query before it returns.
type Query = dyn Fn(Read, Bytes) -> BoxFuture<'static, Result<Bytes, paxos::ReadError>> + Send + Sync;

/// The responses to a request, which is in flight until they are written.
type Responses = (Vec<Response>, OwnedSemaphorePermit);

#[derive(Clone)]
struct Service {
    group: Group,
    proposer: Arc<dyn Fn() -> Propose + Send + Sync>,
    /// Serves watches.
    endpoint: Option<Arc<dyn Endpoint>>,
    /// Replaces the group's own queries.
    query: Option<Arc<Query>>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.group.fmt(f)
    }
}

impl Server {
    /// Offers a service to the handles of other processes; see [`connect`](super::connect).
    pub fn serve_replica<S: typed::Service>(&self, replica: &Replica<S>) {
        let endpoint = Some(endpoint(&replica.handle()));
        let group = replica.group().clone();
        let queried = replica.clone();
        let query: Arc<Query> = Arc::new(move |read, query| query_encoded(&queried, read, query).boxed());
        let replica = replica.clone();
        let proposer = move || -> Propose {
            let link = link(&replica);
            Box::new(move |commands, timeout| {
                // The link refuses a command without a session.
                let parsed = commands.iter().map(|it| Command::parse(it).unwrap_or(Command::Bare(it)));
                link.propose(&parsed.collect::<Vec<_>>(), timeout)
            })
        };
        self.add(Service { group, proposer: Arc::new(proposer), endpoint, query: Some(query) });
    }

    /// Offers a group that runs a typed machine with sessions, whose command type is `C`.
    ///
    /// A command that does not decode as `C` is rejected before it reaches the log, where it would halt the
    /// group on every node.
    pub fn serve<C: DeserializeOwned>(&self, group: Group) {
        self.add(Service::validating(group, |command| decode_command::<C>(command).map(drop)));
    }

    /// Offers a group that runs a machine with sessions, without checking commands. The machine must
    /// tolerate arbitrary bytes.
    pub fn serve_untyped(&self, group: Group) {
        self.add(Service::validating(group, |_| Ok(())));
    }

    /// Redirects the clients of a group that this node does not serve to the voters in the placement map. A client
    /// then reaches every group from any seed.
    pub fn redirect_with(&self, placement: &Placement) {
        *locked(&self.0.placement) = Some((placement.home().node(), placement.watch()));
    }

    /// The number of connected clients.
    pub fn connections(&self) -> usize {
        self.0.config.max_connections - self.0.connection_slots.available_permits()
    }

    pub(crate) fn for_pipes(mut config: ServerConfig) -> Result<Self, String> {
        // Pipes also stand in for local handles.
        config.max_watch_bytes = config.max_request_bytes;
        Self::new(config, None)
    }

    pub(crate) fn serve_pipe(self, cluster: ClusterId, pipe: DuplexStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Ok(Some(client)) = Accepted::welcome(&self, Box::new(pipe), None, cluster).await {
                client.run(&Keyring::default()).await;
            }
        })
    }

    pub(crate) fn new(config: ServerConfig, peers: Option<&MutualTls>) -> Result<Self, String> {
        config.check(peers)?;
        let connection_slots = Arc::new(Semaphore::new(config.max_connections));
        Ok(Self(Arc::new(Inner {
            config,
            connection_slots,
            services: Mutex::default(),
            placement: Mutex::default(),
        })))
    }

    pub(crate) fn tls(&self) -> Option<&MutualTls> {
        self.0.config.tls.as_ref()
    }

    fn add(&self, service: Service) {
        locked(&self.0.services).insert(service.group.id(), service);
    }

    fn check_preamble(
        &self,
        [magic @ .., version, uses_tls]: [u8; 6],
        keyring: &Keyring,
    ) -> Result<(), String> {
        if magic != MAGIC {
            return Err("the caller is neither a node nor a client".into());
        }
        if !(VERSION..=VERSION_WITH_PROOF).contains(&version) {
            return Err(format!(
                "the client uses protocol version {version}, this node version {VERSION_WITH_PROOF}"
            ));
        }
        match (uses_tls != 0, self.tls().is_some()) {
            (false, true) => Err("this node requires TLS from clients".into()),
            (true, false) => Err("the client uses TLS, but this node accepts only plaintext clients".into()),
            (false, false) if version == VERSION && !keyring.accepts(Key::NONE) => {
                Err("this node has a password; pass it to `ClientConfig::with_password`, of release 0.3.0 or later".into())
            }
            _ => Ok(()),
        }
    }

    fn admit(&self, hello: &Hello, cluster: ClusterId) -> Result<Admission, String> {
        if hello.cluster != cluster && !self.0.config.aliases.contains(&hello.cluster) {
            return Err(format!("the client wants cluster {}, this is cluster {cluster}", hello.cluster));
        }
        let service = locked(&self.0.services).get(&hello.group).cloned();
        if !service.as_ref().is_some_and(Service::is_member)
            && let Some(view) = self.redirection(hello.group)
        {
            return Ok(Admission::Redirected(view));
        }
        let service = service.ok_or_else(|| format!("group {} is not served to clients", hello.group))?;
        service.check_running()?;
        let slot =
            self.0.connection_slots.clone().try_acquire_owned().map_err(|_| {
                format!("too many clients: max_connections is {}", self.0.config.max_connections)
            })?;
        Ok(Admission::Served(service, slot))
    }

    /// A view that lacks this node, which makes a client of any release try the listed members instead.
    fn redirection(&self, group: GroupId) -> Option<View> {
        let (node, map) =
            locked(&self.0.placement).as_ref().map(|(node, map)| (*node, map.borrow().clone()))?;
        let entry = map.groups.get(&group)?;
        let others = entry.voters.iter().filter(|voter| **voter != node);
        let members =
            others.filter_map(|voter| Some((*voter, map.nodes.get(voter)?.address.clone()))).collect();
        Some(View { node, leader: None, version: entry.version, members })
    }
}

fn malformed_batch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed batch")
}

enum Admission {
    Served(Service, OwnedSemaphorePermit),
    Redirected(View),
}

/// Whether an incoming connection is from a client rather than a peer. Consumes nothing.
pub(crate) async fn is_client(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    Ok(MAGIC.starts_with(&first))
}

/// A client connection that has completed the handshake.
pub(crate) struct Accepted {
    server: Server,
    service: Service,
    reader: Reader,
    writer: Writer,
    /// The key that the client has proven. `None` if it has a certificate instead.
    key: Option<Key>,
    _slot: OwnedSemaphorePermit,
}

impl Accepted {
    /// Performs the handshake. `server` is `None` on a node that does not accept clients. Returns `None` if the
    /// client was redirected.
    pub(crate) async fn handshake(
        server: Option<&Server>,
        mut socket: TcpStream,
        keyring: &Keyring,
        cluster: ClusterId,
    ) -> Result<Option<Self>, HandshakeError> {
        let mut preamble = [0; 6];
        socket.read_exact(&mut preamble).await?;
        let Some(server) = server else {
            return verdict::refuse(&mut socket.into(), "this node does not accept clients".into()).await;
        };
        if let Err(why) = server.check_preamble(preamble, keyring) {
            return verdict::refuse(&mut socket.into(), why).await;
        }
        socket.write_all(verdict::WELCOME).await?;
        let (stream, key) = match (server.tls(), preamble) {
            (Some(tls), _) => (tls.accept(socket).await?, None),
            (None, [.., VERSION_WITH_PROOF, _]) => {
                let key = proof::check(&mut socket, keyring, &preamble).await?;
                (Stream::from(socket), Some(key))
            }
            (None, _) => (Stream::from(socket), Some(Key::NONE)),
        };
        Self::welcome(server, Box::new(stream), key, cluster).await
    }

    async fn welcome(
        server: &Server,
        stream: framing::Stream,
        key: Option<Key>,
        cluster: ClusterId,
    ) -> Result<Option<Self>, HandshakeError> {
        let (mut reader, mut writer) = framed(stream, STALL_TIMEOUT);
        let ServerConfig { max_request_bytes, max_response_bytes, max_requests_in_flight, .. } =
            server.0.config;
        let welcome = |view, is_service| {
            let cluster = Some(cluster);
            Ok::<_, String>(Welcome {
                max_request_bytes,
                max_response_bytes,
                max_requests_in_flight,
                view,
                cluster,
                takes_batches: true,
                takes_queries: true,
                takes_watches: is_service,
                // A shorter limit could cut off the reply to a cancellation.
                keeps_order: is_service && max_response_bytes >= 256,
            })
        };
        match server.admit(&reader.receive(0).await?, cluster) {
            Ok(Admission::Served(service, slot)) => {
                writer.send(&welcome(service.view(), service.endpoint.is_some())).await?;
                Ok(Some(Self { server: server.clone(), service, reader, writer, key, _slot: slot }))
            }
            Ok(Admission::Redirected(view)) => {
                writer.send(&welcome(view, false)).await?;
                Ok(None)
            }
            Err(why) => {
                writer.send(&Err::<Welcome, _>(&why)).await?;
                Err(HandshakeError::Refused(why))
            }
        }
    }

    /// Serves requests until the connection ends. `InvalidData` means that the client broke the protocol.
    pub(crate) async fn run(self, keyring: &Keyring) -> io::Error {
        let config = &self.server.0.config;
        let (responses, outbox) = mpsc::unbounded_channel();
        let retired = OptionFuture::from(self.key.map(|key| keyring.retired(key)));
        let Err(error) = tokio::select! {
            Some(()) = retired => Err(io::Error::other("its password is no longer accepted")),
            end = self.service.read_requests(self.reader, responses, config) => end,
            end = self.service.write_responses(self.writer, outbox) => end,
        };
        error
    }
}

impl Service {
    /// A group whose commands are proposed as they are, if `validate` accepts their payload.
    fn validating(group: Group, validate: fn(&[u8]) -> Result<(), TypedError>) -> Self {
        let check = move |command: &Bytes| match Command::decode(command) {
            Some(Command::Call(_, payload)) => validate(&payload).map_err(|error| error.to_string()),
            Some(Command::Open { .. } | Command::Close { .. }) => Ok(()),
            Some(Command::Bare(_)) | None => Err("remote commands must belong to a session".into()),
        };
        let target = group.clone();
        let propose = move |commands: Vec<Bytes>, timeout| {
            let one = |command| {
                let proposal = check(&command).map(|()| target.propose_within(command, timeout));
                async { proposal.map_err(ProposeError::Invalid)?.await }
            };
            join_all(commands.into_iter().map(one)).boxed()
        };
        Self { group, proposer: Arc::new(move || Box::new(propose.clone())), endpoint: None, query: None }
    }

    async fn read_requests(
        &self,
        mut reader: Reader,
        responses: mpsc::UnboundedSender<Responses>,
        config: &ServerConfig,
    ) -> io::Result<Infallible> {
        let ServerConfig { max_request_bytes, max_response_bytes, max_requests_in_flight, .. } = *config;
        // Bounds the sum of requests in flight and responses that the client has not read yet.
        let slots = Arc::new(Semaphore::new(max_requests_in_flight));
        let acquire = |count| slots.clone().acquire_many_owned(count).map(|it| it.map_err(io::Error::other));
        let propose = (self.proposer)();
        let mut running = JoinSet::new();
        let mut watches = Served::new(
            self.endpoint.clone(),
            config.max_watch_bytes,
            max_response_bytes,
            max_requests_in_flight,
        );
        loop {
            let mut slot = acquire(1).await?;
            let (id, operation, payloads) = match reader.receive(max_request_bytes).await? {
                Request::Heartbeat => continue,
                Request::Watch { id, query, after } => {
                    let responses = responses.clone();
                    let respond = move |response, slot| drop(responses.send((vec![response], slot)));
                    watches
                        .start(id, query.into_vec().into(), after, respond)
                        .ok_or(io::ErrorKind::InvalidData)?;
                    continue;
                }
                Request::CancelWatch { id } => {
                    watches.cancel(id);
                    continue;
                }
                Request::Execute { id, payload, .. } if payload.len() > max_request_bytes => {
                    let failure = Failure::TooLarge { bytes: payload.len(), max: max_request_bytes };
                    let _ = responses.send((vec![Response::done(id, Err(failure))], slot));
                    continue;
                }
                Request::Execute { id, operation, payload } => {
                    (id, operation, vec![payload.into_vec().into()])
                }
                Request::Queries { id, queries } => {
                    let queries = Some(queries).filter(|queries| queries.bytes() <= max_request_bytes);
                    let queries = queries.and_then(|it| it.unpack(max_requests_in_flight));
                    let queries = queries.ok_or_else(malformed_batch)?;
                    slot.merge(acquire(queries.len() as u32 - 1).await?);
                    while running.try_join_next().is_some() {}
                    running.spawn(self.answer_all(id, queries, slot, responses.clone(), max_response_bytes));
                    continue;
                }
                Request::ProposeAll { id, timeout, commands } => {
                    let commands = Some(commands).filter(|commands| commands.bytes() <= max_request_bytes);
                    let commands = commands.and_then(|it| {
                        it.unpack(max_requests_in_flight.saturating_mul(COMMANDS_PER_REQUEST))
                    });
                    let commands = commands.ok_or_else(malformed_batch)?;
                    slot.merge(acquire(commands.len().div_ceil(COMMANDS_PER_REQUEST) as u32 - 1).await?);
                    (id, Operation::Propose { timeout }, commands)
                }
            };
            while running.try_join_next().is_some() {}
            let outcomes = self.execute(&propose, operation, payloads, max_response_bytes);
            let responses = responses.clone();
            running.spawn(async move {
                let _ = responses.send((Response::all(id, outcomes.await, max_response_bytes), slot));
            });
        }
    }

    async fn write_responses(
        &self,
        mut writer: Writer,
        mut outbox: mpsc::UnboundedReceiver<Responses>,
    ) -> io::Result<Infallible> {
        let mut leader = self.group.leader();
        let mut membership = self.group.membership();
        let mut heartbeat = interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let answered = tokio::select! {
                Some(answered) = outbox.recv() => Some(answered),
                Ok(()) = leader.changed() => None,
                Ok(()) = membership.changed() => None,
                _ = heartbeat.tick() => self.check_running().map(|()| None).map_err(io::Error::other)?,
            };
            let (responses, _slot) = answered.unzip();
            for response in responses.unwrap_or_else(|| vec![Response::View(self.view())]) {
                writer.queue(&response).await?;
            }
            if outbox.is_empty() {
                writer.flush().await?;
            }
        }
    }

    /// Submits a request before it returns, so that commands keep their order. A read has one payload.
    fn execute(
        &self,
        propose: &Propose,
        operation: Operation,
        mut payloads: Vec<Bytes>,
        max: usize,
    ) -> impl Future<Output = Vec<Result<Bytes, Failure>>> + use<> {
        let read = match operation {
            Operation::Propose { timeout } => {
                let outcomes = propose(payloads, timeout.min(MAX_PROPOSAL_TIMEOUT));
                // The command was executed, so an oversized reply must not be reported as a failure.
                let limited =
                    move |reply: Bytes| if reply.len() > max { Answer::ReplyDropped.encode() } else { reply };
                return Either::Left(async move {
                    outcomes.await.into_iter().map(|outcome| Ok(limited(outcome?))).collect()
                });
            }
            Operation::LinearizableRead => Read::Linearizable,
            Operation::LeaseRead => Read::Lease,
            Operation::StaleRead { at_least } => Read::Stale { at_least },
        };
        Either::Right(self.ask(read, payloads.pop().unwrap_or_default(), max).map(|answer| vec![answer]))
    }

    fn ask(
        &self,
        read: Read,
        query: Bytes,
        max: usize,
    ) -> impl Future<Output = Result<Bytes, Failure>> + use<> {
        let answer = match &self.query {
            Some(ask) => Either::Left(ask(read, query)),
            None => Either::Right(self.group.query(read, query)),
        };
        answer.map(move |answer| match answer {
            Ok(answer) if answer.len() > max => Err(Failure::TooLarge { bytes: answer.len(), max }),
            answer => answer.map_err(Failure::from),
        })
    }

    /// Submits linearizable queries, which hold one of the `slots` each. No answer waits for another.
    fn answer_all(
        &self,
        first_id: u64,
        queries: Vec<Bytes>,
        mut slots: OwnedSemaphorePermit,
        responses: mpsc::UnboundedSender<Responses>,
        max: usize,
    ) -> impl Future<Output = ()> + use<> {
        let count = queries.len();
        let ask = |(query, index)| {
            self.ask(Read::Linearizable, query, max).map(move |answer| (first_id.wrapping_add(index), answer))
        };
        let mut ended =
            queries.into_iter().zip(0..).map(ask).collect::<FuturesUnordered<_>>().ready_chunks(count);
        async move {
            while let Some(outcomes) = ended.next().await
                && let Some(slots) = slots.split(outcomes.len())
            {
                let _ = responses.send((Response::answers(outcomes, max), slots));
            }
        }
    }

    fn is_member(&self) -> bool {
        self.group.halted().is_none() && self.group.membership().borrow().member(self.group.node()).is_some()
    }

    fn check_running(&self) -> Result<(), String> {
        self.group.halted().map_or(Ok(()), |why| Err(format!("group {} has stopped: {why}", self.group.id())))
    }

    fn view(&self) -> View {
        let leader = self.group.leader().borrow().map(|ballot| ballot.node);
        let membership = self.group.membership().borrow().clone();
        let members = membership
            .members
            .into_iter()
            .filter(|member| !member.is_witness())
            .map(|member| (member.node, member.address))
            .collect();
        View { node: self.group.node(), leader, version: membership.version, members }
    }
}
