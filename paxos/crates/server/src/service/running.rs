//! A service that runs: its status, its metrics, and the routes that only it has.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use async_trait::async_trait;
use axum::{
    Router,
    body::Body,
    extract::{Path, RawQuery, State},
    http::StatusCode,
    routing::post,
};
use paxos::{
    Group, GroupId,
    internal::SmallMap,
    metrics::{Exposition, Kind},
    placement::{Map, Placement},
};
use paxos_transports::client;
use tokio::sync::Semaphore;

use super::{
    host::Host,
    rescue::{self, Reopen},
    state::Serving,
};
use crate::{
    admin::{LocalNode, Report, View},
    backup::{file::BackupHeader, poison_caveat, rescue_caveat, stream},
    failure::Result,
    http_error::HttpError,
    net::{CERTIFICATE_METRICS, expose_certificates},
    node::{Running, Starting, administration},
    state::{NodeState, Stage},
};

pub(super) enum Replicas {
    Single(Arc<dyn Serving>),
    Sharded(Placement, Box<Host>),
}

pub(super) struct RunningService {
    local: LocalNode,
    replicas: Replicas,
    /// The number of groups in the cluster.
    groups: u16,
    clients: Option<client::Server>,
    /// Each backup may hold a copy of the state.
    backups: Arc<Semaphore>,
    reopen: Reopen,
}

impl RunningService {
    pub(super) fn new(
        Starting { local, groups, clients, .. }: &Starting,
        replicas: Replicas,
        reopen: Reopen,
    ) -> Self {
        let local = local.clone();
        let clients = clients.clone();
        Self { local, replicas, groups: *groups, clients, backups: Arc::new(Semaphore::new(1)), reopen }
    }

    /// The replicas of the service's own state that vote, without those that are arriving or leaving.
    fn serving(&self) -> Vec<Arc<dyn Serving>> {
        let own = self.local.context.owner.node;
        let has_left = |replica: &Arc<dyn Serving>| {
            let membership = replica.group().membership();
            let now = membership.borrow();
            now.member(own).is_none() && now.removed.contains(&own)
        };
        match &self.replicas {
            Replicas::Single(replica) => vec![Arc::clone(replica)],
            Replicas::Sharded(placement, host) => map(placement)
                .groups_on(own)
                .filter_map(|group| host.get(group))
                .filter(|it| !has_left(it))
                .collect(),
        }
    }

    /// The lowest active version of the service, and that of this program.
    fn versions(&self) -> (u32, u32) {
        self.serving().iter().map(|replica| replica.versions()).min().unwrap_or_default()
    }

    fn connected_clients(&self) -> usize {
        self.local.context.connections.load(Relaxed)
            + self.clients.as_ref().map_or(0, client::Server::connections)
    }

    /// The replica that the query `group=N` names, or the only one.
    fn select(&self, query: Option<&str>) -> Result<Arc<dyn Serving>, HttpError> {
        let group = match (query, &self.replicas) {
            (None, Replicas::Single(replica)) => return Ok(Arc::clone(replica)),
            _ => query.and_then(|query| query.strip_prefix("group=")?.parse().ok()).map(GroupId),
        };
        let group = group.ok_or_else(|| HttpError::new(StatusCode::BAD_REQUEST, "expected ?group=N"))?;
        let replica = self.serving().into_iter().find(|replica| replica.group().id() == group);
        replica.ok_or_else(|| unavailable(format!("this node does not serve group {group}")))
    }
}

fn map(placement: &Placement) -> Arc<Map> {
    Arc::clone(&placement.watch().borrow())
}

impl View for RunningService {
    fn groups(&self) -> Vec<Group> {
        let home =
            if let Replicas::Sharded(placement, _) = &self.replicas { Some(placement.home()) } else { None };
        home.into_iter().chain(self.serving().iter().map(|replica| replica.group())).cloned().collect()
    }

    fn has_incremental_digest(&self) -> bool {
        self.serving().first().is_some_and(|replica| replica.has_incremental_digest())
    }

    /// Names the shards that this node should serve, but does not.
    fn obstacle(&self) -> Option<String> {
        let Replicas::Sharded(placement, host) = &self.replicas else { return None };
        let map = map(placement);
        let pending = map.groups_on(placement.home().node()).filter(|group| !host.is_offered(*group));
        let groups = pending.map(|group| group.to_string()).reduce(|all, group| all + ", " + &group)?;
        Some(format!("these groups are not open yet, or wait for a leader or a migration: {groups}"))
    }
}

#[async_trait]
impl Running for RunningService {
    async fn prepare(&self, LocalNode { context: node, .. }: &LocalNode) -> Result<()> {
        node.startup.begin("waiting for a majority of the initial members to have the data", 0);
        node.state.wait_for(NodeState::admits_clients).await;
        node.startup.begin("catching up with a leader, and running any migrations", 0);
        match &self.replicas {
            Replicas::Single(replica) => {
                replica.prepare().await?;
                self.clients.iter().for_each(|clients| replica.offer(clients));
            }
            // Each shard is prepared and offered on its own.
            Replicas::Sharded(placement, _) => {
                let _ = placement.watch().wait_for(|map| map.groups.len() + 1 >= self.groups.into()).await;
            }
        }
        Ok(())
    }

    fn amend(&self, report: &mut Report) {
        let (active, own) = self.versions();
        report.level = active.try_into().unwrap_or(u16::MAX);
        report.level_obstacle =
            (active < own && own > 1 && self.local.context.state.get().stage != Stage::Starting).then(|| {
                format!("version {own} of the service becomes active once all members are up and run it without --hold-level")
            });
        report.clients = self.connected_clients();
    }

    async fn data_bytes(&self) -> u64 {
        self.serving().iter().map(|replica| replica.data_bytes()).sum()
    }

    async fn metrics(&self, to: &mut Exposition) {
        let mut gauges = SmallMap::<_, u64>::new();
        let free = self.local.context.observations.borrow().disk.0;
        let own = [
            (
                "paxos_server_connected_clients",
                "Open HTTP connections and remote handles",
                self.connected_clients() as u64,
            ),
            ("paxos_server_disk_free_bytes", "Free space on the data directory's disk", free),
            ("paxos_server_service_version", "The active version of the service", self.versions().0.into()),
            ("paxos_server_stopping", "1 while this node shuts down", self.local.is_stopping().into()),
        ];
        for (name, help, value) in own.into_iter().chain(self.serving().iter().flat_map(|it| it.gauges())) {
            *gauges.entry((name, help)).or_default() += value;
        }
        for ((name, help), value) in gauges {
            to.family(name, Kind::Gauge, help);
            to.value(&[], value);
        }
        expose_certificates(self.local.context.certificates.as_ref(), to, CERTIFICATE_METRICS);
    }

    fn routes(self: Arc<Self>, standard: Router) -> Router {
        let own = Router::new()
            .route(
                "/backup",
                post(async |State(service), RawQuery(query)| save_backup(service, query, false).await),
            )
            .route(
                "/rescue",
                post(async |State(service), RawQuery(query)| save_backup(service, query, true).await),
            )
            .route("/sql/{operation}", post(operate));
        let Some(http) = self.local.http.as_deref().cloned() else { return standard };
        standard.merge(administration(&http, own.with_state(self)))
    }
}

/// Another node may be able to answer.
fn unavailable(why: impl ToString) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why)
}

async fn operate(
    State(service): State<Arc<RunningService>>,
    Path(operation): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<String, HttpError> {
    service.select(query.as_deref())?.operate(&operation).await
}

/// With `may_rescue`, a replica that does not serve sends the state that it has, or had before a poison command.
async fn save_backup(
    service: Arc<RunningService>,
    query: Option<String>,
    may_rescue: bool,
) -> Result<Body, HttpError> {
    let replica = service.select(query.as_deref())?;
    let node = &*service.local.context;
    if let Some(damage) = replica.damage() {
        return Err(unavailable(damage));
    }
    let permit = Arc::clone(&service.backups).try_acquire_owned();
    let permit = permit.map_err(|_| unavailable("another backup is running"))?;
    let poison = replica.group().poison().borrow().clone().filter(|_| may_rescue);
    let caveat = rescue_caveat(replica.group()).filter(|_| may_rescue);
    let (slot, state) = match &poison {
        _ if caveat.is_some() => rescue::freeze_as_it_is(replica.group()).await.map_err(unavailable)?,
        Some(poison) => {
            rescue::freeze(replica.group(), poison, &service.reopen).await.map_err(unavailable)?
        }
        None => replica.freeze().await?,
    };
    let group = replica.group().id();
    let mut header =
        BackupHeader::new(node.program, node.cluster.clone(), node.owner.node, service.groups, group, slot);
    header.caveats.extend(caveat.or_else(|| poison.map(|poison| poison_caveat(group, &poison))));
    if replica.group().metrics().digest_mismatches.get() > 0 {
        header.caveats.push(format!(
            "the replicas of group {group} differ, and this is the state of node {}",
            node.owner.node
        ));
    }
    Ok(stream::send(header, state, permit))
}
