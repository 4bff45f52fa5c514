//! Connects a node to the state machines, the Redis server and the HTTP server.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use kvstore_engine::{Machine, NodeAddresses, ReplyBudget, events::Feed, session_limits};
use paxos::{
    GroupId, NodeError, NodeId, Read, StorageError, node::Group, placement::Map, sessions::Sessions,
};
use paxos_server::common::node::{self, Manifest, MembershipTask, StartError, Tasks};
use tokio::{
    sync::{SetOnce, watch},
    time::sleep,
};

use super::{
    config::Config,
    error::{Cause, Error, Stranded},
    listeners::{Addresses, Ports},
    open_files,
    sharding::Sharding,
    stranded,
    values::{Machines, Maintenance, Restart},
};
use crate::{
    admin::{poison, status},
    net::{self, ListenerKind, NodeTls},
    platform::Startup,
    resp::Limits,
    server::{self, Server, http},
    settings::{Settings, Tuning},
    values::{ValueDirectory, ValueStore},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The running servers of a node, and their tasks in the order in which they are stopped.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) server: Arc<Server>,
    restart: Arc<SetOnce<Restart>>,
    stranded: Arc<SetOnce<Stranded>>,
    pub(super) background: Tasks,
    pub(super) resp: Tasks,
    pub(super) http: Tasks,
}

/// The running groups, and what their state machines share.
pub(super) struct Groups {
    /// `None` for a group that is on other nodes.
    handles: Vec<Option<Group>>,
    map: watch::Receiver<Arc<Map>>,
    feed: Feed,
    values: Option<Arc<ValueStore>>,
}

impl Groups {
    /// Loads the groups' snapshots, and starts them on `consensus`.
    pub(super) async fn start(
        config: &Config,
        manifest: &Manifest,
        consensus: &paxos::Node,
        Machines { by_group, feed, values }: Machines,
    ) -> Result<Self, Cause> {
        let map =
            by_group.first().map_or_else(|| Machine::default().watch_placement(), Machine::watch_placement);
        let (mut handles, stored) = (Vec::new(), consensus.stored_groups());
        for (id, machine) in (0..).zip(by_group) {
            let (is_placed, machine) = (id > 0 && manifest.is_sharded(), replicated(config, machine));
            let group = match manifest.initial_membership() {
                _ if is_placed && !stored.contains(&GroupId(id)) => Ok(None),
                Some(members) if !is_placed => {
                    consensus.add_group(GroupId(id), members, machine).await.map(Some)
                }
                _ => consensus.join_group(GroupId(id), machine).await.map(Some),
            };
            handles.push(match group.map_err(|error| group_error(config, id, error)) {
                // The replica may be half deleted. Placement finishes that, or else tries again.
                Err(error) if is_placed => {
                    tracing::error!(group = id, %error, "cannot open a stored replica");
                    None
                }
                group => group?,
            });
        }
        Ok(Self { handles, map, feed, values })
    }
}

/// Sessions make the server's retries idempotent.
pub(super) fn replicated(config: &Config, machine: Machine) -> Sessions<Machine> {
    Sessions::with_limits(machine.with_reply_budget(reply_budget(config)), session_limits())
}

/// The client ports of a node that is starting.
pub(super) struct Starting {
    pub(super) ports: Ports,
    pub(super) progress: Arc<Startup>,
    site: Arc<http::Site>,
    http: Tasks,
}

impl Starting {
    /// Starts serving the HTTP probes.
    pub(super) fn new(mut ports: Ports) -> Self {
        let (progress, http) = (Arc::new(Startup::default()), Tasks::default());
        let site = http::Site::starting(Arc::clone(&progress));
        let listeners = std::mem::take(&mut ports.http.listeners);
        http.spawn(http::serve(
            Arc::clone(&site),
            listeners,
            http::Limits::OPERATORS,
            http.drain_token().cancelled_owned(),
        ));
        Self { ports, progress, site, http }
    }

    /// Answers Redis clients until `load` completes. If that fails, the HTTP port is closed on return.
    pub(super) async fn serve_during<T>(
        &self,
        load: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let loaded = tokio::select! {
            biased;
            loaded = load => loaded,
            never = server::loading::serve(&self.ports.resp.listeners, &self.progress) => match never {},
        };
        if loaded.is_err() {
            self.http.stop(Duration::ZERO).await;
        }
        loaded
    }
}

impl Servers {
    /// Serves clients from `groups`.
    pub(super) fn start(
        config: &Config,
        manifest: &Manifest,
        consensus: &Arc<paxos::Node>,
        Groups { handles: groups, map, feed, values }: Groups,
        Starting { ports, site, http, .. }: Starting,
        addresses: &Addresses,
        tls: NodeTls,
    ) -> Result<Self, StartError> {
        let settings = Settings {
            node: NodeId(config.id),
            cluster: manifest.cluster_label(),
            cluster_id: manifest.cluster,
            storage: manifest.storage.clone(),
            addresses: NodeAddresses { resp: addresses.resp.clone(), http: addresses.http.clone() },
            route: config.route,
            max_clients: config.max_clients,
            shutdown: config.shutdown_command,
            request_timeout: config.node().request_timeout(),
            read: if config.lease_reads { Read::Lease } else { Read::Linearizable },
            limits: Limits::default(),
        };
        let mut tuning = Tuning::new(&settings, &config.server);
        tuning.eviction_policy.set(config.max_memory_policy as u64);
        tuning.client_capacity = open_files::capacity(config).ok().map(|clients| clients as u64);
        let (options, platform) = (config.server.clone(), Arc::clone(&config.platform));
        let server = Arc::new(Server::with_tuning(settings, options, tuning, groups, platform));
        server.attach(Arc::downgrade(consensus));
        server.services.notifier.set_feed(feed.clone());
        if config.derives_max_memory {
            server.services.quota.memory.derive_limit();
        }
        server.cluster.directory.set_tls(tls);
        if let Some(address) = &addresses.sentinel {
            server.cluster.directory.set_sentinel_address(address.clone());
        }

        server.cluster.availability.awaits_promotion.store(manifest.awaits_promotion(), Relaxed);
        let _ = server.cluster.availability.restorers.set(manifest.members.keys().copied().collect());

        let [background, resp] = <[Tasks; 2]>::default();
        let stranded = Arc::new(SetOnce::new());
        let (found, watch) = (Arc::clone(&stranded), stranded::watch(Arc::clone(&server.cluster), manifest));
        background.spawn(async move { drop(found.set(watch.await)) });
        let restart = Arc::new(SetOnce::new());
        if let Some(store) = values {
            server.cluster.set_value_store(Arc::clone(&store));
            let (data_dir, restart) = (config.data_dir.clone(), Arc::clone(&restart));
            let maintenance = Maintenance { cluster: Arc::clone(&server.cluster), data_dir, store };
            background.spawn(async move { drop(restart.set(maintenance.run().await)) });
        }
        if let Some(sharding) = Sharding::start((config, manifest), consensus, &server, feed, map)? {
            background.spawn(sharding.run());
        }
        let (clients, timeout) = (
            server::Ports {
                data: ports.resp.listeners,
                sentinel: ports.sentinel.listeners,
                is_sentinel_public: config.sentinel_without_password,
            },
            config.quorum_loss_timeout,
        );
        resp.spawn(server::serve_clients(
            server.clone(),
            clients,
            timeout,
            resp.drain_token().cancelled_owned(),
        ));
        http::attach(&site, &server);
        let (running, storage, data_dir) = (server.clone(), config.storage, config.data_dir.clone());
        background.spawn(async move {
            let certificates = net::reload_certificates(running.cluster.directory.tls());
            let suspects =
                running.cluster.replicas.for_each(|replica| poison::log_suspects(replica.group().clone()));
            tokio::join!(
                running.announce(),
                running.enforce_quota(storage, &data_dir),
                certificates,
                suspects
            );
        });
        Ok(Self { server, restart, stranded, background, resp, http })
    }

    pub(super) async fn is_ready(&self) -> bool {
        status::report(&self.server.cluster, &self.server.services, ListenerKind::Plain).await.ready
    }

    /// Waits for an authorized `SHUTDOWN` command.
    pub(super) async fn shutdown_requested(&self) {
        self.server.services.shutdown.cancelled().await;
    }

    /// Waits until the value store needs a restart.
    pub(super) async fn restart_requested(&self) -> Restart {
        self.restart.wait().await.clone()
    }

    /// Waits until the node needs data that no other node can send.
    pub(super) async fn stranded(&self) -> Stranded {
        self.stranded.wait().await.clone()
    }

    /// Starts the task over whenever sharding is enabled or disabled.
    pub(super) fn spawn_membership(&self, mut task: MembershipTask) {
        let (server, restart) = (Arc::clone(&self.server), Arc::clone(&self.restart));
        self.background.spawn(async move {
            let (cluster, mut changes) = (&server.cluster, server.cluster.view.subscribe());
            loop {
                let is_sharded = cluster.sharding.is_on();
                if let Some(node) = cluster.peers.node() {
                    task.select_groups(&node, is_sharded);
                }
                tokio::select! {
                    biased;
                    Ok(()) = async { changes.wait_for(|()| cluster.sharding.is_on() != is_sharded).await.map(drop) } => {}
                    () = task.run(Promotion(Arc::clone(&server)), &cluster.peers.activity) => break,
                }
            }
            let _ = restart.set(Restart::Rebuild);
        });
    }

    /// Makes `/readyz` and the status report say that the node is stopping.
    pub(super) fn mark_stopping(&self) {
        self.server.services.metrics.stopping.set(1);
    }
}

/// The server's part in making an initial member of a restored cluster a voter.
struct Promotion(Arc<Server>);

impl node::Promotion for Promotion {
    /// Waits until this node has the restored keys, and they fit its memory limit. A voter's limit applies to
    /// the whole cluster, so a lower one would evict them.
    async fn wait_until_safe(&self) {
        let Server { cluster, services, .. } = &*self.0;
        while !cluster.residents().iter().all(|it| it.has_caught_up()) || !services.tuning.is_loaded() {
            sleep(POLL_INTERVAL).await;
        }
        let (memory, mut is_logged) = (&services.quota.memory, false);
        while memory.policy().evicts()
            && memory.limit().is_some_and(|limit| memory.tracker.used_memory() > limit)
        {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    "this node remains a learner, because its --max-memory would evict restored keys; raise it, or \
                     run CONFIG SET maxmemory"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn finish(&self) {
        self.0.cluster.availability.awaits_promotion.store(false, Relaxed);
    }
}

/// A dropped reply may hold a popped element, so the node drops those of its own clients only where they would
/// otherwise exhaust its container.
fn reply_budget(config: &Config) -> ReplyBudget {
    let limit = config.platform.memory_limit().ok().flatten();
    let local_bytes = limit.and_then(|limit| usize::try_from(limit / 8).ok());
    ReplyBudget::serving(NodeId(config.id), local_bytes.unwrap_or(usize::MAX))
}

fn group_error(config: &Config, group: u32, error: NodeError) -> Cause {
    match (ValueDirectory::new(&config.data_dir).damaged(), error) {
        (Some(store), NodeError::Storage(error @ StorageError::Corrupt(_))) => {
            Cause::Unrepairable { group, store, error }
        }
        (_, error) => Cause::Start(StartError::Group(group, error)),
    }
}
