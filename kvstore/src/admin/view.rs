//! This node, as the administration in `paxos-server` sees it.

use kvstore_engine::op;
use paxos::{ApplyCommand, Group, NodeId};
use paxos_server::admin::View;

use super::poison;
use crate::{cluster::Cluster, net::ListenerKind};

/// The view for a client of this kind of listener.
#[derive(Clone, Copy)]
pub(crate) struct ClientView<'a>(pub(crate) &'a Cluster, pub(crate) ListenerKind);

impl View for ClientView<'_> {
    fn has_incremental_digest(&self) -> bool {
        true
    }

    fn groups(&self) -> Vec<Group> {
        self.0.residents().iter().map(|replica| replica.group().clone()).collect()
    }

    fn endpoint(&self, node: NodeId) -> Option<String> {
        let Self(Cluster { directory, .. }, listener) = *self;
        let tls = directory.addresses(node, listener).filter(|_| listener == ListenerKind::Tls);
        tls.or_else(|| directory.announced(node)).map(|addresses| addresses.resp)
    }

    fn describe(&self, command: &ApplyCommand) -> String {
        poison::describe(command)
    }

    fn obstacle(&self) -> Option<String> {
        let Self(cluster, _) = self;
        cluster.missing_group().map(|group| match cluster.sharding.map() {
            Some(_) => {
                format!("it has not opened its replica of group {group}; if this persists, see its log")
            }
            None if cluster.sharding.is_on() => "it has not read the placement map yet".into(),
            None => format!(
                "the cluster is no longer sharded, but this node lacks group {group}; restart it empty"
            ),
        })
    }

    fn sharding_obstacle(&self) -> Option<String> {
        let Self(cluster, _) = self;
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
}
