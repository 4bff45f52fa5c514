//! The nodes and frames of a scenario.

use std::{boxed::Box, format, pin::Pin, string::String, sync::Arc, time::Duration, vec::Vec};

use bytes::Bytes;

use super::recorder::Recorder;
use crate::{
    core::Message,
    transport::{Inbox, Lane, Outgoing, Peer, Transport},
    types::{
        Accepted, Ballot, ClusterId, Entry, EntryKind, GroupId, Identity, Incarnation, NodeId, Slot,
        StorageId,
    },
    wire::Envelope,
};

/// A transport that accepts more bytes than this for a peer that is not reading is considered unbounded. The
/// limit includes the operating system's buffers.
pub const MAX_QUEUE_BYTES: usize = 64 << 20;

pub(super) type Make<'a> = &'a (dyn Fn(NodeId, Option<&str>) -> (Arc<dyn Transport>, String) + Send + Sync);
pub(super) type Outcome = Result<(), String>;
pub(super) type Running<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;
pub(super) type Scenario = for<'a> fn(&'a Harness<'a>) -> Running<'a>;

/// Creates the nodes of a scenario.
pub(super) struct Harness<'a> {
    pub(super) make: Make<'a>,
    pub(super) timeout: Duration,
}

impl Harness<'_> {
    /// A started node with a recording inbox and no peers.
    pub(super) async fn node(&self, id: u64, before: Option<&str>) -> Result<TestNode, String> {
        let (transport, address) = (self.make)(NodeId(id), before);
        let recorder = Recorder::new(self.timeout);
        let node = TestNode { peer: Peer { node: NodeId(id), address }, transport, recorder };
        node.start().await.map_err(|error| format!("start failed: {error}"))?;
        Ok(node)
    }

    /// Nodes 1 to `count`, all connected to each other.
    pub(super) async fn nodes(&self, count: u64) -> Result<Vec<TestNode>, String> {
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
pub(super) fn introduce(nodes: &[&TestNode]) {
    let peers: Vec<Peer> = nodes.iter().map(|node| node.peer.clone()).collect();
    for node in nodes {
        node.transport.set_peers(&peers);
    }
}

/// One incarnation of a node.
pub(super) struct TestNode {
    pub(super) peer: Peer,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) recorder: Arc<Recorder>,
}

impl TestNode {
    pub(super) fn id(&self) -> NodeId {
        self.peer.node
    }

    pub(super) async fn start(&self) -> Result<(), crate::TransportError> {
        let identity = Identity { cluster: CLUSTER, node: self.id(), storage: StorageId(self.id().0) };
        self.transport.start(Inbox::new(identity, self.recorder.clone())).await
    }

    /// A frame sent by this node; see [`frame`].
    pub(super) fn frame(&self, lane: Lane, number: u64, bytes: usize) -> Outgoing {
        frame(self.id(), lane, number, bytes)
    }
}

/// The cluster of all nodes in the suite.
pub const CLUSTER: ClusterId = ClusterId(0x7472_616e_7370_6f72);

/// A frame of about `bytes` bytes from node `from`, carrying a number that the recorder extracts.
pub(super) fn frame(from: NodeId, lane: Lane, number: u64, bytes: usize) -> Outgoing {
    // The contents vary by offset, so that reordered fragments are detected.
    let mut payload = std::vec![number as u8; bytes];
    for (at, word) in payload.as_chunks_mut().0.iter_mut().enumerate() {
        *word = (at as u64 ^ number).to_le_bytes();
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
