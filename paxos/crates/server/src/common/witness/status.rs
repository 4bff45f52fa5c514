//! What a witness reports, on its HTTP port and to the other nodes.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{RawQuery, State},
    routing::get,
};
use paxos::{
    Group, GroupId, NodeId,
    metrics::{Exposition, Kind},
};
use tokio::time::{Instant, sleep};

use super::lifecycle::WitnessConfig;
use crate::common::{
    admin::{LocalNode, Report, groups_and_alarms, log_identity_warnings, witnesses::Condition},
    http,
    net::Reloader,
    node::{Activity, Manifest},
    process,
};

const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Instance {
    pub(super) config: WitnessConfig,
    pub(super) manifest: Manifest,
    pub(super) groups: Vec<Group>,
    pub(super) consensus: Weak<paxos::Node>,
    pub(super) started: Instant,
    pub(super) reloader: Reloader,
    pub(super) activity: Activity,
}

impl Instance {
    fn local(&self) -> LocalNode<'_> {
        let setup = &self.config.setup;
        LocalNode {
            program: setup.program,
            id: NodeId(self.manifest.node),
            cluster: self.manifest.cluster,
            groups: self.groups.clone(),
            sharding: None,
            consensus: self.consensus.clone(),
            prober: setup.prober.clone(),
            request_timeout: setup.config.request_timeout(),
            restorers: None,
            endpoint_of: Box::new(|_| None),
            describe_command: |_| String::new(),
        }
    }

    pub(super) fn halted(&self) -> impl Iterator<Item = (GroupId, String)> {
        self.groups.iter().filter_map(|group| Some((group.id(), group.halted()?)))
    }

    /// The free and the used bytes.
    fn disk(&self) -> (u64, u64) {
        let setup = &self.config.setup;
        let space = setup.prober.platform.disk_space(&setup.config.data_dir);
        space.map_or((0, 0), |disk| (disk.free, disk.total.saturating_sub(disk.free)))
    }

    pub(super) async fn report(&self) -> Report {
        let (groups, mut alarms) = groups_and_alarms(&self.local()).await;
        alarms.extend(self.reloader.alarms(self.config.certificates.as_ref()));
        alarms.extend(self.activity.lines());
        Report {
            node_id: self.manifest.node,
            cluster_id: self.manifest.cluster_label(),
            version: self.config.version.into(),
            storage: self.manifest.storage.clone(),
            level: 0,
            level_obstacle: None,
            uptime_seconds: self.started.elapsed().as_secs(),
            ready: groups.iter().all(|group| group.in_sync),
            groups,
            stopping: false,
            alarms,
            resp: String::new(),
            http: String::new(),
            clients: 0,
            data_bytes: 0,
            disk: self.disk(),
            traffic: Vec::new(),
            leader_changes: Vec::new(),
        }
    }

    fn metrics(&self) -> String {
        let mut to = Exposition::default();
        to.family("paxos_server_disk_free_bytes", Kind::Gauge, "Free space on the data directory's disk");
        to.value(&[], self.disk().0);
        self.reloader.expose(&mut to, self.config.certificates.as_ref(), Reloader::METRICS);
        process::expose(&mut to);
        self.consensus.upgrade().map(|node| node.prometheus()).unwrap_or_default() + &to.into_text()
    }

    pub(super) fn routes(self: &Arc<Self>) -> Router {
        type Node = State<Arc<Instance>>;
        let private = Router::new()
            .route("/", get("This node is a witness. Open the page of a node with data, or see /status.\n"))
            .route("/status", get(async |State(node): Node| Json(node.report().await)))
            .route("/metrics", get(async |State(node): Node| http::metrics(node.metrics())));
        http::require_password(private, self.config.setup.program, self.config.password.clone())
            .route("/livez", get(async |State(node): Node| http::livez(node.halted())))
            .route(
                "/readyz",
                get(async |State(node): Node, RawQuery(query)| http::readyz(&node.report().await, query)),
            )
            .with_state(Arc::clone(self))
    }

    /// Never returns.
    pub(super) async fn observe(self: Arc<Self>) {
        let local = self.local();
        tokio::join!(
            self.announce(),
            self.reloader.run(self.config.certificates.as_ref()),
            log_identity_warnings(&local)
        );
    }

    async fn announce(&self) {
        loop {
            let Report { groups, alarms, .. } = self.report().await;
            let condition = serde_json::json!(Condition::of(&groups, &alarms)).to_string();
            if let Some(Err(error)) = self.consensus.upgrade().map(|node| node.announce(condition)) {
                tracing::error!(%error, "cannot announce this node's status to its peers");
            }
            sleep(ANNOUNCEMENT_INTERVAL).await;
        }
    }
}
