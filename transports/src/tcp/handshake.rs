//! The first words on a connection.
//!
//! ```text
//! hello   = "PxHi", lowest version u8, highest version u8, lane u8, tells run u8, cluster u64, from u64, storage u64, to u64
//! welcome = "PxOk", version u8, tells run u8, 0, 0, cluster u64, node u64
//! refusal = "PxNo", length u16, text
//!
//! question = "PxWh"
//! answer   = "PxMe", cluster u64, node u64, length u16, text, run u64
//! ```
//!
//! Integers are little-endian. `to` is the node that the caller wants, so that a wrong address is noticed. The question
//! is asked in place of a hello, by somebody who does not know the cluster yet, and nothing follows the answer.
//!
//! Where both sides tell their [run](RunId), the welcome is followed by that of the called side; the caller answers with
//! its own, and is then let in or not:
//!
//! ```text
//! caller  = run u64, is at home u8
//! verdict = "PxOk", or a refusal
//! ```
//!
//! Nodes of the first release tell no run, and have zeros there.

use std::io;

use bytes::{Buf, BufMut};
use paxos::{ClusterId, Identity, NodeId, StorageId, transport::Lane, wire};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::Stream;

const HELLO: &[u8; 4] = b"PxHi";
pub(crate) const WELCOME: &[u8; 4] = b"PxOk";
const REFUSAL: &[u8; 4] = b"PxNo";
const QUESTION: &[u8; 4] = b"PxWh";
const ANSWER: &[u8; 4] = b"PxMe";
const TELLS_RUN: u8 = 1;
/// What every connection with TLS begins with, and none of ours.
pub(super) const TLS_HANDSHAKE: u8 = 0x16;
const MAX_REFUSAL_BYTES: usize = 512;
/// How long the text may be that a node tells anybody of itself, in bytes.
pub(super) const MAX_INTRODUCTION_BYTES: usize = 4 << 10;

/// What a node tells anybody who asks; see [`introduction`](super::introduction).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Its [`TcpConfig::introduction`](super::TcpConfig::introduction).
    pub text: String,
}

/// One run of a process as a node, by a random number: two that run on copies of one disk have the same ids otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RunId(u64);

impl RunId {
    pub(super) fn draw() -> Self {
        Self(fastrand::u64(1..))
    }

    /// Zero tells nothing.
    fn told(value: u64) -> Option<Self> {
        (value > 0).then_some(Self(value))
    }
}

/// Who answers at an address; see [`who_is_at`](super::who_is_at).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// What it tells anybody.
    pub introduction: Introduction,
    /// Which run of the node it is; nodes of the first release do not tell.
    pub run: Option<RunId>,
}

/// What a process says of itself at the beginning of each connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Me {
    pub(super) identity: Identity,
    pub(super) run: RunId,
    /// It has answered itself where the members look for the node.
    pub(super) is_at_home: bool,
}

/// Who has called, once it is known to be no stranger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) storage: StorageId,
    pub(super) lane: Lane,
    /// Nodes of the first release do not tell.
    pub(super) run: Option<RunId>,
    /// It is where its members look for the node. Nodes of the first release do not know, and are believed.
    pub(super) is_at_home: bool,
}

/// Why there is no connection.
#[derive(Debug)]
pub(crate) enum HandshakeError {
    /// The connection broke before the handshake was over.
    Io(io::Error),
    /// One of the two sides does not want the other.
    Refused(String),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

fn refused<T>(why: impl Into<String>) -> Result<T, HandshakeError> {
    Err(HandshakeError::Refused(why.into()))
}

/// The calling side. Returns which run of the node it has reached.
pub(super) async fn call(
    stream: &mut Stream,
    Me { identity: me, run, is_at_home }: Me,
    to: NodeId,
    lane: Lane,
) -> Result<Option<RunId>, HandshakeError> {
    let mut hello = Vec::with_capacity(40);
    hello.put_slice(HELLO);
    hello.put_slice(&[wire::VERSION, wire::VERSION, lane as u8, TELLS_RUN]);
    hello.put_u64_le(me.cluster.0);
    hello.put_u64_le(me.node.0);
    hello.put_u64_le(me.storage.0);
    hello.put_u64_le(to.0);
    stream.write_all(&hello).await?;

    hear_welcome(stream, to).await?;
    let mut welcome = [0; 20];
    stream.read_exact(&mut welcome).await?;
    let mut welcome = &welcome[..];
    let version = welcome.get_u8();
    let tells_run = welcome.get_u8() == TELLS_RUN;
    welcome.advance(2);
    let cluster = ClusterId(welcome.get_u64_le());
    let node = NodeId(welcome.get_u64_le());
    if version != wire::VERSION {
        return refused(format!("it speaks protocol version {version}, this node {}", wire::VERSION));
    }
    if cluster != me.cluster {
        return refused(format!("it belongs to cluster {cluster}, this node to cluster {}", me.cluster));
    }
    if node != to {
        return refused(format!("node {node} answered where node {to} was expected: check the addresses"));
    }
    if !tells_run {
        return Ok(None);
    }
    let reached = RunId::told(stream.read_u64_le().await?);
    let mut own = Vec::with_capacity(9);
    own.put_u64_le(run.0);
    own.put_u8(u8::from(is_at_home));
    stream.write_all(&own).await?;
    hear_welcome(stream, to).await?;
    Ok(reached)
}

/// Hears whether the called side lets this one in.
async fn hear_welcome(stream: &mut Stream, to: NodeId) -> Result<(), HandshakeError> {
    expect(&format!("node {to}"), stream, WELCOME).await
}

/// Hears the expected word from somebody, or why it is not said.
pub(crate) async fn expect(
    whom: &str,
    stream: &mut (impl AsyncRead + Unpin),
    expected: &[u8; 4],
) -> Result<(), HandshakeError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic == *REFUSAL {
        let length = usize::from(stream.read_u16_le().await?);
        let mut why = vec![0; length.min(MAX_REFUSAL_BYTES)];
        stream.read_exact(&mut why).await?;
        return refused(format!("{whom} refused: {}", printable(&why)));
    }
    if magic != *expected {
        return refused(format!("no node answered, but something that says {:?}", printable(&magic)));
    }
    Ok(())
}

/// Asks who listens at the other end.
pub(super) async fn ask(stream: &mut Stream) -> Result<Answer, HandshakeError> {
    stream.write_all(QUESTION).await?;
    expect("it", stream, ANSWER).await?;
    let cluster = ClusterId(stream.read_u64_le().await?);
    let node = NodeId(stream.read_u64_le().await?);
    let length = usize::from(stream.read_u16_le().await?);
    let mut text = vec![0; length.min(MAX_INTRODUCTION_BYTES)];
    stream.read_exact(&mut text).await?;
    let introduction = Introduction { cluster, node, text: String::from_utf8_lossy(&text).into_owned() };
    // Nodes of the first release end here.
    let run = stream.read_u64_le().await.ok().and_then(RunId::told);
    Ok(Answer { introduction, run })
}

async fn introduce(stream: &mut Stream, me: Me, text: &str) -> io::Result<()> {
    let text = text.as_bytes();
    let text = &text[..text.len().min(MAX_INTRODUCTION_BYTES)];
    let mut answer = Vec::with_capacity(30 + text.len());
    answer.put_slice(ANSWER);
    answer.put_u64_le(me.identity.cluster.0);
    answer.put_u64_le(me.identity.node.0);
    answer.put_u16_le(text.len() as u16);
    answer.put_slice(text);
    answer.put_u64_le(me.run.0);
    stream.write_all(&answer).await?;
    stream.shutdown().await
}

/// The called side. A caller that is refused, by `recognise` or before, is told why; one that asks is told who this is, and
/// that is all: `None`.
pub(super) async fn answer(
    stream: &mut Stream,
    me: Me,
    introduction: &str,
    recognise: impl AsyncFnOnce(Caller) -> Result<(), String>,
) -> Result<Option<Caller>, HandshakeError> {
    match receive(stream, me, introduction, recognise).await {
        Err(HandshakeError::Refused(why)) => refuse(stream, why).await,
        received => received,
    }
}

/// Tells a caller why it is refused.
pub(crate) async fn refuse<T>(stream: &mut Stream, why: String) -> Result<T, HandshakeError> {
    let mut refusal = Vec::new();
    refusal.put_slice(REFUSAL);
    let text = &why.as_bytes()[..why.len().min(MAX_REFUSAL_BYTES)];
    refusal.put_u16_le(text.len() as u16);
    refusal.put_slice(text);
    // The caller may be gone already; that it is refused is what counts.
    let _ = stream.write_all(&refusal).await;
    let _ = stream.shutdown().await;
    // A connection that is closed with something unread in it is reset, and the answer lost.
    let _ = stream.try_read(&mut [0; 4 << 10]);
    Err(HandshakeError::Refused(why))
}

async fn receive(
    stream: &mut Stream,
    me: Me,
    introduction: &str,
    recognise: impl AsyncFnOnce(Caller) -> Result<(), String>,
) -> Result<Option<Caller>, HandshakeError> {
    let Some((mut caller, tells_run)) = hear(stream, me.identity).await? else {
        introduce(stream, me, introduction).await?;
        return Ok(None);
    };
    let mut welcome = Vec::with_capacity(32);
    welcome.put_slice(WELCOME);
    welcome.put_slice(&[wire::VERSION, if tells_run { TELLS_RUN } else { 0 }, 0, 0]);
    welcome.put_u64_le(me.identity.cluster.0);
    welcome.put_u64_le(me.identity.node.0);
    if tells_run {
        welcome.put_u64_le(me.run.0);
        stream.write_all(&welcome).await?;
        caller.run = RunId::told(stream.read_u64_le().await?);
        caller.is_at_home = stream.read_u8().await? > 0;
        welcome.truncate(WELCOME.len());
    }
    recognise(caller).await.map_err(HandshakeError::Refused)?;
    stream.write_all(&welcome).await?;
    Ok(Some(caller))
}

/// Who calls, and whether it tells its run; `None` if it only asks.
async fn hear(stream: &mut Stream, me: Identity) -> Result<Option<(Caller, bool)>, HandshakeError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic == *QUESTION {
        return Ok(None);
    }
    if magic[0] == TLS_HANDSHAKE {
        return refused("the caller speaks TLS, and this node does not");
    }
    if magic != *HELLO {
        return refused(format!("the caller is no node, it says {:?}", printable(&magic)));
    }
    let mut hello = [0; 36];
    stream.read_exact(&mut hello).await?;
    let mut hello = &hello[..];
    let (lowest, highest) = (hello.get_u8(), hello.get_u8());
    let lane = hello.get_u8();
    let tells_run = hello.get_u8() == TELLS_RUN;
    let cluster = ClusterId(hello.get_u64_le());
    let node = NodeId(hello.get_u64_le());
    let storage = StorageId(hello.get_u64_le());
    let to = NodeId(hello.get_u64_le());
    if !(lowest..=highest).contains(&wire::VERSION) {
        return refused(format!(
            "the caller speaks protocol versions {lowest} to {highest}, this node {}",
            wire::VERSION
        ));
    }
    if cluster != me.cluster {
        return refused(format!(
            "the caller belongs to cluster {cluster}, this node to cluster {}",
            me.cluster
        ));
    }
    if to != me.node {
        return refused(format!(
            "the caller looks for node {to}, this is node {}: check the addresses",
            me.node
        ));
    }
    let Some(lane) = Lane::ALL.into_iter().find(|known| *known as u8 == lane) else {
        return refused(format!("the caller wants lane {lane}, which this node does not know"));
    };
    Ok(Some((Caller { cluster, node, storage, lane, run: None, is_at_home: true }, tells_run)))
}

/// What somebody else sent, fit for a log.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|char| !char.is_control()).collect()
}
