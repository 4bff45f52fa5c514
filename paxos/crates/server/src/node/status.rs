//! The state that a node's tasks and routes share, and its status report.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use paxos::{GroupId, NodeId, metrics::Exposition};
use paxos_transports::client;
use tokio::time::Instant;

use super::{monitor::Monitor, replicas::Replicas};
use crate::{
    admin::Http,
    common::{
        admin::{LocalNode, Report, groups_and_alarms, placement::PlacementReport},
        archive::Archiver,
        net::Reloader,
        node::{Activity, Manifest, Setup},
        platform::Startup,
    },
    state,
};

pub(super) struct Instance {
    pub(super) setup: Setup,
    pub(super) manifest: Manifest,
    pub(super) version: &'static str,
    /// The advertised URL for administration.
    pub(super) endpoint: String,
    pub(super) http: Http,
    pub(super) consensus: Weak<paxos::Node>,
    pub(super) replicas: Replicas,
    pub(super) clients: Option<client::Server>,
    pub(super) own_metrics: Box<dyn Fn(&mut Exposition) + Send + Sync>,
    pub(super) startup: Arc<Startup>,
    pub(super) started: Instant,
    pub(super) activity: Activity,
    pub(super) archiver: Option<Arc<Archiver>>,
    pub(super) monitor: Monitor,
    pub(super) reloader: Reloader,
    /// The open connections to the service's routes.
    pub(super) connections: AtomicUsize,
    pub(super) awaits_promotion: AtomicBool,
    pub(super) is_serving: AtomicBool,
    pub(super) is_stopping: AtomicBool,
}

impl Instance {
    pub(super) fn local(&self) -> LocalNode<'_> {
        let id = NodeId(self.manifest.node);
        LocalNode {
            program: self.setup.program,
            id,
            cluster: self.manifest.cluster,
            groups: self.replicas.groups(),
            sharding: self.replicas.sharding(),
            consensus: self.consensus.clone(),
            prober: self.setup.prober.clone(),
            request_timeout: self.setup.config.request_timeout(),
            restorers: self
                .awaits_promotion
                .load(Relaxed)
                .then(|| self.manifest.members.keys().copied().collect()),
            endpoint_of: Box::new(move |node| {
                if node == id { Some(self.endpoint.clone()) } else { self.monitor.endpoint(node) }
            }),
            describe_command: state::describe,
        }
    }

    /// `None` during a shutdown, when halting is expected.
    pub(super) fn halted(&self) -> Option<(GroupId, String)> {
        let halted = self.replicas.groups().iter().find_map(|group| Some((group.id(), group.halted()?)));
        halted.filter(|_| !self.is_stopping.load(Relaxed))
    }

    pub(super) fn placement(&self) -> Option<PlacementReport> {
        let local = self.local();
        Some(PlacementReport::of(&local, &*local.sharding.as_ref()?.map()?))
    }

    pub(super) fn connected_clients(&self) -> usize {
        self.connections.load(Relaxed) + self.clients.as_ref().map_or(0, client::Server::connections)
    }

    pub(super) async fn report(&self) -> Report {
        let (groups, mut alarms) = groups_and_alarms(&self.local()).await;
        let (is_serving, stopping) = (self.is_serving.load(Relaxed), self.is_stopping.load(Relaxed));
        let (serving, obstacle) = (self.replicas.serving(), self.replicas.obstacle());
        alarms.extend(
            serving.iter().filter_map(|it| Some(format!("group {}: {}", it.group().id(), it.alarm()?))),
        );
        alarms.extend(obstacle.clone());
        alarms.extend(self.archiver.as_deref().and_then(Archiver::alarm));
        alarms.extend(self.reloader.alarms(self.http.certificates.as_ref()));
        alarms.extend((!is_serving).then(|| self.startup.stage().to_string()));
        let ((active, own), seen) = (self.replicas.versions(), self.monitor.seen());
        Report {
            node_id: self.manifest.node,
            cluster_id: self.manifest.cluster_label(),
            version: self.version.into(),
            storage: self.manifest.storage.clone(),
            level: active.try_into().unwrap_or(u16::MAX),
            level_obstacle: (active < own && own > 1 && is_serving).then(|| {
                format!("version {own} of the service becomes active once all members are up and run it")
            }),
            uptime_seconds: self.started.elapsed().as_secs(),
            ready: is_serving && !stopping && obstacle.is_none() && groups.iter().all(|group| group.in_sync),
            groups,
            stopping,
            alarms,
            resp: self.endpoint.clone(),
            http: self.endpoint.clone(),
            clients: self.connected_clients(),
            data_bytes: serving.iter().map(|replica| replica.data_bytes()).sum(),
            disk: seen.disk,
            traffic: seen.traffic.into(),
            leader_changes: seen.leader_changes.into(),
        }
    }
}
