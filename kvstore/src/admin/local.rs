//! This node, as the administration in `paxos-server` sees it.

use std::sync::atomic::Ordering::Relaxed;

use kvstore_engine::op;
use paxos::NodeId;
use paxos_server::common::admin::{self, LocalNode, placement::Sharding};

use super::poison;
use crate::{cluster::Cluster, net::ListenerKind, platform::Prober, program::KVSTORE};

/// The view for a client of this kind of listener.
pub(crate) fn local_node(cluster: &Cluster, listener: ListenerKind) -> LocalNode<'_> {
    let client_address = move |node: NodeId| {
        let tls = cluster.directory.addresses(node, listener).filter(|_| listener == ListenerKind::Tls);
        tls.or_else(|| cluster.directory.announced(node)).map(|addresses| addresses.resp)
    };
    LocalNode {
        program: KVSTORE,
        id: cluster.settings.node,
        cluster: cluster.settings.cluster_id,
        groups: cluster.residents().iter().map(|replica| replica.group().clone()).collect(),
        sharding: sharding(cluster),
        consensus: cluster.peers.weak_node(),
        prober: Prober {
            platform: cluster.platform.clone(),
            security: cluster.directory.tls().security.clone(),
        },
        request_timeout: cluster.settings.request_timeout,
        restorers: cluster
            .availability
            .restorers
            .get()
            .filter(|_| cluster.availability.awaits_promotion.load(Relaxed))
            .cloned(),
        endpoint_of: Box::new(client_address),
        describe_command: poison::describe,
    }
}

/// `None` if the cluster has one group.
pub(crate) fn sharding(cluster: &Cluster) -> Option<Sharding> {
    let (placement, groups) = (cluster.sharding.placement()?, cluster.shards.groups() as u16);
    Some(Sharding { placement, groups, obstacle: obstacle_to_sharding(cluster), is_permanent: false })
}

fn obstacle_to_sharding(cluster: &Cluster) -> Option<String> {
    if cluster.version.active() < op::PLACE.since {
        let why = cluster.version.blocker().unwrap_or_else(|| "it is being raised; try again".into());
        return Some(format!("sharding needs cluster version {}: {why}", op::PLACE.since));
    }
    cluster.replicas.first()?.members().into_iter().find_map(|node| match cluster.peers.announcement(node) {
        None => Some(format!("node {node} is unreachable; start it or remove it")),
        Some(announced) => (!announced.redirects).then(|| {
            format!(
                "node {node} does not redirect clients; switch the applications to cluster clients, and restart all \
                 nodes with --route redirect"
            )
        }),
    })
}

/// Never returns.
pub(crate) async fn log_identity_warnings(cluster: &Cluster) {
    admin::log_identity_warnings(&local_node(cluster, ListenerKind::Plain)).await;
}
