//! The alarms whose causes the server observes. The library raises the others.

use paxos::{
    Group, Node, NodeId,
    alarm::{AlarmKind, Severity},
    internal::SmallSet,
};

use super::{context::Context, placement_report, report::AlarmReport, witnesses};
use crate::{net::CERTIFICATE_ALARMS, node_context::NodeContext};

/// Raises and ends them. `obstacle` is why the node is not ready.
pub(super) fn update(node: &NodeContext, local: &Context<'_>, obstacle: Option<String>) {
    let Some(consensus) = node.consensus.upgrade() else { return };
    let alarms = consensus.alarms();
    alarms.set(AlarmKind::NoMajority, placement_report::lost_majority(local));
    alarms.set_for_peers(AlarmKind::DuplicateNode, duplicates(&consensus));
    witnesses::update_alarms(&consensus);
    if let Some(certificates) = &node.certificates {
        let mut problems = certificates.alarms();
        CERTIFICATE_ALARMS.into_iter().for_each(|kind| alarms.set(kind, problems.remove(&kind)));
    }
    let archiver = node.archiver.get();
    alarms.set(AlarmKind::ArchiveFails, archiver.and_then(|archiver| archiver.failure()));
    alarms.set(AlarmKind::ArchiveGap, archiver.and_then(|archiver| archiver.recent_gap()));
    alarms.set(AlarmKind::NotReady, obstacle);
}

/// The reasons for which empty nodes hold no first election, the most specific first.
pub(super) const BOOTSTRAP_ALARMS: [AlarmKind; 2] = [AlarmKind::FormerPeer, AlarmKind::AbsentMember];

/// The first one is the headline.
pub(super) fn list(local: &Context<'_>) -> Vec<AlarmReport> {
    let mut alarms: Vec<_> = local.groups.iter().flat_map(|group| group.alarms().list()).collect();
    if let Some(node) = local.consensus.upgrade() {
        // The node's health does not depend on a replica that is moving in or out, for which notices are routine.
        let shown: SmallSet<_> = local.groups.iter().map(Group::id).collect();
        let others = node.groups().into_iter().filter(|group| !shown.contains(&group.id()));
        alarms.extend(
            others
                .flat_map(|group| group.alarms().list())
                .filter(|it| it.kind.severity() != Severity::Notice),
        );
        alarms.extend(node.alarms().list());
    }
    // All groups wait for the same nodes.
    let mut absent = SmallSet::new();
    alarms.retain(|alarm| !BOOTSTRAP_ALARMS.contains(&alarm.kind) || absent.insert((alarm.kind, alarm.peer)));
    alarms.into_iter().map(AlarmReport::from).collect()
}

/// Why `groups` hold no first election, as a reason for not being ready.
pub(super) fn awaited_members(groups: &[Group]) -> Option<String> {
    if let Some(text) = groups.iter().find_map(|group| group.alarms().text(AlarmKind::FormerPeer)) {
        return Some(format!("it {text}"));
    }
    let alarms = groups.iter().flat_map(|group| group.alarms().list());
    let absent: SmallSet<_> =
        alarms.filter(|alarm| alarm.kind == AlarmKind::AbsentMember).filter_map(|alarm| alarm.peer).collect();
    let nodes: Vec<_> = absent.iter().map(|node| format!("node {node}")).collect();
    (!nodes.is_empty()).then(|| format!("it has no data yet, and waits for {}", nodes.join(" and ")))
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
