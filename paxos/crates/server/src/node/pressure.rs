//! The alarms and metrics of the limits on a node's ports.

use std::sync::Arc;

use paxos::{
    alarm::AlarmKind,
    metrics::{Exposition, Kind},
};

use super::open_files::MAX_CLIENTS;
use crate::{http::Budget, net::incidents::Incidents, node_context::NodeContext};

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct Pressure {
    evictions: Arc<Incidents>,
    pub(super) ended_calls: Arc<Incidents>,
}

impl Pressure {
    pub(super) fn record_eviction(&self, protocol: &str, max_connections: usize) {
        let remedy = if max_connections < MAX_CLIENTS {
            "raise the limit of open files (ulimit -n, or LimitNOFILE= in systemd)"
        } else {
            "spread them over more nodes"
        };
        self.evictions.record(|| {
            format!(
                "the port for {protocol} has its {max_connections} connections, so each new one closes another; \
                 find their source, or {remedy}"
            )
        });
    }

    /// Never returns.
    pub(super) async fn report(&self, node: &NodeContext) {
        let set = |kind| move |text| _ = node.consensus.upgrade().map(|node| node.alarms().set(kind, text));
        tokio::join!(
            self.evictions.report(set(AlarmKind::ClientLimit)),
            self.ended_calls.report(set(AlarmKind::ClientMemory))
        );
    }

    /// `budget` is that of the service's routes.
    pub(super) fn expose(&self, budget: &Budget, to: &mut Exposition) {
        to.family("paxos_server_client_memory_bytes", Kind::Gauge, "Requests and responses in memory");
        to.value(&[], budget.held());
        to.family("paxos_server_client_memory_limit_bytes", Kind::Gauge, "The budget for those");
        to.value(&[], budget.limit());
        to.family(
            "paxos_server_shed_calls_total",
            Kind::Counter,
            "Calls refused or ended for lack of memory",
        );
        to.value(&[], self.ended_calls.count());
        to.family(
            "paxos_server_evicted_connections_total",
            Kind::Counter,
            "Connections closed for newer ones",
        );
        to.value(&[], self.evictions.count());
    }
}
