//! Assembles the layers of a server, and runs their background tasks.

use std::{
    path::Path,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use kvstore_engine::ClusterVersion;
use paxos::{Node, node::Group};

use super::{
    budget::Budget,
    context::Env,
    handlers::{TABLE, peer},
    sentinel,
};
use crate::{
    cluster::{Announcement, Cluster},
    coordinator::{Coordinator, Quota, monitor_quota, receive_accesses},
    platform::Platform,
    services::Services,
    settings::{Options, Route, Settings, Tuning},
};

#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) services: Services,
    pub(super) budget: Budget,
    options: Options,
}

impl Server {
    /// A server for tests of the command path. It has no node, so it cannot report its status.
    #[cfg(test)]
    pub(crate) fn new(settings: Settings, options: Options, groups: Vec<Group>) -> Self {
        let tuning = Tuning::new(&settings, &options);
        Self::with_tuning(
            settings,
            options,
            tuning,
            groups.into_iter().map(Some).collect(),
            Arc::new(crate::platform::System::default()),
        )
    }

    /// `tuning` has the initial values of the settings that `options` does not cover. The state machine of
    /// each group must be a `Sessions<Machine>`. A group that is on other nodes is `None`.
    pub(crate) fn with_tuning(
        settings: Settings,
        options: Options,
        tuning: Tuning,
        groups: Vec<Option<Group>>,
        platform: Arc<dyn Platform>,
    ) -> Self {
        let tuning = Arc::new(tuning);
        let quota = Arc::new(Quota::new(Arc::clone(&tuning), &*platform));
        let cluster = Arc::new(Cluster::new(settings, options.cluster_mode, groups, platform));
        let coordinator = Arc::new(Coordinator::new(Arc::clone(&cluster), Arc::clone(&quota)));
        let services = Services::new(&cluster, &coordinator, &TABLE.catalog, quota, tuning, &options.access);
        Self { cluster, coordinator, services, budget: Budget::new(), options }
    }

    /// Connects the server to the node that runs its groups, for heartbeats and peer messages.
    pub(crate) fn attach(&self, node: Weak<Node>) {
        if let Some(node) = node.upgrade() {
            let pubsub = Arc::clone(&self.services.pubsub);
            let quota = Arc::clone(&self.services.quota);
            self.cluster.calls.attach(&node, move |from, broadcast| {
                if !receive_accesses(&quota.memory, &broadcast) {
                    pubsub.receive(from, broadcast);
                }
            });
            self.services.clients.set_id_range(self.cluster.settings.node, node.incarnation());
        }
        self.cluster.peers.attach(node);
    }

    pub(crate) fn env(&self) -> Env<'_> {
        Env {
            cluster: &self.cluster,
            coordinator: &self.coordinator,
            services: &self.services,
            table: &TABLE,
        }
    }

    /// Enforces the memory limit, and the disk limit for `backend` in `data_dir`. Never returns.
    pub(crate) async fn enforce_quota(&self, backend: paxos_backends::Backend, data_dir: &Path) {
        monitor_quota(
            &self.services.quota,
            &self.cluster,
            backend,
            data_dir,
            self.options.room.min_free_disk,
        )
        .await;
    }

    /// The tasks that connections depend on. Never returns.
    pub(super) async fn run(&self, quorum_loss_timeout: Duration) {
        let Services { quota, notifier, auth, traffic, metrics, clients, pubsub, stats, .. } = &self.services;
        let announcement = || Announcement {
            version: ClusterVersion::NEWEST,
            holds_version: self.options.upgrade.hold_level,
            load: traffic.load(),
            is_full: quota.is_own_disk_full(),
            is_listening: notifier.is_listening() || quota.memory.needs_prompt_commits(&self.cluster),
            pressure_limit: quota.memory.pressure_limit(&self.cluster),
            memory_limit: Some(quota.memory.derived_limit().unwrap_or(self.options.room.max_memory))
                .filter(|limit| *limit > 0),
            redirects: self.cluster.route() == Route::Redirect && self.cluster.is_redis_cluster(),
            leads: self.cluster.led_groups(),
            usage: quota.memory.usage().filter(|_| self.cluster.sharding.is_on()),
        };
        let disconnect_clients = |reason: &str| {
            tracing::warn!(clients = clients.len(), "disconnecting clients: {reason}");
            clients.for_each(|session| {
                if !session.handle.is_reading_backup.load(Relaxed) {
                    session.handle.drain();
                }
            });
        };
        let share_subscriptions = async {
            // In a Redis Cluster each node counts its own subscribers, and clients add up the counts.
            if !self.cluster.is_redis_cluster() {
                pubsub.sharing.run(&pubsub.local, &pubsub.remote, &self.cluster.calls).await;
            }
        };
        tokio::join!(
            self.budget.commands.run(),
            self.cluster.calls.serve(|request| peer::answer(self.env(), request)),
            share_subscriptions,
            pubsub.run(&self.cluster),
            self.cluster.run(quorum_loss_timeout, announcement, disconnect_clients),
            notifier.run(&self.cluster),
            auth.run(),
            stats.sample_memory(|| quota.memory.tracker.used_memory()),
            self.services.config.run(),
            clients.watch_idle(|| self.services.pause.is_on()),
            sentinel::publish_events(&self.cluster, clients, pubsub),
            traffic.run(&metrics.commands, &TABLE.catalog, &self.cluster.peers, || [
                stats.keyspace_hits(),
                stats.keyspace_misses()
            ]),
        );
    }
}
