//! The running node, as its application and its administrators see it.

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{Node, NodeId, storage::Owner};
use paxos_transports::tcp::Security;
use serde::Serialize;
use tokio::{
    sync::{SetOnce, watch},
    time::{Instant, sleep},
};

use super::{
    activity::Activity,
    context::{Context, View},
    http::Http,
    observations::Observations,
    placement_report::PlacementReport,
    readiness::Readiness,
    report::{FullReport, Report},
    request::{Request, RequestError},
    sharding::Sharding,
    status::{groups_and_alarms, handover_report},
    warnings::identity_warnings,
};
use crate::{
    archive::Archiver,
    failure::Failure,
    net::Certificates,
    platform::{Prober, Startup, System},
    program::Program,
    restore::{self, Phase},
};

const WARNING_INTERVAL: Duration = Duration::from_millis(500);

/// Why a node wants to be shut down.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Stop {
    /// A signal or a client has requested it. The text names which.
    Requested(&'static str),
    /// It cannot continue.
    Failed(Failure),
    /// It repairs itself when it is started again with the same configuration, as `serve` does.
    Repair(Failure),
}

/// Executes administrative requests, and reports the status of a running node. Clones share their state.
#[derive(Clone)]
pub struct LocalNode(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) program: Program,
    pub(crate) owner: Owner,
    /// The cluster's name, or its id.
    pub(crate) cluster: String,
    pub(crate) storage: String,
    /// `None` if the node stores nothing.
    pub(crate) data_dir: Option<std::path::PathBuf>,
    /// Weak, because the node's owner can only shut it down when it holds the last reference.
    pub(crate) consensus: Weak<Node>,
    pub(crate) prober: Prober,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) request_timeout: Duration,
    /// Set if the cluster is administered over HTTP.
    pub(crate) http: Option<Http>,
    /// Where this node accepts administrative requests. Empty on a witness.
    pub(crate) endpoint: String,
    pub(crate) initial_members: Vec<u64>,
    pub(crate) restore: restore::Status,
    /// Present while the node runs, if the cluster can be sharded.
    pub(crate) sharding: watch::Sender<Option<Sharding>>,
    pub(crate) archiver: OnceLock<Arc<Archiver>>,
    pub(crate) activity: Activity,
    pub(crate) observations: watch::Sender<Observations>,
    /// The open connections to the service's routes.
    pub(crate) connections: AtomicUsize,
    pub(crate) startup: Startup,
    pub(crate) readiness: Readiness,
    pub(crate) started: Instant,
    pub(crate) is_serving: AtomicBool,
    pub(crate) is_stopping: AtomicBool,
    pub(crate) stop: SetOnce<Stop>,
}

impl Shared {
    pub(crate) fn new(program: Program, owner: Owner, consensus: Weak<Node>, prober: Prober) -> Self {
        Self {
            program,
            owner,
            cluster: owner.cluster.to_string(),
            storage: String::new(),
            data_dir: None,
            consensus,
            prober,
            certificates: None,
            request_timeout: Duration::ZERO,
            http: None,
            endpoint: String::new(),
            initial_members: Vec::new(),
            restore: restore::Status::new(Phase::Complete),
            sharding: watch::Sender::default(),
            archiver: OnceLock::new(),
            activity: Activity::default(),
            observations: watch::Sender::default(),
            connections: AtomicUsize::default(),
            startup: Startup::default(),
            readiness: Readiness::default(),
            started: Instant::now(),
            is_serving: AtomicBool::default(),
            is_stopping: AtomicBool::default(),
            stop: SetOnce::new(),
        }
    }
}

impl LocalNode {
    /// For a program that has assembled its node from the library's parts, without a [`Server`](crate::Server).
    pub fn standalone(
        program: Program,
        owner: Owner,
        consensus: Weak<Node>,
        security: Security,
        request_timeout: Duration,
    ) -> Self {
        let prober = Prober { platform: Arc::new(System(program.plugins)), security };
        let shared = Shared::new(program, owner, consensus, prober);
        Self(Arc::new(Shared { request_timeout, is_serving: true.into(), ..shared }))
    }

    /// Executes a request in the selected groups, in parallel. A [`Protocol`](super::Protocol) returns the JSON of
    /// the reply: the [`PlacementReport`], or else a list with one element per group.
    pub async fn execute(
        &self,
        request: &Request,
        view: &dyn View,
    ) -> Result<impl Serialize + use<>, RequestError> {
        request.execute(&self.context(view)).await
    }

    /// What the server knows about the node. It does not wait for a state machine that is running a long command.
    pub async fn status(&self, view: &dyn View) -> FullReport {
        let (node, context) = (&*self.0, self.context(view));
        let (groups, mut alarms) = groups_and_alarms(&context).await;
        alarms.extend(node.certificates.iter().flat_map(Certificates::alarms));
        alarms.extend(node.archiver.get().and_then(|archiver| archiver.alarm()));
        let obstacle = self.obstacle(view);
        let (stopping, seen) = (self.is_stopping(), node.observations.borrow().clone());
        let ready = !stopping && obstacle.is_none() && groups.iter().all(|group| group.in_sync);
        alarms.extend(obstacle);
        let report = Report {
            node_id: node.owner.node.0,
            cluster_id: node.cluster.clone(),
            version: node.program.version.into(),
            storage: node.storage.clone(),
            level: 0,
            level_obstacle: None,
            uptime_seconds: node.started.elapsed().as_secs(),
            ready,
            groups,
            stopping,
            alarms,
            resp: node.endpoint.clone(),
            http: node.endpoint.clone(),
            clients: node.connections.load(Relaxed),
            data_bytes: 0,
            disk: seen.disk,
            traffic: seen.traffic.into(),
            leader_changes: seen.leader_changes.into(),
        };
        let maintenance = node.consensus.upgrade().into_iter().flat_map(|it| it.maintenance());
        FullReport {
            report,
            handovers: context.groups.iter().filter_map(handover_report).collect(),
            automatic_membership: node.activity.lines(),
            maintenance: Some(maintenance.map(|(node, left)| (node.0.to_string(), left.as_secs())).collect()),
            archive: node.archiver.get().map(|archiver| archiver.report()),
            placement: context
                .sharding
                .as_ref()
                .and_then(Sharding::map)
                .map(|map| PlacementReport::of(&context, &map)),
            extra: serde_json::Map::new(),
        }
    }

    /// Whether a restored group may still have fewer voters than a majority of the intended ones. No client's read
    /// or write may be served until this is false, which it then stays.
    #[inline]
    pub fn is_restoring(&self) -> bool {
        !self.0.restore.is_complete()
    }

    /// Whether the node may lack some groups. It can change only with the placement map.
    pub fn is_sharded(&self) -> bool {
        self.sharding().is_some_and(|it| it.is_on(&it.placement.watch().borrow()))
    }

    /// Whether a graceful shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Relaxed)
    }

    /// Makes [`Node::stop_requested`](crate::Node::stop_requested) return. Only the first call has an effect.
    pub fn request_stop(&self, why: Stop) {
        let _ = self.0.stop.set(why);
    }

    /// Logs each warning about the identity of a node when it appears, as a [`Server`](crate::Server) does by itself.
    /// Never returns.
    pub async fn log_warnings(&self, view: &dyn View) {
        let mut logged = Vec::new();
        loop {
            let warnings = identity_warnings(&self.context(view));
            for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
                tracing::warn!("{warning}");
            }
            logged = warnings;
            sleep(WARNING_INTERVAL).await;
        }
    }

    pub(crate) fn halt(&self, why: impl fmt::Display) {
        self.request_stop(Stop::Failed(Failure::error(format!(
            "node {} has halted: {why}",
            self.0.owner.node
        ))));
    }

    pub(crate) fn sharding(&self) -> Option<Sharding> {
        self.0.sharding.borrow().clone()
    }

    /// The endpoint of this node, or of another one that has answered.
    pub(crate) fn endpoint(&self, node: NodeId) -> Option<String> {
        let own = (node == self.0.owner.node && self.0.http.is_some()).then(|| self.0.endpoint.clone());
        own.or_else(|| Some(self.0.observations.borrow().endpoints.get(&node)?.1.clone()))
    }

    /// Whether clients should be sent to this node, whose status is `report`.
    pub(crate) fn takes_traffic(&self, report: &Report) -> bool {
        !self.is_restoring() && self.0.is_serving.load(Relaxed) && self.0.readiness.takes_traffic(report)
    }

    /// Why the node is not ready, apart from the state of its replicas.
    pub(crate) fn obstacle(&self, view: &dyn View) -> Option<String> {
        if self.0.restore.phase() == Phase::Copying || self.0.restore.awaits_replicas() {
            let program = self.0.program;
            return Some(format!(
                "the restored groups have not all been loaded and copied yet; see '{program} placement show'"
            ));
        }
        if self.0.is_serving.load(Relaxed) {
            return view.obstacle().or_else(|| self.0.readiness.obstacle());
        }
        let has_halted = view.groups().first().is_some_and(|group| group.halted().is_some());
        Some(if has_halted {
            "this node has halted during its startup".into()
        } else {
            self.0.startup.stage().to_string()
        })
    }

    fn context<'a>(&'a self, view: &'a dyn View) -> Context<'a> {
        let node = &*self.0;
        Context {
            program: node.program,
            id: node.owner.node,
            cluster: node.owner.cluster,
            view,
            groups: view.groups(),
            sharding: self.sharding(),
            consensus: &node.consensus,
            prober: &node.prober,
            request_timeout: node.request_timeout,
            data_dir: node.data_dir.as_deref(),
            restorers: (node.restore.phase() <= Phase::AwaitingMajority).then_some(&node.initial_members),
            endpoint_of: Box::new(move |member| view.endpoint(member).or_else(|| self.endpoint(member))),
        }
    }
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalNode").field("owner", &self.0.owner).finish_non_exhaustive()
    }
}
