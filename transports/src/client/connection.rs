//! A client's connection to one node, shared by all requests.

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use paxos::NodeId;
use serde_bytes::ByteBuf;
use tokio::{
    io::AsyncWriteExt,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};

use super::{
    ClientConfig,
    framing::{Reader, Writer, framed},
    protocol::{
        Failure, HEARTBEAT_INTERVAL, Hello, MAGIC, Operation, Request, Response, VERSION, View, Welcome,
    },
};
use crate::{
    lock::locked,
    socket::{
        self, Stream,
        verdict::{self, HandshakeError},
    },
};

/// A node that misses this many heartbeats is considered down.
const STALL_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(6);
/// How many requests may be queued for the connection's task. Further callers wait for space.
const QUEUE_LENGTH: usize = 256;

type Responder = oneshot::Sender<Result<Bytes, Failure>>;

/// A connection that closes when dropped. Each request holds a reference to it, so requests in flight can
/// finish after the client has switched to a new leader.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) address: String,
    pub(super) node: NodeId,
    pub(super) view: watch::Receiver<View>,
    max_request_bytes: usize,
    queue: mpsc::Sender<Queued>,
    /// Why new requests should go to another node.
    failure: watch::Sender<Option<String>>,
}

#[derive(Debug)]
struct Queued {
    operation: Operation,
    payload: Bytes,
    responder: Responder,
}

impl Connection {
    /// Fails with a message that names the address.
    pub(super) async fn open(config: &ClientConfig, address: String) -> Result<Self, String> {
        let limit = config.options.attempt;
        let (reader, writer, welcome) = match timeout(limit, handshake_with(config, &address)).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(HandshakeError::Io(error))) => return Err(format!("{address}: {error}")),
            Ok(Err(HandshakeError::Refused(why))) => return Err(format!("{address}: {why}")),
            Err(_) => return Err(format!("{address}: no response within {limit:?}")),
        };
        let node = welcome.view.node;
        let (view_sender, view) = watch::channel(welcome.view);
        let (queue, queued) = mpsc::channel(QUEUE_LENGTH);
        let failure = watch::Sender::new(None);
        let task = Task {
            slots: Arc::new(Semaphore::new(welcome.max_requests_in_flight.min(Semaphore::MAX_PERMITS))),
            in_flight: Mutex::default(),
            max_response_bytes: welcome.max_response_bytes,
            view: view_sender,
            failure: failure.clone(),
        };
        tokio::spawn(task.run(reader, writer, queued));
        Ok(Self { address, node, view, max_request_bytes: welcome.max_request_bytes, queue, failure })
    }

    /// Sends a request and waits for its response, or for the connection to break.
    pub(super) async fn execute(&self, operation: Operation, payload: Bytes) -> Result<Bytes, Failure> {
        if payload.len() > self.max_request_bytes {
            return Err(Failure::TooLarge { bytes: payload.len(), max: self.max_request_bytes });
        }
        let (responder, response) = oneshot::channel();
        self.queue.send(Queued { operation, payload, responder }).await.map_err(|_| unsent())?;
        response.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Directs new requests to another node. Requests in flight continue.
    pub(super) fn abandon(&self, why: String) {
        self.failure.send_replace(Some(why));
    }

    pub(super) fn is_usable(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Waits until the connection breaks or is abandoned, and returns the reason.
    pub(super) async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        failure.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }
}

async fn handshake_with(
    config: &ClientConfig,
    address: &str,
) -> Result<(Reader, Writer, Welcome), HandshakeError> {
    let mut socket = socket::connect(address).await?;
    socket.write_all(&[&MAGIC[..], &[VERSION, u8::from(config.tls.is_some())]].concat()).await?;
    verdict::expect("the node", &mut socket, verdict::WELCOME).await?;
    let stream = match &config.tls {
        Some(tls) => tls.connect(socket, address).await?,
        None => Stream::from(socket),
    };
    let (mut reader, mut writer) = framed(stream, STALL_TIMEOUT);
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

fn unsent() -> Failure {
    Failure::Unreachable("the connection broke before the request was sent".into())
}

/// Performs the I/O of a [`Connection`].
struct Task {
    /// Enforces the node's limit on requests in flight. A permit is held until the node responds, even if the
    /// caller gives up, so that both sides count the same requests.
    slots: Arc<Semaphore>,
    in_flight: Mutex<HashMap<u64, (Responder, OwnedSemaphorePermit)>>,
    max_response_bytes: usize,
    view: watch::Sender<View>,
    failure: watch::Sender<Option<String>>,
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
        self.failure.send_replace(Some(error.to_string()));
        // Queued requests were never sent, so they were not executed. Dropping `in_flight` reports an unknown
        // outcome for those that were sent.
        queue.close();
        while let Ok(queued) = queue.try_recv() {
            let _ = queued.responder.send(Err(unsent()));
        }
    }

    async fn read_responses(&self, mut reader: Reader) -> io::Result<Infallible> {
        loop {
            match reader.receive(self.max_response_bytes).await? {
                Response::View(view) if *self.view.borrow() == view => {}
                Response::View(view) => _ = self.view.send_replace(view),
                Response::Done { id, result } => {
                    if let Some((responder, _slot)) = locked(&self.in_flight).remove(&id) {
                        let _ = responder.send(result.map(|bytes| bytes.into_vec().into()));
                    }
                }
            }
        }
    }

    /// Returns `Ok` once the [`Connection`] is dropped.
    async fn write_requests(&self, mut writer: Writer, queue: &mut mpsc::Receiver<Queued>) -> io::Result<()> {
        for id in 0.. {
            if queue.is_empty() || self.slots.available_permits() == 0 {
                writer.flush().await?;
            }
            let next = async { (self.slots.clone().acquire_owned().await, queue.recv().await) };
            match timeout(HEARTBEAT_INTERVAL, next).await {
                Ok((_, Some(queued))) if queued.responder.is_closed() => {}
                Ok((Ok(slot), Some(Queued { operation, payload, responder }))) => {
                    locked(&self.in_flight).insert(id, (responder, slot));
                    writer
                        .queue(&Request::Execute { id, operation, payload: ByteBuf::from(payload) })
                        .await?;
                }
                Ok(_) => break,
                Err(_) if queue.is_closed() => break,
                Err(_) => writer.send(&Request::Heartbeat).await?,
            }
        }
        Ok(())
    }
}
