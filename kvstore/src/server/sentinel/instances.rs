//! The master and its replicas.

use paxos::NodeId;

use crate::{machine::NodeAddresses, net::ListenerKind as Door, server::Shared};

/// The master name in nearly every client configuration. The cluster's own name works too.
const DEFAULT_NAME: &str = "mymaster";

/// The names under which clients find the master.
pub(in crate::server) fn master_names(shared: &Shared) -> Vec<&str> {
    let mut names = vec![DEFAULT_NAME, &shared.settings.cluster];
    names.dedup();
    names
}

/// A node, at one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct Instance {
    pub(in crate::server) node: NodeId,
    pub(in crate::server) host: String,
    pub(in crate::server) port: String,
    /// This node does not hear it: "subjectively down", in Sentinel's terms.
    pub(in crate::server) is_down: bool,
}

impl Instance {
    pub(in crate::server) fn new(node: NodeId, addresses: &NodeAddresses, is_down: bool) -> Self {
        let (host, port) = addresses.host_and_port();
        Self { node, host: host.to_owned(), port: port.to_owned(), is_down }
    }

    /// `host:port`, which is Sentinel's name for every instance but a master.
    pub(in crate::server) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// What a Sentinel monitors under one master name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct Instances {
    pub(in crate::server) master: Instance,
    /// Without the masters of other hash slots, which do not report the role of a replica.
    pub(in crate::server) replicas: Vec<Instance>,
}

impl Instances {
    /// With the addresses for clients of `door`; `None` if this node names no master.
    pub(in crate::server) fn of(shared: &Shared, door: Door) -> Option<Self> {
        let topology = shared.advertised_topology(shared.has_master_per_group(), door);
        let (master, replicas) = topology.nodes_at(0)?;
        let instance = |node: &NodeId| {
            Some(Instance::new(*node, topology.addresses.get(node)?, topology.silent.contains(node)))
        };
        Some(Self { master: instance(&master)?, replicas: replicas.iter().filter_map(instance).collect() })
    }
}
