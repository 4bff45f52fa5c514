//! Collects this node's [`Report`].

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use paxos::{GroupId, NodeId};
use paxos_server::common::admin::{
    FullReport, Report, groups_and_alarms, handover_report, placement::PlacementReport,
};
use serde::Serialize;

use super::local::local_node;
use crate::{
    cluster::{Callee, Cluster, Replica},
    net::ListenerKind,
    services::{Services, metrics::Metrics},
    values::{ValueCacheReport, ValueStore},
};

/// The reply is a simple string that lists the groups in which the node is not in sync.
pub(crate) const OUT_OF_SYNC_REQUEST: &[u8] = b"out-of-sync";

/// The groups that have halted on this node, and why. Empty during a shutdown, when halting is expected.
pub(crate) fn halted_groups(cluster: &Cluster, metrics: &Metrics) -> Vec<(GroupId, String)> {
    let replicas = cluster.residents().into_iter().filter(|_| metrics.stopping.get() == 0);
    replicas.filter_map(|replica| Some((replica.id(), replica.halted()?))).collect()
}

/// The report for a client of this kind of listener.
pub(crate) async fn report(cluster: &Cluster, services: &Services, listener: ListenerKind) -> Report {
    let data_bytes = cluster.recent_totals().await.iter().map(|(_, totals)| totals.bytes).sum();
    Report { data_bytes, ..report_without_data_size(cluster, services, listener).await }
}

/// What `KV.STATUS` and `/status` return.
#[derive(Serialize)]
pub(crate) struct Status {
    #[serde(flatten)]
    report: FullReport,
    /// Present with `--value-cache`.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_cache: Option<ValueCacheReport>,
}

pub(crate) async fn full_report(cluster: &Cluster, services: &Services, listener: ListenerKind) -> Status {
    let report = report(cluster, services, listener).await;
    let handovers =
        cluster.residents().iter().filter_map(|replica| handover_report(replica.group())).collect();
    let archive = services.archiver.get().map(|archiver| archiver.report());
    Status {
        report: FullReport {
            report,
            handovers,
            automatic_membership: cluster.peers.activity.lines(),
            archive,
            placement: placement(cluster, listener),
        },
        value_cache: cluster.value_store().map(ValueStore::report),
    }
}

/// `None` unless the cluster is sharded.
pub(crate) fn placement(cluster: &Cluster, listener: ListenerKind) -> Option<PlacementReport> {
    cluster.sharding.map().map(|map| PlacementReport::of(&local_node(cluster, listener), &map))
}

/// Why the node is not ready although its replicas are in sync.
fn incomplete_placement(cluster: &Cluster) -> Option<String> {
    if cluster.sharding.awaits_copies.load(Relaxed) {
        return Some(
            "the restored groups have not all been loaded and copied yet; see 'kvstore placement show'"
                .into(),
        );
    }
    cluster.missing_group().map(|group| match cluster.sharding.map() {
        Some(_) => format!("it has not opened its replica of group {group}; if this persists, see its log"),
        None if cluster.sharding.is_on() => "it has not read the placement map yet".into(),
        None => {
            format!("the cluster is no longer sharded, but this node lacks group {group}; restart it empty")
        }
    })
}

/// The report with `data_bytes` set to 0. It does not wait for a state machine that is running a long
/// command.
pub(crate) async fn report_without_data_size(
    cluster: &Cluster,
    services: &Services,
    listener: ListenerKind,
) -> Report {
    let (groups, mut alarms) = groups_and_alarms(&local_node(cluster, listener)).await;
    alarms.extend(cluster.directory.tls().alarms());
    alarms.extend(cluster.clock.alarm());
    alarms.extend(services.archiver.get().and_then(|archiver| archiver.alarm()));
    alarms.extend(services.auth.warning());
    let incomplete = incomplete_placement(cluster);
    let is_complete = incomplete.is_none();
    alarms.extend(incomplete);
    let (settings, usage, stopping) =
        (&cluster.settings, &services.quota.usage, services.metrics.stopping.get() > 0);
    Report {
        node_id: settings.node.0,
        cluster_id: settings.cluster.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        storage: settings.storage.clone(),
        level: cluster.version.active().0,
        level_obstacle: cluster.version.blocker(),
        uptime_seconds: services.started.elapsed().as_secs(),
        ready: !stopping && is_complete && groups.iter().all(|group| group.in_sync),
        groups,
        stopping,
        alarms,
        resp: cluster.directory.own_addresses(listener).resp,
        http: settings.addresses.http.clone(),
        clients: services.clients.len(),
        data_bytes: 0,
        disk: (usage.disk_free.get(), usage.disk_used.get()),
        traffic: services.traffic.recent(),
        leader_changes: cluster.view.leader_changes(),
    }
}

/// Answers [`OUT_OF_SYNC_REQUEST`].
pub(crate) async fn groups_out_of_sync(cluster: &Cluster) -> String {
    let (groups, _) = groups_and_alarms(&local_node(cluster, ListenerKind::Plain)).await;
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
        let (voters, group) = (replica.voters(), replica.id().to_string());
        (voters.iter().filter(|voter| is_usable(**voter, &group)).count(), voters.len())
    };
    let spare = |(usable, all): &(usize, usize)| usable.cast_signed() - (all / 2).cast_signed();
    cluster.residents().iter().map(|replica| count(replica)).min_by_key(spare).unwrap_or_default()
}
