//! What the members have announced about their versions of the service.

use std::{format, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    node::PeerHealth,
    support::SmallMap,
    types::{Member, Membership, NodeId},
};

const MAGIC: &[u8] = b"PSVC";
/// Follows the version. Release 0.2.6 takes the first byte for support of idempotency keys, and the second for support of
/// corrections of the time.
const CAPABILITIES: &[u8] = &[1, 1];
/// Follows those since release 0.3.0.
const HAS_PIPELINES: &[u8] = &[1];

pub(crate) fn announcement(version: u32) -> Bytes {
    [MAGIC, &version.to_le_bytes(), CAPABILITIES, HAS_PIPELINES].concat().into()
}

/// Whether only a release before 0.2.6 announces `metadata`. A witness, or a node in plain `Sessions`, has no [`MAGIC`].
pub(crate) fn is_from_old_release(metadata: &[u8]) -> bool {
    let rest = metadata.strip_prefix(MAGIC);
    rest.is_some_and(|rest| rest.len() < size_of::<u32>() + CAPABILITIES.len())
}

/// Whether the voters that are known to run the service, or are witnesses, form a quorum.
pub(crate) fn has_quorum_of_services(own: NodeId, members: &Membership, peers: &[PeerHealth]) -> bool {
    let runs_service = |node| {
        peers.iter().any(|peer| peer.node == node && peer.announced.as_deref().and_then(announced).is_some())
    };
    members.is_quorum(|voter: &Member| voter.node == own || voter.is_witness() || runs_service(voter.node))
}

/// Whether the node that announces `metadata` would halt at a command of a pipeline.
pub(crate) fn lacks_pipelines(metadata: &[u8]) -> bool {
    metadata.strip_prefix(MAGIC).is_some_and(|rest| rest.len() <= size_of::<u32>() + CAPABILITIES.len())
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
        Self { members: counted.chain([(own, own_version)]).collect(), cluster: SmallMap::new() }
    }

    pub(crate) fn within(self, cluster: Self) -> Self {
        Self { cluster: cluster.members, ..self }
    }

    fn all(&self) -> SmallMap<NodeId, Option<u32>> {
        self.cluster.iter().chain(&self.members).map(|(node, version)| (*node, *version)).collect()
    }

    /// The newest version that all members are known to support.
    pub(crate) fn common(&self) -> u32 {
        let members = self.members.values().map(|version| version.unwrap_or(0));
        // Every node of a sharded service has version 1, so one that is down need not keep it from a new group.
        members.chain(self.cluster.values().map(|version| version.unwrap_or(1))).min().unwrap_or(0)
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
            Some(version) if *version >= needed => None,
            Some(version) => Some(format!("node {node} runs version {version}")),
            None => Some(format!("node {node} is unreachable or announces no version")),
        };
        let obstacles: Vec<String> = self.all().iter().filter_map(obstacle).collect();
        format!(
            "the command needs version {needed} of the service on all members, but {}; upgrade or remove such \
             nodes",
            obstacles.join(", and ")
        )
    }
}
