//! The master and its replicas.

use kvstore_engine::NodeAddresses;
use paxos::NodeId;

use crate::{
    cluster::{Cluster, Replica, SlotRange},
    net::ListenerKind,
    services::clients::{Endpoints, Port},
};

/// The master name in nearly every client configuration. The cluster's own name works too.
const DEFAULT_NAME: &str = "mymaster";

/// The names under which clients find the master.
pub(in crate::server) fn master_names(cluster: &Cluster) -> Vec<&str> {
    let mut names = vec![DEFAULT_NAME, &cluster.settings.cluster];
    names.dedup();
    names
}

/// A node, at one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct Instance {
    pub(in crate::server) node: NodeId,
    pub(in crate::server) host: String,
    pub(in crate::server) port: String,
    /// Its heartbeats have timed out: "subjectively down", in Sentinel's terms.
    pub(in crate::server) is_down: bool,
}

impl Instance {
    fn new(node: NodeId, addresses: &NodeAddresses, is_down: bool) -> Self {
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
    /// Excludes the masters of other hash slots, because they do not report themselves as replicas.
    pub(in crate::server) replicas: Vec<Instance>,
}

impl Instances {
    /// The instances, addressed for this kind of listener; `None` if this node advertises no master.
    pub(in crate::server) fn of(cluster: &Cluster, listener: ListenerKind) -> Option<Self> {
        let topology = cluster.advertised_topology(cluster.has_master_per_group(), listener);
        let SlotRange { master, replicas, .. } = topology.range_at(0)?;
        let instance = |node: &NodeId| {
            Some(Instance::new(*node, topology.addresses.get(node)?, topology.down.contains(node)))
        };
        Some(Self { master: instance(master)?, replicas: replicas.iter().filter_map(instance).collect() })
    }
}

/// The other members, at the kind of port to which the client is connected.
pub(in crate::server) fn other_sentinels(cluster: &Cluster, client: Endpoints) -> Vec<Instance> {
    let down = cluster.peers.down();
    let instance = |node: NodeId| {
        let data = cluster.directory.addresses(node, client.listener)?;
        let addresses =
            if client.port == Port::Data { data } else { cluster.directory.sentinel_address(node)? };
        Some(Instance::new(node, &addresses, down.contains(&node)))
    };
    let members = cluster.replicas.first().into_iter().flat_map(Replica::members);
    members.filter(|node| *node != cluster.settings.node).filter_map(instance).collect()
}
