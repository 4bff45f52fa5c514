//! What a node that is administered over HTTP has observed in the background.

use std::collections::{BTreeMap, VecDeque};

use paxos::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    pub(crate) traffic: VecDeque<Second>,
    pub(crate) leader_changes: VecDeque<LeaderChange>,
    /// Free and used bytes.
    pub(crate) disk: (u64, u64),
    /// Of the other nodes. An endpoint can change only with its node's incarnation.
    pub(crate) endpoints: BTreeMap<NodeId, Endpoints>,
}

/// What another node has advertised.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) admin: String,
    /// For clients, by flag.
    pub(crate) listeners: BTreeMap<String, String>,
}

/// A group got a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderChange {
    /// Unix time in seconds.
    pub at: u64,
    /// The group.
    pub group: u32,
    /// The new leader.
    pub leader: u64,
}

/// The traffic of one node during one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Read commands per second.
    pub reads: f64,
    /// Write commands per second.
    pub writes: f64,
    /// The median latency of the most frequent command, in milliseconds.
    pub p50_ms: f64,
    /// Its 99th percentile.
    pub p99_ms: f64,
}
