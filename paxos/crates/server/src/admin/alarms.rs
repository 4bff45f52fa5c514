//! The alarms whose causes the server observes. The library raises the others.

use std::collections::BTreeSet;

use paxos::{
    Group, Member, Node, NodeId,
    alarm::{AlarmKind, Severity},
};

use super::{context::Context, placement_report, report::AlarmReport, witnesses};
use crate::{net::CERTIFICATE_ALARMS, node_context::NodeContext};

/// Raises and ends them. `obstacle` is why the node is not ready.
pub(super) fn update(node: &NodeContext, local: &Context<'_>, obstacle: Option<String>) {
    let Some(consensus) = node.consensus.upgrade() else { return };
    let alarms = consensus.alarms();
    alarms.set(AlarmKind::NoMajority, placement_report::lost_majority(local));
    alarms.set_for_peers(AlarmKind::DuplicateNode, duplicates(&consensus));
    alarms.set_for_peers(AlarmKind::AbsentMember, absent_members(local));
    witnesses::update_alarms(&consensus);
    if let Some(certificates) = &node.certificates {
        let mut problems = certificates.typed_alarms();
        CERTIFICATE_ALARMS.into_iter().for_each(|kind| alarms.set(kind, problems.remove(&kind)));
    }
    let archiver = node.archiver.get();
    alarms.set(AlarmKind::ArchiveFails, archiver.and_then(|archiver| archiver.failure()));
    alarms.set(AlarmKind::ArchiveGap, archiver.and_then(|archiver| archiver.recent_gap()));
    alarms.set(AlarmKind::NotReady, obstacle);
}

/// The first one is the headline.
pub(super) fn list(local: &Context<'_>) -> Vec<AlarmReport> {
    let mut alarms: Vec<_> = local.groups.iter().flat_map(|group| group.alarms().list()).collect();
    if let Some(node) = local.consensus.upgrade() {
        // The node's health does not depend on a replica that is moving in or out, for which notices are routine.
        let shown: BTreeSet<_> = local.groups.iter().map(Group::id).collect();
        let others = node.groups().into_iter().filter(|group| !shown.contains(&group.id()));
        alarms.extend(
            others
                .flat_map(|group| group.alarms().list())
                .filter(|it| it.kind.severity() != Severity::Notice),
        );
        alarms.extend(node.alarms().list());
    }
    alarms.into_iter().map(AlarmReport::from).collect()
}

fn duplicates(node: &Node) -> impl Iterator<Item = (NodeId, String)> {
    node.duplicates().into_iter().filter(|duplicate| !duplicate.is_here).map(|duplicate| {
        let text = format!(
            "another process runs as node {} on a copy of its disk, at {}; the real node is at {}. The copy is \
             rejected and does no harm: stop it",
            duplicate.node, duplicate.copy, duplicate.original
        );
        (duplicate.node, text)
    })
}

fn absent_members(local: &Context<'_>) -> impl Iterator<Item = (NodeId, String)> {
    local.groups.first().map(absent_initial_members).unwrap_or_default().into_iter().filter(|node| *node != local.id).map(|node| {
        let text = format!(
            "node {node} has not taken part since this cluster was bootstrapped. If it is new, start it. If the \
             cluster had data and the other nodes have lost their disks, that data exists only on node {node} and \
             writes now go to an empty cluster: stop these nodes and recover from node {node}"
        );
        (node, text)
    })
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
