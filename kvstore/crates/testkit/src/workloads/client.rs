//! How the workloads reach a cluster, and what a reply says about the outcome of a command.

use std::{fmt, io, ops::RangeTo, pin::Pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use fastrand::Rng;
use kvstore_resp::{Value, write::command};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How long a healed cluster may take to answer the final reads.
pub(super) const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failure, at full speed.
const BACKOFF: Duration = Duration::from_millis(20);
/// Slow clients still retry often enough to reach a node that is starting.
const MAX_BACKOFF: Duration = Duration::from_millis(200);

pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// The nodes of a cluster, numbered from 1, and the pace of its clients.
#[derive(Clone)]
pub struct Target {
    nodes: usize,
    slowdown: u32,
    connect: Arc<dyn Fn(usize) -> Connecting + Send + Sync>,
}

impl Target {
    /// Clients pause `slowdown` times as long between commands as at full speed.
    pub fn new(
        nodes: usize,
        slowdown: u32,
        connect: impl Fn(usize) -> Connecting + Send + Sync + 'static,
    ) -> Self {
        Self { nodes, slowdown, connect: Arc::new(connect) }
    }

    /// Real nodes, at full speed.
    pub fn tcp(addresses: &[String]) -> Self {
        let addresses = addresses.to_vec();
        Self::new(addresses.len(), 1, move |node| {
            let address = addresses[node - 1].clone();
            Box::pin(async move {
                let socket = TcpStream::connect(address).await?;
                socket.set_nodelay(true)?;
                Ok(Box::new(socket) as _)
            })
        })
    }

    /// `limit` applies to connecting and to each later call.
    pub async fn connect(&self, node: usize, limit: Duration) -> Result<Client, ClientError> {
        let stream = within(limit, (self.connect)(node)).await.map_err(ClientError::Connect)?;
        Ok(Client { stream, input: BytesMut::new(), limit })
    }

    pub(super) fn any_node(&self, random: &mut Rng) -> usize {
        random.usize(1..=self.nodes)
    }

    pub(super) fn all_nodes(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.nodes
    }

    /// All nodes in turn, without end.
    pub(super) fn rotation(&self) -> impl Iterator<Item = usize> + use<> {
        (1..=self.nodes).cycle()
    }

    /// The pause between two commands: at full speed, a random number of milliseconds in `millis`.
    pub(super) async fn pause(&self, random: &mut Rng, millis: RangeTo<u64>) {
        sleep(Duration::from_millis(random.u64(..millis.end * u64::from(self.slowdown)))).await;
    }

    /// The pause after a failure.
    pub(super) async fn back_off(&self) {
        sleep(MAX_BACKOFF.min(BACKOFF * self.slowdown)).await;
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Target").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

/// Why a command got no reply.
#[derive(Debug)]
pub enum ClientError {
    /// The command was not sent.
    Connect(io::Error),
    /// The command may or may not have been executed.
    NoReply(io::Error),
}

/// A connection to one node. It is unusable after an error.
pub struct Client {
    stream: Box<dyn Stream>,
    input: BytesMut,
    limit: Duration,
}

impl Client {
    /// Sends one command, whose words are separated by spaces.
    pub async fn call(&mut self, line: &str) -> Result<Value, ClientError> {
        let mut last = Value::Null;
        self.exchange(&[line.split(' ').map(str::to_owned).collect()], 1, |reply| last = reply).await?;
        Ok(last)
    }

    /// Sends `commands` together, and passes the next `count` replies to `on_reply`.
    pub(super) async fn exchange(
        &mut self,
        commands: &[Vec<String>],
        count: usize,
        mut on_reply: impl FnMut(Value),
    ) -> Result<(), ClientError> {
        let mut bytes = BytesMut::new();
        let limit = self.limit;
        for words in commands {
            command(&mut bytes, &words.iter().map(String::as_bytes).collect::<Vec<_>>());
        }
        let exchange = async {
            self.stream.write_all(&bytes).await?;
            for _ in 0..count {
                on_reply(self.reply().await?);
            }
            Ok(())
        };
        within(limit, exchange).await.map_err(ClientError::NoReply)
    }

    async fn reply(&mut self) -> io::Result<Value> {
        loop {
            if let Some(reply) = Value::take(&mut self.input).expect("a node sends valid RESP") {
                return Ok(reply);
            }
            self.input.reserve(4 << 10);
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

async fn within<T>(limit: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, io).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// What a client knows about the outcome of its command.
#[derive(Debug)]
pub(super) enum Response {
    /// The command's reply, which may be a command error.
    Reply(Value),
    /// Definitely not executed.
    Refused,
    Unknown,
}

pub(super) fn classify(reply: Result<Value, ClientError>) -> Response {
    let reply = match reply {
        Ok(reply) => reply,
        Err(ClientError::Connect(_)) => return Response::Refused,
        Err(ClientError::NoReply(_)) => return Response::Unknown,
    };
    if let Value::Error(text) = &reply {
        match text.split(' ').next().unwrap_or_default() {
            "LOADING" | "CLUSTERDOWN" | "UNAVAILABLE" | "MOVED" | "BUSY" | "MISCONF" | "OOM" => {
                return Response::Refused;
            }
            "UNKNOWN" => return Response::Unknown,
            // A node went down before it could report its supported cluster version.
            "ERR" if text.contains("is not available until all nodes support it") => {
                return Response::Refused;
            }
            // A read has found a damaged value.
            "ERR" if text.contains("the state machine could not answer") => return Response::Refused,
            _ => {}
        }
    }
    Response::Reply(reply)
}
