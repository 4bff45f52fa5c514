//! How this node describes itself in Redis' terms, in `HELLO`, `INFO` and `ROLE`.

use kvstore_engine::NodeAddresses;
use paxos::NodeId;

use crate::{
    cluster::Cluster,
    services::clients::{Port, Session},
};

/// The version of Redis whose behavior the commands follow.
pub(super) const REDIS_VERSION: &str = "7.4.0";

/// Libraries that look at a node's role only to verify the answer of a Sentinel.
const CHECK_ROLE_ONLY_WITH_SENTINEL: [&str; 1] = ["ioredis"];

#[derive(Debug)]
pub(super) enum Role {
    Master,
    /// With the address of its master, if it names one.
    Replica(Option<NodeAddresses>),
}

impl Role {
    /// The role that this node reports to a client.
    ///
    /// A follower forwards writes, so by default it reports `master`: some clients that are given one address
    /// refuse to write to a replica. Where clients discover the master, it reports the role under which
    /// `CLUSTER` and `SENTINEL` list it.
    pub(super) fn of(cluster: &Cluster, session: &Session) -> Self {
        let per_group = cluster.has_master_per_group();
        let is_discovered = per_group
            || cluster.directory.own_sentinel_address().is_some()
            || session.uses_library(&CHECK_ROLE_ONLY_WITH_SENTINEL);
        if !is_discovered && cluster.availability.is_serving() {
            return Self::Master;
        }
        let own = cluster.settings.node;
        let topology = cluster.advertised_topology(per_group, session.endpoints.listener);
        if topology.masters().contains(&own) {
            return Self::Master;
        }
        Self::Replica(topology.master_of(own).and_then(|master| topology.addresses.get(&master).cloned()))
    }

    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Replica(_) => "slave",
        }
    }
}

pub(super) fn redis_mode(cluster: &Cluster, session: &Session) -> &'static str {
    match session.endpoints.port {
        Port::Sentinel => "sentinel",
        Port::Data if cluster.is_redis_cluster() => "cluster",
        Port::Data => "standalone",
    }
}

/// A node's ID in the format of Redis Cluster.
pub(super) fn redis_node_id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}
