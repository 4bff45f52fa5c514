//! The conformance suite for [`Transport`].
//!
//! Call [`conformance`] from a test:
//!
//! ```ignore
//! #[tokio::test(flavor = "multi_thread")]
//! async fn conforms() {
//!     conformance(|node, before| my_transport(node, before)).await.unwrap();
//! }
//! ```
//!
//! The closure creates a node's transport, without starting it, and returns it with the address at which
//! peers can reach it. It is called again each time the node restarts. `before` is the node's previous
//! address, if the new transport must use the same one. Configure queues of at most [`MAX_QUEUE_BYTES`].
//!
//! The suite runs in real time but makes no assertions about timing. It waits up to [`TIMEOUT`] for each
//! expected event.

mod recorder;
mod scenarios;

use std::{
    boxed::Box,
    format,
    future::Future,
    pin::Pin,
    string::{String, ToString},
    sync::Arc,
    time::Duration,
    vec::Vec,
};

use self::recorder::Recorder;
use crate::{
    core::Message,
    transport::{Inbox, Lane, Outgoing, Peer, Transport},
    types::{
        Accepted, Ballot, ClusterId, Entry, EntryKind, GroupId, Identity, Incarnation, NodeId, Slot,
        StorageId,
    },
    wire::Envelope,
};
use bytes::Bytes;

/// How long the suite waits for an expected event before it fails.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The former name of [`TIMEOUT`].
#[deprecated(since = "0.2.1", note = "renamed to `TIMEOUT`")]
pub const PATIENCE: Duration = TIMEOUT;

/// A transport that accepts more bytes than this for a peer that is not reading is considered unbounded. The
/// limit includes the operating system's buffers.
pub const MAX_QUEUE_BYTES: usize = 64 << 20;

/// A failed scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("scenario '{scenario}': {detail}")]
pub struct Violation {
    /// The scenario that failed.
    pub scenario: &'static str,
    /// What was expected, and what happened.
    pub detail: String,
}

/// Runs all scenarios against the transports that `make` creates; see the [module documentation](self). Stops
/// at the first violation.
pub async fn conformance<T, F>(make: F) -> Result<(), Violation>
where
    T: Transport,
    F: Fn(NodeId, Option<&str>) -> (T, String) + Send + Sync,
{
    conformance_within(TIMEOUT, make).await
}

/// Like [`conformance`], with a custom timeout.
pub async fn conformance_within<T, F>(timeout: Duration, make: F) -> Result<(), Violation>
where
    T: Transport,
    F: Fn(NodeId, Option<&str>) -> (T, String) + Send + Sync,
{
    let make = |node, before: Option<&str>| {
        let (transport, address) = make(node, before);
        (Arc::new(transport) as Arc<dyn Transport>, address)
    };
    let harness = Harness { make: &make, timeout };
    for (scenario, run) in scenarios::ALL {
        // A transport may block its caller, in which case the timeout fires at the scenario's next await.
        let ended = tokio::time::timeout(4 * timeout, run(&harness)).await;
        let ended = ended.unwrap_or_else(|_| Err("timed out".to_string()));
        ended.map_err(|detail| Violation { scenario, detail })?;
    }
    Ok(())
}

type Make<'a> = &'a (dyn Fn(NodeId, Option<&str>) -> (Arc<dyn Transport>, String) + Send + Sync);
type Outcome = Result<(), String>;
type Running<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;
type Scenario = for<'a> fn(&'a Harness<'a>) -> Running<'a>;

/// Creates the nodes of a scenario.
struct Harness<'a> {
    make: Make<'a>,
    timeout: Duration,
}

impl Harness<'_> {
    /// A started node with a recording inbox and no peers.
    async fn node(&self, id: u64, before: Option<&str>) -> Result<TestNode, String> {
        let (transport, address) = (self.make)(NodeId(id), before);
        let recorder = Recorder::new(self.timeout);
        let node = TestNode { peer: Peer { node: NodeId(id), address }, transport, recorder };
        node.start().await.map_err(|error| format!("start failed: {error}"))?;
        Ok(node)
    }

    /// Nodes 1 to `count`, all connected to each other.
    async fn nodes(&self, count: u64) -> Result<Vec<TestNode>, String> {
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(self.node(id, None).await?);
        }
        introduce(&nodes.iter().collect::<Vec<_>>());
        for node in &nodes {
            for other in nodes.iter().filter(|other| other.id() != node.id()) {
                node.recorder.connected(other.id()).await?;
            }
        }
        Ok(nodes)
    }
}

/// Gives each node the addresses of all of them.
fn introduce(nodes: &[&TestNode]) {
    let peers: Vec<Peer> = nodes.iter().map(|node| node.peer.clone()).collect();
    for node in nodes {
        node.transport.set_peers(&peers);
    }
}

/// One incarnation of a node.
struct TestNode {
    peer: Peer,
    transport: Arc<dyn Transport>,
    recorder: Arc<Recorder>,
}

impl TestNode {
    fn id(&self) -> NodeId {
        self.peer.node
    }

    async fn start(&self) -> Result<(), crate::TransportError> {
        let identity = Identity { cluster: CLUSTER, node: self.id(), storage: StorageId(self.id().0) };
        self.transport.start(Inbox::new(identity, self.recorder.clone())).await
    }

    /// A frame sent by this node; see [`frame`].
    fn frame(&self, lane: Lane, number: u64, bytes: usize) -> Outgoing {
        frame(self.id(), lane, number, bytes)
    }
}

/// The cluster of all nodes in the suite.
pub const CLUSTER: ClusterId = ClusterId(0x7472_616e_7370_6f72);

/// A frame of about `bytes` bytes from node `from`, carrying a number that the recorder extracts.
fn frame(from: NodeId, lane: Lane, number: u64, bytes: usize) -> Outgoing {
    // The contents vary by offset, so that reordered fragments are detected.
    let mut payload = std::vec![number as u8; bytes];
    for (at, word) in payload.chunks_exact_mut(8).enumerate() {
        word.copy_from_slice(&(at as u64 ^ number).to_le_bytes());
    }
    let payload = Bytes::from(payload);
    let message = match lane {
        Lane::Control => Message::Forward {
            ballot: Ballot::ZERO,
            incarnation: Incarnation(1),
            first: number,
            commands: Vec::from([payload]),
        },
        Lane::Bulk => Message::Learned {
            from: Slot(number),
            entries: Vec::from([Accepted {
                ballot: Ballot::ZERO,
                entry: Entry { kind: EntryKind::Commands, payload },
            }]),
            chosen: Slot::ZERO,
        },
    };
    let envelope =
        Envelope { cluster: CLUSTER, from, storage: StorageId(from.0), group: GroupId(1), message };
    Outgoing::encode(&envelope).expect("test frames are small")
}
