//! This node, as the administration in `paxos-server` sees it.

use std::sync::atomic::Ordering::Relaxed;

use paxos::NodeId;
use paxos_server::common::admin::{self, LocalNode};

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
        groups: cluster.replicas.iter().map(|replica| replica.group().clone()).collect(),
        consensus: cluster.peers.weak_node(),
        prober: Prober {
            platform: cluster.platform.clone(),
            security: cluster.directory.tls().security.clone(),
        },
        request_timeout: cluster.settings.request_timeout,
        awaits_promotion: cluster.availability.awaits_promotion.load(Relaxed),
        endpoint_of: Box::new(client_address),
        describe_command: poison::describe,
    }
}

/// Never returns.
pub(crate) async fn log_identity_warnings(cluster: &Cluster) {
    admin::log_identity_warnings(&local_node(cluster, ListenerKind::Plain)).await;
}
