//! Creates the services and connects them.

use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    auth::{Auth, Users},
    backup::Backups,
    blocking::BlockedClients,
    catalog::Catalog,
    clients::Clients,
    config::Config,
    events::EventFilter,
    latency::LatencyMonitor,
    metrics::{Metrics, Stats, Traffic},
    monitor::Monitors,
    notifier::Notifier,
    pause::Pause,
    pubsub::PubSub,
    scripts::ReadOnlyScripts,
    slowlog::SlowLog,
    tracking::Tracking,
};
use crate::{
    cluster::Cluster,
    coordinator::{Coordinator, Quota},
    settings::{AccessOptions, Tuning},
};

/// All services of a node. Command handlers and status reports use this; services themselves never do.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) tuning: Arc<Tuning>,
    pub(crate) config: Config,
    pub(crate) quota: Arc<Quota>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) auth: Auth,
    pub(crate) blocked: Arc<BlockedClients>,
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) notifier: Notifier,
    pub(crate) backups: Backups,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stats: Stats,
    pub(crate) traffic: Traffic,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) pause: Pause,
    pub(crate) scripts: ReadOnlyScripts,
    pub(crate) slow_log: SlowLog,
    pub(crate) latency: LatencyMonitor,
    /// Cancelled by `SHUTDOWN`.
    pub(crate) shutdown: CancellationToken,
    pub(crate) started: Instant,
}

impl Services {
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        coordinator: &Arc<Coordinator>,
        catalog: &'static Catalog,
        quota: Arc<Quota>,
        tuning: Arc<Tuning>,
        access: &AccessOptions,
    ) -> Self {
        let filter = Arc::new(EventFilter::default());
        let clients = Arc::new(Clients::new(tuning.clone()));
        let pubsub = Arc::new(PubSub::default());
        let blocked = Arc::new(BlockedClients::new(filter.clone()));
        let tracking =
            Arc::new(Tracking::new(filter.clone(), clients.clone(), tuning.max_tracked_keys.clone()));
        let users =
            Users::new(catalog, &access.password, access.protected_mode, tuning.acl_log_entries.clone());
        let monitors = Arc::new(Monitors::new(filter.clone()));
        Self {
            auth: Auth::new(users, cluster.clone(), coordinator.clone(), clients.clone(), pubsub.clone()),
            config: Config::new(
                cluster.clone(),
                coordinator.clone(),
                tuning.clone(),
                filter.clone(),
                quota.clone(),
            ),
            stats: Stats::new(filter.clone(), catalog),
            notifier: Notifier::new(
                filter,
                tuning.clone(),
                pubsub.clone(),
                blocked.clone(),
                tracking.clone(),
                monitors.clone(),
            ),
            backups: Backups::default(),
            metrics: Arc::new(Metrics::new(catalog.iter().map(|spec| spec.name))),
            traffic: Traffic::default(),
            monitors,
            pause: Pause::default(),
            scripts: ReadOnlyScripts::default(),
            slow_log: SlowLog::new(tuning.clone()),
            latency: LatencyMonitor::new(tuning.latency_threshold.clone()),
            shutdown: CancellationToken::new(),
            started: Instant::now(),
            tuning,
            quota,
            clients,
            pubsub,
            blocked,
            tracking,
        }
    }
}
