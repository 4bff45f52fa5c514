//! What the members have announced about their versions of the service.

use std::{collections::BTreeMap, format, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    node::PeerHealth,
    types::{Member, Membership, NodeId},
};

const MAGIC: &[u8] = b"PSVC";
/// Follows the version since release 0.2.5.
const HAS_KEYS: &[u8] = &[1];
/// Follows that since release 0.2.6.
const HAS_CORRECTIONS: &[u8] = &[1];

pub(super) fn announcement(version: u32) -> Bytes {
    [MAGIC, &version.to_le_bytes(), HAS_KEYS, HAS_CORRECTIONS].concat().into()
}

/// False if the node that has announced `metadata` would halt at a correction of the time.
pub(super) fn may_know_corrections(metadata: &[u8]) -> bool {
    metadata.strip_prefix(MAGIC).is_none_or(|rest| rest.len() > size_of::<u32>() + HAS_KEYS.len())
}

/// Which nodes are known to support idempotency keys. Release 0.2.4 halts at one.
pub(super) enum KeySupport {
    LackingOn(NodeId),
    Minority,
    Quorum,
    All,
}

impl KeySupport {
    /// `peers` has the last announcements, so that a peer is not taken for upgraded because it is silent.
    pub(super) fn of(own: NodeId, members: &Membership, peers: &BTreeMap<NodeId, Bytes>) -> Self {
        let has_keys = |node| Some(peers.get(&node)?.strip_prefix(MAGIC)?.len() > size_of::<u32>());
        if let Some(node) = peers.keys().find(|node| has_keys(**node) == Some(false)) {
            return Self::LackingOn(*node);
        }
        let is_known = |node| {
            node == own || has_keys(node).is_some() || members.member(node).is_some_and(Member::is_witness)
        };
        if members.voters().filter(|voter| is_known(*voter)).count() < members.quorum() {
            return Self::Minority;
        }
        if peers.keys().copied().all(is_known) { Self::All } else { Self::Quorum }
    }
}

/// Later releases may append fields.
fn announced(metadata: &[u8]) -> Option<u32> {
    metadata.strip_prefix(MAGIC)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// The version of each member that must support a new one. `None` if it has not announced any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    members: BTreeMap<NodeId, Option<u32>>,
    /// All nodes of a sharded cluster, because any of them may receive a replica.
    cluster: BTreeMap<NodeId, Option<u32>>,
}

impl Versions {
    pub(super) fn of((own, own_version): (NodeId, u32), members: &Membership, peers: &[PeerHealth]) -> Self {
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
        Self { members: counted.chain([(own, own_version)]).collect(), cluster: BTreeMap::new() }
    }

    pub(super) fn within(self, cluster: Self) -> Self {
        Self { cluster: cluster.members, ..self }
    }

    fn all(&self) -> BTreeMap<NodeId, Option<u32>> {
        self.cluster.iter().chain(&self.members).map(|(node, version)| (*node, *version)).collect()
    }

    /// The newest version that all members are known to support.
    pub(super) fn common(&self) -> u32 {
        let members = self.members.values().map(|version| version.unwrap_or(0));
        // Every node of a sharded service has version 1, so one that is down need not keep it from a new group.
        members.chain(self.cluster.values().map(|version| version.unwrap_or(1))).min().unwrap_or(0)
    }

    /// Whether a member has announced a version below `needed`.
    pub(super) fn rule_out(&self, needed: u32) -> bool {
        self.all().values().flatten().any(|version| *version < needed)
    }

    /// Whether `node` is up, and runs a version below `version`.
    pub(super) fn is_older(&self, node: NodeId, version: u32) -> bool {
        self.members.get(&node).copied().flatten().is_some_and(|announced| announced < version)
    }

    /// Names the members that prevent version `needed`.
    pub(super) fn explain(&self, needed: u32) -> String {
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
