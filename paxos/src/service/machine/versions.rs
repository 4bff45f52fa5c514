//! What the members have announced about their versions of the service.

use std::{format, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    cluster::version::LibraryVersions,
    node::PeerHealth,
    support::SmallMap,
    types::{Membership, NodeId},
};

const MAGIC: &[u8] = b"PSVC";
/// Follows the version. Without it, release 0.3.0 refuses the node, or all pipelines.
const CAPABILITIES: &[u8] = &[1, 1, 1];

pub(crate) fn announcement(version: u32) -> Bytes {
    [MAGIC, &version.to_le_bytes(), CAPABILITIES].concat().into()
}

/// Later releases may append fields.
fn announced(metadata: &[u8]) -> Option<u32> {
    metadata.strip_prefix(MAGIC)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// The version of each member that must support a new one. `None` if it has not announced any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    members: SmallMap<NodeId, Option<u32>>,
    /// All nodes of a sharded cluster, because any of them may receive a replica.
    cluster: SmallMap<NodeId, Option<u32>>,
    /// Those of either that hold a rollback open.
    holding: Vec<NodeId>,
}

impl Versions {
    pub(crate) fn of((own, own_version): (NodeId, u32), members: &Membership, peers: &[PeerHealth]) -> Self {
        // An initial member that is never started must not block a new group.
        let are_disks_recorded = members.members.iter().any(|member| member.storage.is_some());
        let counted =
            members.members.iter().filter(|member| member.node != own && !member.is_witness()).filter_map(
                |member| {
                    let peer = peers.iter().find(|peer| peer.node == member.node);
                    let version = peer.and_then(|peer| announced(peer.announced.as_ref()?));
                    let has_never_joined = are_disks_recorded && member.storage.is_none();
                    (version.is_some() || !has_never_joined).then_some((member.node, version))
                },
            );
        // Until it knows the members, a node must assume that they are older.
        let own_version = (!members.members.is_empty()).then_some(own_version);
        let members = counted.chain([(own, own_version)]).collect();
        Self { members, cluster: SmallMap::new(), holding: Vec::new() }
    }

    pub(crate) fn within(self, cluster: Self) -> Self {
        Self { cluster: cluster.members, ..self }
    }

    pub(crate) fn with_holds(self, stated: &LibraryVersions) -> Self {
        Self { holding: self.all().into_keys().filter(|node| stated.holds_rollback(*node)).collect(), ..self }
    }

    fn all(&self) -> SmallMap<NodeId, Option<u32>> {
        self.cluster.iter().chain(&self.members).map(|(node, version)| (*node, *version)).collect()
    }

    /// The newest version that all members are known to support and to permit.
    pub(crate) fn common(&self) -> u32 {
        let members = self.members.values().map(|version| version.unwrap_or(0));
        // Every node of a sharded service has version 1, so one that is down need not keep it from a new group.
        let cluster = self.cluster.values().map(|version| version.unwrap_or(1));
        // A hold permits version 1, which a new group needs and every program has.
        members.chain(cluster).chain(self.holding.first().map(|_| 1)).min().unwrap_or(0)
    }

    /// Whether a member has announced a version below `needed`.
    pub(crate) fn rule_out(&self, needed: u32) -> bool {
        self.all().values().flatten().any(|version| *version < needed)
    }

    /// Whether `node` is up, and runs a version below `version`.
    pub(crate) fn is_older(&self, node: NodeId, version: u32) -> bool {
        self.members.get(&node).copied().flatten().is_some_and(|announced| announced < version)
    }

    /// Names the members that prevent version `needed`.
    pub(crate) fn explain(&self, needed: u32) -> String {
        let obstacle = |(node, version): (&NodeId, &Option<u32>)| match version {
            _ if needed > 1 && self.holding.contains(node) => {
                Some(format!("node {node} holds a rollback open (--hold-level)"))
            }
            Some(version) if *version >= needed => None,
            Some(version) => Some(format!("node {node} runs version {version}")),
            None => Some(format!("node {node} is unreachable or announces no version")),
        };
        let obstacles: Vec<String> = self.all().iter().filter_map(obstacle).collect();
        let advice = if self.holding.is_empty() {
            "upgrade or remove such nodes"
        } else {
            "run the new program on all nodes, without the hold"
        };
        format!(
            "the command needs version {needed} of the service on all members, but {}; {advice}",
            obstacles.join(", and ")
        )
    }
}
