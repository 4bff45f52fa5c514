//! A client's connection to one node, shared by all requests.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use paxos::{NodeId, Reason, service::Cursor};
use serde_bytes::ByteBuf;
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    runtime,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    task::yield_now,
    time::{Instant, timeout, timeout_at},
};

use super::{
    ClientConfig,
    framing::{self, Reader, Writer, framed},
    protocol::{
        COMMANDS_PER_REQUEST, Failure, HEARTBEAT_INTERVAL, Hello, MAGIC, MAX_PACKED_READ_BYTES,
        MAX_WATCH_BYTES, Operation, Packed, Request, Response, VERSION, VERSION_WITH_PROOF, View, Welcome,
    },
    queries::{Answer, Batch, Batches, Callers, OpenBatch},
    watches::Waiting,
};
use crate::{
    lock::locked,
    socket::{
        self, Stream, proof,
        verdict::{self, HandshakeError},
    },
};

/// A node that misses this many heartbeats is considered down.
const STALL_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(6);
/// How many requests may be queued for the connection's task. Further callers wait for space.
const QUEUE_LENGTH: usize = 256;

/// This many full batches of queries fit into the node's limit on requests in flight. Batches therefore
/// overlap, and a few slow queries do not block the next one.
const BATCHES_IN_FLIGHT: usize = 4;

pub(super) type Outcome = Result<Bytes, Failure>;

/// A connection that closes when dropped. Each request holds a reference to it, so requests in flight can
/// finish after the client has switched to a new leader.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) address: String,
    pub(super) node: NodeId,
    pub(super) view: watch::Receiver<View>,
    max_request_bytes: usize,
    max_watch_bytes: usize,
    max_batch_commands: usize,
    pub(super) keeps_order: bool,
    pub(super) takes_watches: bool,
    watches: Arc<Waiting>,
    queries: Batches,
    /// The runtime of the connection's task. A caller's own runtime may end while others wait for its batch.
    runtime: runtime::Handle,
    max_slots: usize,
    next_id: AtomicU64,
    outbox: Outbox,
    /// The session's window bounds them.
    proposals: mpsc::UnboundedSender<Unsent>,
    /// Why new requests should go to another node.
    failure: watch::Sender<Option<Reason>>,
}

type Responses = oneshot::Receiver<Vec<Outcome>>;
type Queued = (Unsent, OwnedSemaphorePermit);

#[derive(Debug)]
struct Unsent {
    id: u64,
    request: Request,
    count: usize,
    responder: oneshot::Sender<Vec<Outcome>>,
    /// For a batch of queries, whose responder gets no answers.
    callers: Option<Callers>,
}

impl Unsent {
    const fn slots(&self) -> usize {
        if self.callers.is_some() { self.count } else { self.count.div_ceil(COMMANDS_PER_REQUEST) }
    }

    fn fail(self) {
        let failure = Failure::Unreachable("the connection broke before the request was sent".into());
        let _ = self.responder.send(vec![Err(failure); self.count]);
    }
}

/// The way to the connection's task.
#[derive(Clone, Debug)]
struct Outbox {
    /// Enforces the node's limit on requests in flight.
    slots: Arc<Semaphore>,
    queue: mpsc::Sender<Queued>,
}

impl Outbox {
    async fn send(&self, mut unsent: Unsent) {
        let slots = self.slots.clone().acquire_many_owned(unsent.slots() as u32);
        tokio::select! {
            biased;
            Ok(slots) = slots => self.queue.send((unsent, slots)).await.unwrap_or_else(|returned| returned.0.0.fail()),
            () = self.queue.closed() => unsent.fail(),
            // Otherwise a node that answers nothing would keep an abandoned connection open.
            () = unsent.responder.closed() => {}
        }
    }

    async fn send_in_order(self, mut proposals: mpsc::UnboundedReceiver<Unsent>) {
        while let Some(unsent) = proposals.recv().await {
            self.send(unsent).await;
        }
    }
}

#[derive(Debug)]
struct Pending {
    /// The number of commands or queries.
    count: usize,
    outcomes: Vec<Outcome>,
    responder: oneshot::Sender<Vec<Outcome>>,
    callers: Option<Callers>,
    /// Held until the node responds, even if the caller gives up, so that both sides count the same requests.
    slots: OwnedSemaphorePermit,
}

impl Connection {
    /// Fails with a message that names the address.
    pub(super) async fn open(config: &ClientConfig, address: String) -> Result<Self, String> {
        let limit = config.options.attempt;
        let (reader, writer, welcome) = match timeout(limit, handshake_with(config, &address)).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(error)) => return Err(format!("{address}: {error}")),
            Err(_) => return Err(format!("{address}: no response within {limit:?}")),
        };
        let node = welcome.view.node;
        let (view_sender, view) = watch::channel(welcome.view);
        let (queue, queued) = mpsc::channel(QUEUE_LENGTH);
        let failure = watch::Sender::new(None);
        let watches = Arc::<Waiting>::default();
        let task = Task {
            watches: watches.clone(),
            in_flight: Mutex::default(),
            max_response_bytes: welcome.max_response_bytes,
            view: view_sender,
            failure: failure.clone(),
        };
        tokio::spawn(task.run(reader, writer, queued));
        let slots = welcome.max_requests_in_flight.min(Semaphore::MAX_PERMITS);
        let outbox = Outbox { slots: Arc::new(Semaphore::new(slots)), queue };
        let (proposals, unsent) = mpsc::unbounded_channel();
        tokio::spawn(outbox.clone().send_in_order(unsent));
        let max_batch_bytes =
            if welcome.takes_queries { welcome.max_request_bytes.min(MAX_PACKED_READ_BYTES) } else { 0 };
        Ok(Self {
            address,
            node,
            view,
            max_request_bytes: welcome.max_request_bytes,
            max_watch_bytes: if config.pipes.is_some() { usize::MAX } else { MAX_WATCH_BYTES },
            max_batch_commands: slots.saturating_mul(COMMANDS_PER_REQUEST),
            keeps_order: welcome.keeps_order,
            takes_watches: welcome.takes_watches,
            watches,
            queries: Batches::new(slots.div_ceil(BATCHES_IN_FLIGHT), max_batch_bytes),
            runtime: runtime::Handle::current(),
            max_slots: slots,
            next_id: AtomicU64::new(0),
            outbox,
            proposals,
            failure,
        })
    }

    /// Sends a read and waits for its response, or for the connection to break. `None` at the deadline.
    pub(super) async fn read(
        self: Arc<Self>,
        operation: Operation,
        query: &Bytes,
        deadline: Instant,
    ) -> Answer {
        if !matches!(operation, Operation::LinearizableRead) || !self.queries.takes(query) {
            // Boxed, to keep the future of a batched query small.
            return Box::pin(timeout_at(deadline, self.execute(operation, query.clone()))).await.ok();
        }
        let (answer, new_batch) = self.queries.add(query, deadline);
        if let Some(batch) = new_batch {
            self.runtime.spawn(self.clone().send_batch(batch));
        }
        answer.await.unwrap_or(Some(Err(Failure::Unknown)))
    }

    /// Sends a batch of queries. At its deadline, or if the connection breaks, fails those that have no answer.
    async fn send_batch(self: Arc<Self>, batch: OpenBatch) {
        // Tokio runs this task right after the first caller. Others may be about to ask, unless it is alone.
        if self.outbox.slots.available_permits() < self.max_slots {
            yield_now().await;
        }
        let Some((Batch { queries, deadline, .. }, callers)) = batch.close() else { return };
        let (unsent, response) = self.request(callers.count(), |id| Request::Queries { id, queries });
        let unsent = Unsent { callers: Some(callers.clone()), ..unsent };
        let ended = timeout_at(deadline, async move {
            self.outbox.send(unsent).await;
            // Only the callers keep the connection open.
            drop(self);
            response.await.ok().and_then(|mut failures| failures.pop()).unwrap_or(Err(Failure::Unknown))
        });
        callers.end(&ended.await.ok());
    }

    async fn execute(&self, operation: Operation, payload: Bytes) -> Outcome {
        let (unsent, response) = self.single(operation, payload)?;
        self.outbox.send(unsent).await;
        response.await.ok().and_then(|mut outcomes| outcomes.pop()).unwrap_or(Err(Failure::Unknown))
    }

    /// See `Endpoint::watch`. The node must take watches.
    pub(super) async fn watch(
        &self,
        query: Bytes,
        after: Option<Cursor>,
    ) -> Result<(Bytes, Cursor), Failure> {
        let max = self.max_request_bytes.min(self.max_watch_bytes);
        if query.len() > max {
            return Err(Failure::TooLarge { bytes: query.len(), max });
        }
        tokio::select! {
            outcome = self.watches.watch(self.next_id.fetch_add(1, Relaxed), query, after) => {
                outcome.map(|(answer, cursor)| (answer.into_vec().into(), cursor))
            }
            why = self.failed() => Err(Failure::Unreachable(why)),
        }
    }

    /// Queues commands at once: in one request if the node permits that, and otherwise each in its own.
    pub(super) fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Outcome>> + use<> {
        let submit = |(unsent, response): (Unsent, Responses)| {
            let count = unsent.count;
            self.proposals.send(unsent).unwrap_or_else(|returned| returned.0.fail());
            (count, response)
        };
        let mut packed = Packed::default();
        if (2..=self.max_batch_commands).contains(&commands.len()) {
            commands.iter().for_each(|command| packed.push(command));
        }
        let requests = if (1..=self.max_request_bytes).contains(&packed.bytes()) {
            vec![Ok(submit(self.request(commands.len(), |id| Request::ProposeAll {
                id,
                timeout,
                commands: packed,
            })))]
        } else {
            commands
                .into_iter()
                .map(|command| self.single(Operation::Propose { timeout }, command).map(submit))
                .collect()
        };
        async move {
            let mut outcomes = Vec::new();
            for request in requests {
                match request {
                    Ok((count, response)) => {
                        outcomes
                            .extend(response.await.unwrap_or_else(|_| vec![Err(Failure::Unknown); count]));
                    }
                    Err(failure) => outcomes.push(Err(failure)),
                }
            }
            outcomes
        }
    }

    fn single(&self, operation: Operation, payload: Bytes) -> Result<(Unsent, Responses), Failure> {
        if payload.len() > self.max_request_bytes {
            return Err(Failure::TooLarge { bytes: payload.len(), max: self.max_request_bytes });
        }
        Ok(self.request(1, |id| Request::Execute { id, operation, payload: ByteBuf::from(payload) }))
    }

    fn request(&self, count: usize, request: impl FnOnce(u64) -> Request) -> (Unsent, Responses) {
        let id = self.next_id.fetch_add(count as u64, Relaxed);
        let (responder, response) = oneshot::channel();
        (Unsent { id, request: request(id), count, responder, callers: None }, response)
    }

    /// Directs new requests to another node. Requests in flight continue.
    pub(super) fn abandon(&self, why: Reason) {
        // A later reason would only quote the first.
        self.failure.send_modify(|failure| _ = failure.get_or_insert(why));
    }

    pub(super) fn is_usable(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Waits until the connection breaks or is abandoned, and returns the reason.
    pub(super) async fn failed(&self) -> Reason {
        let mut failure = self.failure.subscribe();
        failure.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }
}

async fn dial(config: &ClientConfig, address: &str) -> Result<framing::Stream, HandshakeError> {
    if let Some(pipes) = &config.pipes {
        return Ok(Box::new((*pipes.0)(address)?));
    }
    let keyring = &config.keyring;
    if let Some(tls) = &config.tls {
        let socket = begin(address, &preamble(VERSION, true)).await?;
        return Ok(Box::new(tls.connect(socket, address).await?));
    }
    if keyring.has_password() {
        let preamble = preamble(VERSION_WITH_PROOF, false);
        let mut socket = begin(address, &preamble).await?;
        proof::offer(&mut socket, keyring, &preamble).await?;
        return Ok(Box::new(Stream::from(socket)));
    }
    Ok(Box::new(Stream::from(begin(address, &preamble(VERSION, false)).await?)))
}

fn preamble(version: u8, uses_tls: bool) -> Vec<u8> {
    [&MAGIC[..], &[version, u8::from(uses_tls)]].concat()
}

async fn begin(address: &str, preamble: &[u8]) -> Result<TcpStream, HandshakeError> {
    let mut socket = socket::connect(address).await?;
    socket.write_all(preamble).await?;
    verdict::expect("the node", &mut socket, verdict::WELCOME).await?;
    Ok(socket)
}

async fn handshake_with(
    config: &ClientConfig,
    address: &str,
) -> Result<(Reader, Writer, Welcome), HandshakeError> {
    let (mut reader, mut writer) = framed(dial(config, address).await?, STALL_TIMEOUT);
    writer.send(&Hello { cluster: config.cluster, group: config.group }).await?;
    match reader.receive::<Result<Welcome, String>>(0).await? {
        Ok(Welcome { cluster: Some(id), .. }) if *config.reached.get_or_init(|| id) != id => {
            Err(HandshakeError::Refused(
                "the node belongs to another cluster than before; after a restore, create a new client"
                    .into(),
            ))
        }
        Ok(welcome) => Ok((reader, writer, welcome)),
        Err(why) => Err(HandshakeError::Refused(format!("the node refused: {why}"))),
    }
}

/// Performs the I/O of a [`Connection`].
struct Task {
    watches: Arc<Waiting>,
    in_flight: Mutex<BTreeMap<u64, Pending>>,
    max_response_bytes: usize,
    view: watch::Sender<View>,
    failure: watch::Sender<Option<Reason>>,
}

impl Task {
    async fn run(self, reader: Reader, writer: Writer, mut queue: mpsc::Receiver<Queued>) {
        let error = tokio::select! {
            Err(error) = self.read_responses(reader) => error,
            written = self.write_requests(writer, &mut queue) => match written {
                Ok(()) => return,
                Err(error) => error,
            },
        };
        self.failure.send_replace(Some(error.to_string().into()));
        // Queued requests were never sent, so they were not executed. Dropping `in_flight` reports an unknown
        // outcome for those that were sent.
        queue.close();
        locked(&self.in_flight).clear();
        while let Some((unsent, _)) = queue.recv().await {
            unsent.fail();
        }
    }

    async fn read_responses(&self, mut reader: Reader) -> io::Result<Infallible> {
        loop {
            match reader.receive(self.max_response_bytes).await? {
                Response::View(view) if *self.view.borrow() == view => {}
                Response::View(view) => _ = self.view.send_replace(view),
                Response::Done { id, result, cause } => {
                    let result = result.map_err(|failure| failure.with_cause(cause.as_deref()));
                    self.answer([(id, result.map(|bytes| bytes.into_vec().into()))]);
                }
                Response::Answers(answers) => {
                    let answers = answers.unpack_with_ids(usize::MAX).ok_or(io::ErrorKind::InvalidData)?;
                    self.answer(answers.into_iter().map(|(id, answer)| (id, Ok(answer))));
                }
                Response::Watched { id, result, cause } => {
                    self.watches.answer(id, result.map_err(|failure| failure.with_cause(cause.as_deref())));
                }
                Response::Replies { id, replies } => {
                    let expected = locked(&self.in_flight)
                        .get(&id)
                        .map_or(0, |pending| pending.count - pending.outcomes.len());
                    let replies = replies.unpack(expected).ok_or(io::ErrorKind::InvalidData)?;
                    self.answer(replies.into_iter().map(|reply| (id, Ok(reply))));
                }
            }
        }
    }

    /// Takes outcomes of one request, each with the id of that request or of its query.
    fn answer(&self, outcomes: impl IntoIterator<Item = (u64, Outcome), IntoIter: ExactSizeIterator>) {
        let mut outcomes = outcomes.into_iter().peekable();
        let Some(&(first, _)) = outcomes.peek() else { return };
        let mut in_flight = locked(&self.in_flight);
        let request = in_flight.range_mut(..=first).next_back();
        let Some((&id, pending)) = request.filter(|(id, pending)| first - **id < pending.count as u64) else {
            return;
        };
        let has_ended = if let Some(callers) = &pending.callers {
            drop(pending.slots.split(outcomes.len()));
            outcomes.for_each(|(query, outcome)| callers.answer(query.wrapping_sub(id) as usize, outcome));
            pending.slots.num_permits() == 0
        } else {
            pending.outcomes.extend(outcomes.map(|(_, outcome)| outcome));
            pending.outcomes.len() >= pending.count
        };
        if has_ended && let Some(Pending { outcomes, responder, .. }) = in_flight.remove(&id) {
            let _ = responder.send(outcomes);
        }
    }

    /// Returns `Ok` once the [`Connection`] is dropped.
    async fn write_requests(&self, mut writer: Writer, queue: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
        loop {
            if queue.is_empty() {
                writer.flush().await?;
            }
            let next = tokio::select! {
                next = timeout(HEARTBEAT_INTERVAL, queue.recv()) => next,
                requests = self.watches.requests() => {
                    for request in &requests {
                        writer.queue(request).await?;
                    }
                    // A heartbeat is due even if every watch was cancelled before it was sent.
                    if requests.is_empty() {
                        writer.queue(&Request::Heartbeat).await?;
                    }
                    continue;
                }
            };
            match next {
                Ok(Some((unsent, _))) if unsent.responder.is_closed() => {}
                Ok(Some((Unsent { id, request, count, responder, callers }, slots))) => {
                    let pending = Pending { count, outcomes: Vec::new(), responder, callers, slots };
                    locked(&self.in_flight).insert(id, pending);
                    writer.queue(&request).await?;
                }
                Ok(None) => return Ok(()),
                Err(_) => writer.send(&Request::Heartbeat).await?,
            }
        }
    }
}
