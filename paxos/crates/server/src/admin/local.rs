//! The running node, as its application and its administrators see it.

use std::{
    fmt,
    ops::Deref,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use paxos::{Group, NodeId, alarm::AlarmKind, node::Condition};
use serde::Serialize;
use tokio::time::sleep;

use super::{
    alarms,
    context::{Context, View},
    http::Http,
    placement_report::PlacementReport,
    protocol::Protocol as _,
    report::{GroupReport, Report},
    request::{Request, RequestError},
    sentences,
    status::{self, handover_report},
};
use crate::{
    error::StartError,
    failure::Failure,
    manifest::Manifest,
    node_context::{NodeContext, Sharding, Stop},
    restore::Phase,
    state::{Event, InSync, Stage},
};

const ALARM_INTERVAL: Duration = Duration::from_millis(500);

/// Executes administrative requests, and reports the status of a running node. Clones share their state.
#[derive(Clone)]
pub struct LocalNode {
    /// A trait object, so that rustc does not prove `Send` for all its fields in each `#[async_trait]` method.
    pub(crate) context: Arc<dyn Deref<Target = NodeContext> + Send + Sync>,
    /// Set if the cluster is administered over HTTP.
    pub(crate) http: Option<Arc<Http>>,
}

impl LocalNode {
    pub(crate) fn new(context: NodeContext, http: Option<Http>) -> Self {
        Self { context: Arc::new(Box::new(context)), http: http.map(Arc::new) }
    }

    /// Executes a request in the selected groups, in parallel. A [`Protocol`](super::Protocol) returns the JSON of
    /// the reply: the [`PlacementReport`], or else a list with one element per group.
    pub async fn execute(
        &self,
        request: &Request,
        view: &dyn View,
    ) -> Result<impl Serialize + use<>, RequestError> {
        request.execute(&self.request_context(view)).await
    }

    /// What the server knows about the node. It does not wait for a state machine that is running a long command.
    pub async fn status(&self, view: &dyn View) -> Report {
        let node = &*self.context;
        let context = self.request_context(view);
        let groups = status::groups(&context).await;
        alarms::update(node, &context, self.obstacle(view));
        let alarms = alarms::list(&context);
        let stopping = self.is_stopping();
        let seen = node.observations.borrow().clone();
        let ready = node.state.get().is_ready(in_sync(view, &groups));
        let maintenance = node.consensus.upgrade().into_iter().flat_map(|it| it.maintenance());
        let conditions = context.groups.iter().map(|group| (group.id(), group.condition()));
        let conditions = conditions.filter(|(_, condition)| *condition != Condition::Serving);
        Report {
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
            alarms: alarms.iter().map(|alarm| sentences::write(node.program, alarm)).collect(),
            resp: node.endpoint.clone(),
            http: node.endpoint.clone(),
            clients: node.connections.load(Relaxed),
            data_bytes: 0,
            disk: seen.disk,
            traffic: seen.traffic.into(),
            leader_changes: seen.leader_changes.into(),
            alarm_details: alarms,
            conditions: conditions
                .map(|(id, condition)| (id.to_string(), serde_json::json!(condition)))
                .collect(),
            identity: context.groups.first().and_then(|first| Some(first.identity()?.to_string())),
            has_rival: node
                .consensus
                .upgrade()
                .is_some_and(|it| it.strangers().iter().any(|it| it.is_foreign)),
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
        !self.context.state.admits_clients()
    }

    /// Whether the node may lack some groups. It can change only with the placement map.
    pub fn is_sharded(&self) -> bool {
        self.sharding().is_some_and(|it| it.is_on(&it.placement.watch().borrow()))
    }

    /// Whether a graceful shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.context.state.get().stage == Stage::Stopping
    }

    /// Makes [`Node::stop_requested`](crate::Node::stop_requested) return. Only the first call has an effect.
    pub fn request_stop(&self, why: Stop) {
        self.context.state.advance(Event::StopRequested);
        let _ = self.context.stop.set(why);
    }

    /// Raises or ends an alarm of the whole node; see [`Alarms::set`](paxos::alarm::Alarms::set).
    pub fn set_alarm(&self, kind: AlarmKind, text: Option<String>) {
        if let Some(node) = self.context.consensus.upgrade() {
            node.alarms().set(kind, text);
        }
    }

    /// Keeps the server's own alarms up to date. Never returns.
    pub(crate) async fn log_warnings(&self, view: &dyn View) {
        loop {
            alarms::update(&self.context, &self.request_context(view), self.obstacle(view));
            sleep(ALARM_INTERVAL).await;
        }
    }

    pub(crate) fn halt(&self, why: impl fmt::Display) {
        self.request_stop(Stop::Failed(Failure::error(format!(
            "node {} has halted: {why}",
            self.context.owner.node
        ))));
    }

    pub(crate) fn sharding(&self) -> Option<Sharding> {
        self.context.sharding.borrow().clone()
    }

    /// The endpoint of this node, or of another one that has answered.
    pub(crate) fn endpoint(&self, node: NodeId) -> Option<String> {
        let own =
            (node == self.context.owner.node && self.http.is_some()).then(|| self.context.endpoint.clone());
        own.or_else(|| Some(self.context.observations.borrow().endpoints.get(&node)?.admin.clone()))
    }

    pub(crate) async fn status_over_http(&self, other: NodeId, timeout: Duration) -> Result<Report, String> {
        let known = self.http.as_deref().zip(self.endpoint(other));
        let (http, endpoint) = known.ok_or("it has not answered since this node started")?;
        http.status(&endpoint, timeout).await.map_err(|error| error.to_string())
    }

    /// Whether clients should be sent to this node, whose status is `report`.
    pub(crate) fn takes_traffic(&self, view: &dyn View, report: &Report) -> bool {
        !report.stopping
            && !view.groups().iter().all(awaits_upgrade)
            && self.context.state.get().takes_traffic(in_sync(view, &report.groups))
    }

    /// Blocks.
    pub(crate) fn update_manifest(
        &self,
        change: impl FnOnce(Manifest) -> Manifest,
    ) -> Result<(), StartError> {
        self.context.manifest.as_ref().map_or(Ok(()), |file| file.update(change))
    }

    /// Why the node is not ready, apart from the state of its replicas.
    fn obstacle(&self, view: &dyn View) -> Option<String> {
        let state = self.context.state.get();
        let program = self.context.program;
        let has_halted = || view.groups().first().is_some_and(|group| group.halted().is_some());
        let why = match state.stage {
            Stage::Stopping => return None,
            Stage::Ending => "this node is about to stop; see its log".into(),
            _ if state.restore == Phase::Copying => format!(
                "the restored groups have not all been loaded and copied yet; see '{program} placement show'"
            ),
            Stage::Starting if has_halted() => "this node has halted during its startup".into(),
            _ if let Some(why) = alarms::awaited_members(&view.groups()) => why,
            Stage::Starting => self.context.startup.stage().to_string(),
            Stage::Joining { unlinked: Some(node) } => {
                format!("it has no link to node {node} yet, which may be down or know only its old address")
            }
            Stage::Joining { unlinked: None } | Stage::Serving => return view.obstacle(),
        };
        Some(why)
    }

    fn request_context<'a>(&'a self, view: &'a dyn View) -> Context<'a> {
        let node = &*self.context;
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
            restorers: (node.state.get().restore <= Phase::AwaitingMajority).then_some(&node.initial_members),
            endpoint_of: Box::new(move |member| view.endpoint(member).or_else(|| self.endpoint(member))),
        }
    }
}

fn awaits_upgrade(group: &Group) -> bool {
    group.condition() == Condition::Standby { awaits_upgrade: true }
}

fn in_sync(view: &dyn View, groups: &[GroupReport]) -> InSync {
    match groups.iter().filter(|group| group.in_sync).count() {
        0 => InSync::None,
        count if count == groups.len() && view.groups().iter().any(awaits_upgrade) => InSync::AwaitingUpgrade,
        count if count == groups.len() && view.obstacle().is_none() => InSync::All,
        _ => InSync::Some,
    }
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalNode").field("owner", &self.context.owner).finish_non_exhaustive()
    }
}
