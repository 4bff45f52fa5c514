//! The handshake between peers.
//!
//! ```text
//! hello   = "PxHi", lowest version u8, highest version u8, lane u8, 1, cluster u64, from u64, storage u64, to u64
//! welcome = "PxOk", version u8, 1, has password u8, 0, cluster u64, node u64, run u64
//! refusal = "PxNo", length u16, text
//!
//! question = "PxWh"
//! answer   = "PxMe", cluster u64, node u64, length u16, text, run u64, storage u64, [1 if it has a password]
//! ```
//!
//! The caller is the side that dials, and the acceptor is the side that listens. Integers are little-endian.
//! `to` is the node that the caller expects to reach, which lets the acceptor detect a wrong address. A
//! caller that does not know the cluster yet sends the question instead of a hello; the connection ends after
//! the answer.
//!
//! The caller replies to the welcome with its own [`RunId`], and is then admitted or refused:
//!
//! ```text
//! caller  = run u64, flags u8 (1: owns its address, 2: a proof follows)
//!           [proof]
//! verdict = "PxOk", or a refusal
//! ```
//!
//! If the acceptor has a password, the caller gives a [proof](crate::socket::proof), whose prologue is the three
//! messages before it. After an answer, a caller that needs a password from the other side gives one whose prologue is
//! that answer.
//!
//! Release 0.1.0 sends 0 for the 1, and the answer of a release up to 0.2.1 ends before the storage id. Both are refused.
//! Otherwise, all releases up to 0.2.6 send the same handshake, so the node recognizes the older ones by their frames.

use std::io;

use bytes::{Buf, BufMut};
use paxos::{ClusterId, Identity, NodeId, StorageId, transport::Lane, wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::socket::{
    Stream,
    keyring::{Key, Keyring},
    proof::{self, Proof},
    verdict::{HandshakeError, WELCOME, expect, printable, refuse, refused},
};

const HELLO: &[u8; 4] = b"PxHi";
const QUESTION: &[u8; 4] = b"PxWh";
const ANSWER: &[u8; 4] = b"PxMe";
const HAS_RUN_ID: u8 = 1;
const HAS_PASSWORD: u8 = 1;
const OWNS_ADDRESS: u8 = 1;
const PROOF_FOLLOWS: u8 = 2;
const TOO_OLD: &str = "runs a release before 0.3.0: upgrade all nodes to 0.3.0 first";
/// Without the magic.
const HELLO_BYTES: usize = 36;
/// The first byte of every TLS connection. No plaintext handshake starts with it.
pub(super) const TLS_HANDSHAKE: u8 = 0x16;
pub(super) const MAX_INTRODUCTION_BYTES: usize = 4 << 10;

/// What a node reports to anyone who asks; see [`introduction`](super::introduction).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Its [`TcpConfig::introduction`](super::TcpConfig::introduction).
    pub text: String,
}

/// A random id for one incarnation of a node. It distinguishes processes started from copies of the same
/// disk, which share all their other ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RunId(u64);

impl RunId {
    pub(super) fn random() -> Self {
        Self(fastrand::u64(1..))
    }
}

/// The process at an address; see [`who_is_at`](super::who_is_at).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The node's introduction.
    pub introduction: Introduction,
    /// The node's incarnation.
    pub run: RunId,
    storage: StorageId,
}

impl Answer {
    /// Whether the process runs on neither the disk `storage` nor a copy of it.
    pub(super) fn has_other_disk(&self, storage: StorageId) -> bool {
        self.storage != storage
    }
}

/// How this process identifies itself in a handshake.
#[derive(Clone, Copy, Debug)]
pub(super) struct Me {
    pub(super) identity: Identity,
    pub(super) run: RunId,
    /// This process has reached itself at its address in the membership.
    pub(super) owns_address: bool,
}

/// A caller that belongs to this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) storage: StorageId,
    pub(super) lane: Lane,
    pub(super) run: RunId,
    /// The caller has reached itself at its address in the membership.
    pub(super) owns_address: bool,
    /// The key that the caller has proven.
    pub(super) key: Key,
}

/// Performs the caller's side of the handshake. Returns the run id of the node that it reached, and its proof.
pub(super) async fn call(
    stream: &mut Stream,
    Me { identity: me, run, owns_address }: Me,
    keyring: &Keyring,
    to: NodeId,
    lane: Lane,
) -> Result<(RunId, Proof), HandshakeError> {
    let mut hello = Vec::with_capacity(HELLO.len() + HELLO_BYTES);
    hello.put_slice(HELLO);
    hello.put_slice(&[wire::VERSION, wire::VERSION, lane as u8, HAS_RUN_ID]);
    hello.put_u64_le(me.cluster.0);
    hello.put_u64_le(me.node.0);
    hello.put_u64_le(me.storage.0);
    hello.put_u64_le(to.0);
    stream.write_all(&hello).await?;

    expect_welcome(stream, to).await?;
    let mut welcome = [0; 20];
    stream.read_exact(&mut welcome).await?;
    let mut fields = &welcome[..];
    let version = fields.get_u8();
    let has_run_id = fields.get_u8() == HAS_RUN_ID;
    let has_password = fields.get_u8() == HAS_PASSWORD;
    fields.advance(1);
    let cluster = ClusterId(fields.get_u64_le());
    let node = NodeId(fields.get_u64_le());
    if version != wire::VERSION {
        return refused(format!("it speaks protocol version {version}, this node {}", wire::VERSION));
    }
    if cluster != me.cluster {
        return refused(format!("it belongs to cluster {cluster}, this node to cluster {}", me.cluster));
    }
    if node != to {
        return refused(format!("node {node} answered where node {to} was expected: check the addresses"));
    }
    if !has_run_id {
        return refused(format!("it {TOO_OLD}"));
    }
    let reached = stream.read_u64_le().await?;
    let mut own = Vec::with_capacity(9);
    own.put_u64_le(run.0);
    own.put_u8(u8::from(owns_address) * OWNS_ADDRESS + u8::from(has_password) * PROOF_FOLLOWS);
    let proof = if has_password {
        stream.write_all(&own).await?;
        let prologue = [&hello[..], WELCOME, &welcome, &reached.to_le_bytes(), &own].concat();
        proof::offer(stream, keyring, &prologue).await?
    } else {
        let proof = Proof::absent(keyring)?;
        stream.write_all(&own).await?;
        proof
    };
    expect_welcome(stream, to).await?;
    Ok((RunId(reached), proof))
}

async fn expect_welcome(stream: &mut Stream, to: NodeId) -> Result<(), HandshakeError> {
    expect(&format!("node {to}"), stream, WELCOME).await
}

/// Requests the other side's introduction.
pub(super) async fn ask(stream: &mut Stream, keyring: &Keyring) -> Result<Answer, HandshakeError> {
    stream.write_all(QUESTION).await?;
    expect("it", stream, ANSWER).await?;
    let cluster = ClusterId(stream.read_u64_le().await?);
    let node = NodeId(stream.read_u64_le().await?);
    let length = usize::from(stream.read_u16_le().await?);
    let mut text = vec![0; length.min(MAX_INTRODUCTION_BYTES)];
    stream.read_exact(&mut text).await?;
    let mut ids = [0; 16];
    match stream.read_exact(&mut ids).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return refused(format!("it {TOO_OLD}"));
        }
        read => read?,
    };
    let mut ids = &ids[..];
    let run = RunId(ids.get_u64_le());
    let storage = StorageId(ids.get_u64_le());
    // The introduction names the address to which a joining node sends its password.
    if !keyring.accepts(Key::NONE) {
        match stream.read_u8().await {
            Ok(HAS_PASSWORD) => {
                let answer = encode_answer(Identity { cluster, node, storage }, run, &text);
                proof::offer(stream, keyring, &answer).await?
            }
            _ => Proof::absent(keyring)?,
        };
    }
    let introduction = Introduction { cluster, node, text: String::from_utf8_lossy(&text).into_owned() };
    Ok(Answer { introduction, run, storage })
}

fn encode_answer(identity: Identity, run: RunId, text: &[u8]) -> Vec<u8> {
    let text = &text[..text.len().min(MAX_INTRODUCTION_BYTES)];
    let mut answer = Vec::with_capacity(38 + text.len());
    answer.put_slice(ANSWER);
    answer.put_u64_le(identity.cluster.0);
    answer.put_u64_le(identity.node.0);
    answer.put_u16_le(text.len() as u16);
    answer.put_slice(text);
    answer.put_u64_le(run.0);
    answer.put_u64_le(identity.storage.0);
    answer
}

async fn introduce(stream: &mut Stream, me: Me, keyring: &Keyring, text: &str) -> Result<(), HandshakeError> {
    let answer = encode_answer(me.identity, me.run, text.as_bytes());
    if !keyring.has_password() {
        stream.write_all(&answer).await?;
        return Ok(stream.shutdown().await?);
    }
    stream.write_all(&[&answer[..], &[HAS_PASSWORD]].concat()).await?;
    match proof::check(stream, keyring, &answer).await {
        // A caller that needs no proof closes the connection.
        Ok(_) | Err(HandshakeError::Io(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Performs the acceptor's side of the handshake, and sends the reason if it refuses the caller. Returns
/// `None` if the caller only asked for the introduction.
pub(super) async fn answer(
    stream: &mut Stream,
    me: Me,
    keyring: &Keyring,
    introduction: &str,
    verify_caller: impl AsyncFnOnce(Caller) -> Result<(), String>,
) -> Result<Option<Caller>, HandshakeError> {
    match receive(stream, me, keyring, introduction, verify_caller).await {
        Err(HandshakeError::Refused(why)) => refuse(stream, why).await,
        received => received,
    }
}

async fn receive(
    stream: &mut Stream,
    me: Me,
    keyring: &Keyring,
    introduction: &str,
    verify_caller: impl AsyncFnOnce(Caller) -> Result<(), String>,
) -> Result<Option<Caller>, HandshakeError> {
    let Some(hello) = read_hello(stream).await? else {
        introduce(stream, me, keyring, introduction).await?;
        return Ok(None);
    };
    let (Identity { cluster, node, storage }, lane) = parse_hello(&hello, me.identity, keyring)?;
    let has_password = u8::from(keyring.has_password()) * HAS_PASSWORD;
    let mut welcome = Vec::with_capacity(32);
    welcome.put_slice(WELCOME);
    welcome.put_slice(&[wire::VERSION, HAS_RUN_ID, has_password, 0]);
    welcome.put_u64_le(me.identity.cluster.0);
    welcome.put_u64_le(me.identity.node.0);
    welcome.put_u64_le(me.run.0);
    stream.write_all(&welcome).await?;
    let run = stream.read_u64_le().await?;
    let flags = stream.read_u8().await?;
    let key = if flags & PROOF_FOLLOWS > 0 {
        let prologue = [&HELLO[..], &hello, &welcome, &run.to_le_bytes(), &[flags]].concat();
        proof::check(stream, keyring, &prologue).await
    } else {
        proof::waive(keyring)
    };
    let key = key.inspect_err(|_| keyring.set_refused_caller(node))?;
    let owns_address = flags & OWNS_ADDRESS > 0;
    let caller = Caller { cluster, node, storage, lane, run: RunId(run), owns_address, key };
    verify_caller(caller).await.map_err(HandshakeError::Refused)?;
    stream.write_all(WELCOME).await?;
    Ok(Some(caller))
}

/// Returns the hello without its magic, or `None` if the caller only asks for the introduction.
async fn read_hello(stream: &mut Stream) -> Result<Option<[u8; HELLO_BYTES]>, HandshakeError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic == *QUESTION {
        return Ok(None);
    }
    if magic[0] == TLS_HANDSHAKE {
        return refused("the caller speaks TLS, and this node does not");
    }
    if magic != *HELLO {
        return refused(format!("the caller is not a node; it sent {:?}", printable(&magic)));
    }
    let mut hello = [0; HELLO_BYTES];
    stream.read_exact(&mut hello).await?;
    Ok(Some(hello))
}

/// Returns the caller and its lane.
fn parse_hello(
    hello: &[u8; HELLO_BYTES],
    me: Identity,
    keyring: &Keyring,
) -> Result<(Identity, Lane), HandshakeError> {
    let mut hello = &hello[..];
    let lowest = hello.get_u8();
    let highest = hello.get_u8();
    let lane = hello.get_u8();
    let has_run_id = hello.get_u8() == HAS_RUN_ID;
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
        if to == me.node {
            keyring.set_refused_caller(node);
        }
        return refused(format!(
            "the caller belongs to cluster {cluster}, this node to cluster {}",
            me.cluster
        ));
    }
    if to != me.node {
        return refused(format!(
            "the caller expects node {to}, but this is node {}: check the addresses",
            me.node
        ));
    }
    let Some(lane) = Lane::ALL.into_iter().find(|known| *known as u8 == lane) else {
        return refused(format!("the caller wants lane {lane}, which this node does not know"));
    };
    if !has_run_id {
        return refused(format!("node {node} {TOO_OLD}"));
    }
    Ok((Identity { cluster, node, storage }, lane))
}
