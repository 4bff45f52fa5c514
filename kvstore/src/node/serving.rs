//! Connects the Redis server to the running groups, and runs its background work.

use std::sync::Arc;

use futures_util::future::OptionFuture;
use kvstore_engine::{Machine, NodeAddresses};
use paxos::Read;
use paxos_server::{Failure, admin::Stop, internal::last_start, node::Starting};

use super::{
    config::Config,
    groups,
    listeners::Addresses,
    open_files, scrub,
    sharding::Sharding,
    stranded,
    values::{Machines, Maintenance},
};
use crate::{
    admin::poison,
    net::NodeTls,
    program::Result,
    resp::Limits,
    server::Server,
    services::{acl::random_password, auth::follow_password},
    settings::{Settings, Tuning},
    values::ValueStore,
};

#[derive(Debug)]
pub(crate) struct Serving {
    pub(crate) server: Arc<Server>,
    pub(super) addresses: Addresses,
    config: Config,
    values: Option<Arc<ValueStore>>,
    /// `None` if the cluster has one group.
    sharding: Option<Sharding>,
    /// Whether the node knows where to look for other members.
    has_seeds: bool,
}

impl Serving {
    pub(super) async fn start(
        config: Config,
        addresses: Addresses,
        Machines { by_group, feed, values }: Machines,
        starting: &Starting,
    ) -> Result<Self> {
        let map =
            by_group.first().map_or_else(|| Machine::default().watch_placement(), Machine::watch_placement);
        let groups = groups::start(&config, starting, by_group).await?;
        let settings = Settings {
            node: starting.owner.node,
            cluster: starting.cluster.clone(),
            cluster_id: starting.owner.cluster,
            storage: config.storage.name().into(),
            addresses: NodeAddresses { resp: addresses.resp.clone(), http: addresses.http.clone() },
            route: config.route,
            max_clients: config.max_clients,
            shutdown: config.shutdown_command,
            request_timeout: config.request_timeout(),
            read: if config.lease_reads { Read::Lease } else { Read::Linearizable },
            limits: Limits::default(),
        };
        let mut tuning = Tuning::new(&settings, &config.server);
        tuning.eviction_policy.set(config.max_memory_policy as u64);
        tuning.client_capacity =
            open_files::capacity(&config, starting.groups).ok().map(|clients| clients as u64);
        let options = config.server.clone();
        let platform = Arc::clone(&config.platform);
        let server = Arc::new(Server::with_tuning(settings, options, tuning, groups, platform));
        let Server { cluster, services, .. } = &*server;
        let _ = cluster.node.set(starting.local.clone());
        server.attach(Arc::downgrade(&starting.node));
        services.notifier.set_feed(feed.clone());
        let last_start = last_start(starting);
        let secret = last_start.secret(random_password(256).map_err(Failure::error)?);
        services.auth.users.add_owner(&secret);
        services.auth.users.set_password_new(last_start.change().is_some());
        let _ = services.auth.last_start.set(last_start);
        if let Some(password) = &config.monitor_password {
            services.auth.users.add_monitor(password);
        }
        if config.derives_max_memory {
            services.quota.memory.derive_limit();
        }
        let mut tls = NodeTls::new(starting.security.clone(), config.resp.is_none());
        tls.clients.clone_from(&addresses.tls_resp);
        tls.client_auth = config.tls.client_auth;
        cluster.directory.set_tls(tls);
        cluster.directory.set_zone(&config.automatic.zone);
        if let Some(address) = &addresses.sentinel {
            cluster.directory.set_sentinel_address(address.clone());
            tracing::info!(sentinel = address, "listening for Sentinel clients");
        }
        values.iter().for_each(|store| cluster.set_value_store(Arc::clone(store)));
        let sharding = Sharding::start(&config, starting, &server, feed, map)?;
        let has_seeds = !starting.seeds.is_empty();
        Ok(Self { server, addresses, config, values, sharding, has_seeds })
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        let Server { cluster, services, .. } = &*self.server;
        let local = cluster.local();
        let node = cluster.settings.node;
        let shutdown = async {
            services.shutdown.cancelled().await;
            local.request_stop(Stop::Requested("a client sent SHUTDOWN"));
        };
        let stranded = async {
            let why = stranded::watch(cluster, self.has_seeds).await;
            local.request_stop(Stop::Failed(Failure::error(format!("node {node} cannot continue: {why}"))));
        };
        let maintain = async |store| {
            let why =
                Maintenance { cluster: Arc::clone(cluster), data_dir: self.config.data_dir.clone(), store }
                    .run()
                    .await;
            local.request_stop(Stop::Repair(Failure::error(format!("node {node} must restart {why}"))));
        };
        tokio::join!(
            follow_password(&services.auth),
            shutdown,
            stranded,
            OptionFuture::from(self.values.clone().map(maintain)),
            OptionFuture::from(self.sharding.as_ref().map(Sharding::run)),
            cluster.maintain_directory(),
            scrub::run(cluster, self.config.scrub_interval, self.config.scrub_bytes_per_second),
            self.server.enforce_quota(self.config.storage, &self.config.data_dir),
            cluster.replicas.for_each(|replica| poison::log_suspects(replica.group().clone())),
        );
    }
}
