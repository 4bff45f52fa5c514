//! The identity of a server, and the settings that every server needs.

use std::time::Duration;

use clap::ValueEnum;
use kvstore_engine::NodeAddresses;
use paxos::{ClusterId, NodeId, node::Read};

use crate::resp::Limits;

/// The settings that have no default.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// This node's ID.
    pub node: NodeId,
    /// The cluster's display name.
    pub cluster: String,
    /// The cluster's ID. Nodes with another one are rejected.
    pub cluster_id: ClusterId,
    /// The name of the storage backend.
    pub storage: String,
    /// The addresses that this node advertises to clients.
    pub addresses: NodeAddresses,
    /// How commands for a group with another leader are handled.
    pub route: Route,
    /// The maximum number of connected clients.
    pub max_clients: usize,
    /// How long a command may wait for a leader and for its result.
    pub request_timeout: Duration,
    /// Which clients may send `SHUTDOWN`.
    pub shutdown: Shutdown,
    /// How reads are made linearizable.
    pub read: Read,
    /// The size limits of requests.
    pub limits: Limits,
}

/// How a node handles commands for a group that another node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Route {
    /// Forward them to the leader.
    #[default]
    Forward,
    /// Redirect the client to the leader (`-MOVED`), as in Redis Cluster.
    Redirect,
}

/// Which clients may send `SHUTDOWN`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Shutdown {
    /// Clients on this machine.
    #[default]
    Local,
    /// All clients.
    Yes,
    /// No client.
    No,
}

impl Shutdown {
    pub(crate) const fn allows(self, is_local: bool) -> bool {
        match self {
            Self::Local => is_local,
            Self::Yes => true,
            Self::No => false,
        }
    }
}
