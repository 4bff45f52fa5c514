//! Warnings about links, and about node identity: a copied disk, another cluster with this name, or a second bootstrap.

use paxos::{Group, Member, NodeId};

use super::context::Context;

pub(super) fn identity_warnings(local: &Context<'_>) -> Vec<String> {
    let Some(node) = local.consensus.upgrade() else { return Vec::new() };
    let duplicates = node.duplicates().into_iter().filter(|duplicate| !duplicate.is_here).map(|duplicate| {
        format!(
            "another process runs as node {} on a copy of its disk, at {}; the real node is at {}. The copy is \
             rejected and does no harm: stop it",
            duplicate.node, duplicate.copy, duplicate.original
        )
    });
    let absent = local.groups.first().map(absent_initial_members).unwrap_or_default().into_iter().map(|node| {
        format!(
            "node {node} has not taken part since this cluster was bootstrapped. If it is new, start it. If the \
             cluster had data and the other nodes have lost their disks, that data exists only on node {node} and \
             writes now go to an empty cluster: stop these nodes and recover from node {node}"
        )
    });
    let strangers = node.strangers().into_iter().map(|stranger| stranger.to_string());
    duplicates.chain(strangers).chain(absent).collect()
}

/// The initial members whose disk IDs the leader has not recorded, although it has recorded the others'.
fn absent_initial_members(replica: &Group) -> Vec<NodeId> {
    let membership = replica.membership().borrow().clone();
    if replica.leader().borrow().is_none() || membership.version < 2 {
        return Vec::new();
    }
    // Members that were added later have a higher first round.
    let is_absent = |voter: &&Member| voter.storage.is_none() && voter.first_round == 0;
    membership.voting().filter(is_absent).map(|voter| voter.node).collect()
}

/// An alarm for each peer that is reached only through another node.
pub(super) fn link_alarms(local: &Context<'_>) -> impl Iterator<Item = String> {
    local.consensus.upgrade().into_iter().flat_map(|node| node.peers()).filter_map(|peer| {
        Some(format!(
            "its link to node {} is broken, so node {} relays for them: check the network between this node \
                 and {}",
            peer.node, peer.relay?, peer.address
        ))
    })
}
