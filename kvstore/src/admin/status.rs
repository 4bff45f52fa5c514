//! Collects this node's status.

use paxos::{NodeId, internal::tasks::join_all};
use paxos_server::admin::{LocalNode, Report};
use serde_json::json;

use super::view::ClientView;
use crate::{
    cluster::{Callee, Cluster, Replica},
    net::ListenerKind,
    services::Services,
};

/// The reply is a simple string that lists the groups in which the node is not in sync.
pub(crate) const OUT_OF_SYNC_REQUEST: &[u8] = b"out-of-sync";

/// What `KV.STATUS` returns to a client of this kind of listener.
pub(crate) async fn report(cluster: &Cluster, services: &Services, listener: ListenerKind) -> Report {
    let data_bytes = data_bytes(cluster).await;
    let mut status = cluster.local().status(&ClientView(cluster, listener)).await;
    amend(cluster, services, listener, &mut status);
    status.data_bytes = data_bytes;
    status
}

pub(crate) async fn data_bytes(cluster: &Cluster) -> u64 {
    cluster.recent_totals().await.iter().map(|(_, totals)| totals.bytes).sum()
}

pub(crate) fn is_stopping(cluster: &Cluster) -> bool {
    cluster.node.get().is_some_and(LocalNode::is_stopping)
}

/// Adds what only `kvstore` knows.
pub(crate) fn amend(cluster: &Cluster, services: &Services, listener: ListenerKind, report: &mut Report) {
    let settings = &cluster.settings;
    let usage = &services.quota.usage;
    report.level = cluster.version.active().0;
    report.level_obstacle = cluster.version.blocker();
    report.resp = cluster.directory.own_addresses(listener).resp;
    report.http.clone_from(&settings.addresses.http);
    report.clients = services.clients.len();
    report.disk = (usage.disk_free.get(), usage.disk_used.get());
    report.traffic = services.traffic.recent();
    report.leader_changes = cluster.view.leader_changes();
    report.extra.extend(cluster.value_store().map(|store| ("value_cache".into(), json!(store.report()))));
}

/// Answers [`OUT_OF_SYNC_REQUEST`].
pub(crate) async fn groups_out_of_sync(cluster: &Cluster) -> String {
    let groups = cluster.local().status(&ClientView(cluster, ListenerKind::Plain)).await.groups;
    groups.iter().filter(|it| !it.in_sync).map(|it| it.group.to_string()).collect::<Vec<_>>().join(" ")
}

/// The number of voters that are up and in sync, and of all voters, in the group with the fewest to spare. A
/// live voter that cannot be asked, because it runs an earlier release, counts as in sync.
pub(crate) async fn usable_voters(cluster: &Cluster) -> (usize, usize) {
    let ask = |callee: Callee| async move {
        let reply = cluster.calls.call(callee.node, &[OUT_OF_SYNC_REQUEST]).await.ok();
        (callee.node, reply.map(|reply| String::from_utf8_lossy(&reply).into_owned()))
    };
    let mut replies = join_all(cluster.calls.callees().into_iter().map(ask)).await;
    replies.push((cluster.settings.node, Some(format!("+{}", groups_out_of_sync(cluster).await))));
    let down = cluster.peers.down();
    let is_usable = |voter: NodeId, group: &str| match replies.iter().find(|(node, _)| *node == voter) {
        Some((_, Some(reply))) => {
            reply.strip_prefix('+').is_none_or(|behind| behind.split_whitespace().all(|it| it != group))
        }
        Some((_, None)) => false,
        None => !down.contains(&voter),
    };
    let count = |replica: &Replica| {
        let voters = replica.voters();
        let group = replica.id().to_string();
        (voters.iter().filter(|voter| is_usable(**voter, &group)).count(), voters.len())
    };
    let spare = |(usable, all): &(usize, usize)| usable.cast_signed() - (all / 2).cast_signed();
    cluster.residents().iter().map(|replica| count(replica)).min_by_key(spare).unwrap_or_default()
}
