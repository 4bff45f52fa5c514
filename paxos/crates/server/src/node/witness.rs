//! `serve --witness`: a node without state machines, which is the same for every program.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use paxos::{
    Group,
    metrics::{Exposition, Kind},
};
use tokio::time::sleep;

use super::{
    application::Application,
    layout::Layout,
    running::Running,
    stages::{Opening, Starting},
};
use crate::{
    admin::{LocalNode, Protocol, Report, View, witnesses::Announcement},
    backup::BackupFormat,
    error::StartError,
    failure::Result,
    net::{CERTIFICATE_METRICS, expose_certificates},
    tasks::Tasks,
};

/// The bytes of entries that each of a witness's queues may hold, across all groups.
const QUEUE_BYTES: usize = 8 << 20;

const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Witness {
    /// What the other nodes run.
    application: Box<dyn Application<Replica = ()>>,
    groups: u16,
}

impl Witness {
    pub(crate) fn of(application: Box<dyn Application<Replica = ()>>) -> Box<dyn Application<Replica = ()>> {
        Box::new(Self { application, groups: 1 })
    }
}

#[async_trait]
impl Application for Witness {
    type Replica = ();

    fn layout(&self) -> Layout {
        self.application.layout()
    }

    fn backups(&self) -> Arc<dyn BackupFormat> {
        self.application.backups()
    }

    fn protocol(&self) -> Option<Arc<dyn Protocol>> {
        self.application.protocol()
    }

    fn check(&self) -> Result<Vec<String>> {
        self.application.check()
    }

    fn endpoint(&self, _: &str) -> Option<String> {
        Some(String::new())
    }

    fn open(&mut self, opening: &mut Opening<'_>) -> Result<()> {
        self.groups = opening.groups;
        Ok(())
    }

    fn tune(&self, config: &mut paxos::node::Config) {
        let share = (QUEUE_BYTES / usize::from(self.groups)).max(2 << 20);
        config.max_inbox_bytes = share;
        config.max_write_bytes = QUEUE_BYTES / 2;
        let replica = &mut config.replica;
        replica.max_window_bytes = 2 * share;
        replica.max_peer_inflight_bytes = share;
        replica.max_cache_bytes = 0;
    }

    async fn start(self: Box<Self>, starting: &Starting) -> Result<((), Arc<dyn Running>)> {
        let manifest = &starting.manifest;
        let mut groups = Vec::new();
        for id in self.layout().all_groups(manifest.groups) {
            let group = starting.node.witness_group(id, manifest.initial_membership()).await;
            groups.push(group.map_err(|error| StartError::Group(id.0, error))?);
        }
        tracing::info!(node = manifest.node, "running as a witness");
        let local = starting.local.clone();
        let data_dir = starting.setup.config.data_dir.clone();
        let logs = Logs(groups);
        let announcing = Tasks::default();
        announcing.spawn(announce(local.clone(), logs.clone()));
        Ok(((), Arc::new(Voting { logs, local, data_dir, _announcing: announcing })))
    }
}

#[derive(Clone)]
struct Logs(Vec<Group>);

impl View for Logs {
    fn groups(&self) -> Vec<Group> {
        self.0.clone()
    }
}

/// A witness takes no administrative requests, so the other nodes report its condition.
async fn announce(local: LocalNode, logs: Logs) {
    while !local.is_stopping() {
        let report = local.status(&logs).await;
        let condition =
            Announcement::of(&report.groups, &[report.alarms, report.automatic_membership].concat());
        let condition = serde_json::json!(condition).to_string();
        if let Some(Err(error)) = local.context.consensus.upgrade().map(|node| node.announce(condition)) {
            tracing::error!(%error, "cannot announce this node's status to its peers");
        }
        sleep(ANNOUNCEMENT_INTERVAL).await;
    }
}

struct Voting {
    logs: Logs,
    local: LocalNode,
    data_dir: PathBuf,
    _announcing: Tasks,
}

impl Voting {
    /// The free and the used bytes.
    fn disk(&self) -> (u64, u64) {
        let space = self.local.context.prober.platform.disk_space(&self.data_dir);
        space.map_or((0, 0), |disk| (disk.free, disk.total.saturating_sub(disk.free)))
    }
}

impl View for Voting {
    fn groups(&self) -> Vec<Group> {
        self.logs.groups()
    }
}

#[async_trait]
impl Running for Voting {
    async fn prepare(&self, _: &LocalNode) -> Result<()> {
        Ok(())
    }

    /// A restored cluster serves once a majority votes. That must take a second copy of the data.
    async fn may_vote(&self) {
        let copies = self.local.context.initial_members.len().div_ceil(2);
        for group in &self.logs.0 {
            let _ = group.membership().wait_for(|now| now.voters().count() >= copies).await;
        }
    }

    fn amend(&self, status: &mut Report) {
        status.alarms.append(&mut status.automatic_membership);
        status.disk = self.disk();
    }

    async fn metrics(&self, to: &mut Exposition) {
        to.family("paxos_server_disk_free_bytes", Kind::Gauge, "Free space on the data directory's disk");
        to.value(&[], self.disk().0);
        expose_certificates(self.local.context.certificates.as_ref(), to, CERTIFICATE_METRICS);
    }
}
