//! Startup and graceful shutdown.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::Router;
use futures_util::future::OptionFuture;
use paxos::metrics::Exposition;
use paxos_backends::Backend;
use tokio::{
    sync::SetOnce,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    commit_indexes,
    layout::Layout,
    loading::{CONNECTIONS_PER_SHARD, Claim, Loaded, Loader},
    monitor::Monitor,
    routes,
    status::Instance,
};
use crate::{
    admin::{Admin, Http},
    common::{
        admin::{Report, log_identity_warnings},
        archive::Archiver,
        failure::{Failure, Result},
        http::{self, Limits, PoolEvent, Site},
        net::{Reloader, reachable},
        node::{Activity, BoundService, Promotion, Tasks, consensus},
        platform::{Startup, System},
        process,
    },
    config::Config,
    definition::{Definition, Routes, Task},
};

/// Long enough for a call that has just begun to end its retries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);
const MAX_CLIENTS: u64 = 10_000;
/// The file descriptors for snapshots, the state, peers, remote handles and operators.
const RESERVED_FILES: u64 = 824;
const FILES_PER_SHARD: u64 = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running node, from [`Server::start`](crate::Server::start). Dropping it stops it abruptly, which loses no
/// acknowledged write; prefer [`shutdown`](Self::shutdown).
///
/// It raises the process's soft limit of open files, and reloads its certificates on `SIGHUP` if it has any.
pub struct Node<R> {
    replica: R,
    instance: Arc<Instance>,
    failure: Arc<SetOnce<Cause>>,
    background: Tasks,
    service_port: Port,
    archiving: Tasks,
    consensus: Arc<paxos::Node>,
    admin_port: Port,
    _claim: Arc<Claim>,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{0}")]
    Service(String),
    #[error("it must restart to rebuild its quarantined data from other nodes")]
    Rebuild,
}

/// An HTTP server on a plaintext listener, a TLS listener, both or neither.
struct Port {
    site: Arc<Site>,
    tasks: Tasks,
    plain: Option<SocketAddr>,
    tls: Option<SocketAddr>,
}

impl Port {
    fn open(
        config: &Config,
        [plain, tls]: [(&'static str, Option<&String>); 2],
        limits: Limits,
        startup: &Arc<Startup>,
    ) -> Result<Self> {
        let acceptor = config.certificates.as_ref().map(http::acceptor);
        let BoundService { listeners, plain, tls } =
            BoundService::bind(&System::default(), plain, tls, acceptor)?;
        let (site, tasks) = (Site::starting(Arc::clone(startup)), Tasks::default());
        tasks.spawn(http::serve(Arc::clone(&site), listeners, limits, tasks.drain_token().cancelled_owned()));
        Ok(Self { site, tasks, plain, tls })
    }

    fn url(&self, advertised: Option<&String>, peer: &str) -> Option<String> {
        let address = advertised.cloned().unwrap_or(reachable(self.tls.or(self.plain)?, peer));
        Some(format!("{}://{address}", if self.tls.is_some() { "https" } else { "http" }))
    }
}

impl<R: Clone + Send + Sync + 'static> Node<R> {
    pub(crate) async fn start(definition: Definition<R>, mut config: Config) -> Result<Self> {
        let layout = Layout::of(&definition);
        let Definition { program, version, state, routes, tasks, metrics } = definition;
        if config.import.is_some() && !state.can_import() {
            return Err(Failure::usage(format!(
                "{program} cannot --import a database; use --restore for a backup"
            )));
        }
        if routes.is_empty() {
            (config.listen, config.tls_listen) = (None, None);
        }
        layout.check(&config)?;
        let startup = Arc::new(Startup::default());
        let listeners = [("--listen", config.listen.as_ref()), ("--tls-listen", config.tls_listen.as_ref())];
        let service_port = Port::open(
            &config,
            listeners,
            Limits { connections: max_clients(layout.shards, config.node.storage), drain: DRAIN_TIMEOUT },
            &startup,
        )?;
        let listeners = [("--http", config.http.as_ref()), ("--tls-http", config.tls_http.as_ref())];
        let admin_port = Port::open(&config, listeners, Limits::OPERATORS, &startup)?;

        let claim = Arc::new(Claim::new(program, &config)?);
        let mut launch = layout.find_cluster(&config, &startup).await?;
        let endpoint =
            admin_port.url(config.advertise_http.as_ref(), &launch.manifest.peer).unwrap_or_default();
        let archived = state.groups();
        let loader = Loader { config: &config, claim: &claim, launch: &mut launch, startup: &startup };
        let Loaded { consensus, replica, replicas, clients } = loader.load(state, &endpoint).await?;
        let exposed = replica.clone();
        let instance = Arc::new(Instance {
            setup: launch.setup.clone(),
            manifest: launch.manifest.clone(),
            version,
            endpoint: endpoint.clone(),
            http: Http { program, password: config.password, certificates: config.certificates },
            consensus: Arc::downgrade(&consensus),
            replicas,
            clients,
            startup,
            started: Instant::now(),
            own_metrics: Box::new(move |to: &mut Exposition| {
                metrics.iter().for_each(|expose| expose(&exposed, to));
            }),
            activity: Activity::default(),
            archiver: Archiver::new(&launch, &consensus, archived)?,
            monitor: Monitor::default(),
            reloader: Reloader::default(),
            connections: 0.into(),
            awaits_promotion: launch.manifest.awaits_promotion().into(),
            is_serving: false.into(),
            is_stopping: false.into(),
        });
        admin_port.site.attach(routes::all(&instance), drop);
        let node = Self {
            archiving: start_archiving(&instance),
            replica,
            instance,
            failure: Arc::default(),
            background: Tasks::default(),
            service_port,
            consensus,
            admin_port,
            _claim: claim,
        };
        tracing::info!(
            node = config.node.id,
            listen = node.url(),
            http = endpoint,
            storage = launch.manifest.storage,
            "started"
        );

        let mut membership =
            launch.into_membership_task(Vec::new(), Arc::new(node.instance.http.clone()), endpoint);
        membership.select_groups(&node.consensus, layout.shards > 0);
        let (instance, failure) = (Arc::clone(&node.instance), Arc::clone(&node.failure));
        node.background.spawn(async move {
            membership.run(Arc::clone(&instance), &instance.activity).await;
            let _ = failure.set(Cause::Rebuild);
        });
        node.background.spawn(observe(Arc::clone(&node.instance)));
        node.spawn_service(routes, tasks);
        Ok(node)
    }

    /// Runs the service's own code once the state is prepared. An error or a panic fails the node.
    fn spawn_service(&self, routes: Vec<Routes<R>>, tasks: Vec<Task<R>>) {
        let (instance, replica, site) =
            (Arc::clone(&self.instance), self.replica.clone(), Arc::clone(&self.service_port.site));
        let serve = async move {
            prepare(&instance).await?;
            let router =
                routes.into_iter().fold(Router::new(), |all, routes| all.merge(routes(replica.clone())));
            let counted = Arc::clone(&instance);
            site.attach(routes::unless_removed(&instance, router), move |event| {
                if let PoolEvent::Open(count) = event {
                    counted.connections.store(count, Relaxed);
                }
            });
            instance.clients.iter().for_each(|clients| instance.replicas.offer(clients));
            instance.is_serving.store(true, Relaxed);
            tracing::info!("serving");
            let tasks =
                tasks.into_iter().map(|task| task(replica.clone(), instance.replicas.first_group().clone()));
            tasks.collect::<JoinSet<()>>().join_all().await;
            Ok::<_, Failure>(())
        };
        let failure = Arc::clone(&self.failure);
        self.background.spawn(async move {
            let ended = JoinSet::from_iter([serve]).join_next().await;
            if let Some(Err(why)) = ended.map(|it| it.map_err(Failure::error).flatten()) {
                let _ = failure.set(Cause::Service(why.text));
            }
        });
    }

    /// This node's replica, or the [`Shards`](crate::Shards). Wait until the node is [`ready`](Self::ready) before
    /// you send it commands.
    pub const fn replica(&self) -> &R {
        &self.replica
    }

    /// The URL of the service's [routes](crate::Server::routes), if it has any.
    pub fn url(&self) -> Option<String> {
        self.service_port.url(None, &self.instance.manifest.peer)
    }

    /// A client that administers the cluster through this node.
    pub fn admin(&self) -> Admin {
        Admin::over(self.instance.http.clone(), vec![self.instance.endpoint.clone()])
    }

    /// `/livez`, `/readyz` and `/metrics`, to merge into the program's own HTTP server. If the node has a
    /// password, `/metrics` requires it.
    pub fn monitoring_routes(&self) -> Router {
        routes::monitoring(&self.instance)
    }

    /// What `/status` reports.
    pub async fn status(&self) -> Report {
        self.instance.report().await
    }

    /// Waits until `/readyz` passes, or the node [fails](Self::failed).
    pub async fn ready(&self) -> Result<(), Failure> {
        while !self.status().await.ready {
            tokio::select! {
                failure = self.failed() => return Err(failure),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Waits until the node cannot continue, because its disk, a migration or a task has failed. Shut it down
    /// then. Cancel safe.
    ///
    /// If only the state machine halts, the node stays up for its operator, and `/livez` fails.
    pub async fn failed(&self) -> Failure {
        let why = tokio::select! {
            why = self.consensus.halted() => why,
            failure = self.instance.replicas.failed() => failure.text,
            cause = self.failure.wait() => cause.to_string(),
        };
        Failure::error(format!("node {} has halted: {why}", self.instance.manifest.node))
    }

    /// Whether the node has [failed](Self::failed) in order to repair itself. Shut it down and start it again with
    /// the same configuration, as `serve` does.
    pub fn needs_restart(&self) -> bool {
        matches!(self.failure.get(), Some(Cause::Rebuild))
    }

    pub(crate) fn has_halted(&self) -> bool {
        self.instance.halted().is_some()
    }

    /// Stops gracefully: hands over leadership, answers the requests already received, and closes the stores.
    pub async fn shutdown(self) {
        self.instance.is_stopping.store(true, Relaxed);
        consensus::hand_over(&self.consensus, self.instance.setup.config.request_timeout()).await;
        self.service_port.tasks.stop(DRAIN_TIMEOUT).await;
        self.background.stop(Duration::ZERO).await;
        Archiver::stop(&self.archiving).await;
        self.instance.replicas.stop().await;
        consensus::close(self.consensus).await;
        self.admin_port.tasks.stop(Limits::OPERATORS.drain).await;
    }
}

/// Clients must not use up the file descriptors that the log needs.
fn max_clients(shards: u16, storage: Backend) -> usize {
    let reserved = RESERVED_FILES
        + storage.max_open_files()
        + u64::from(shards) * (FILES_PER_SHARD + CONNECTIONS_PER_SHARD as u64);
    process::raise_open_files([MAX_CLIENTS + reserved]);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    limit.saturating_sub(reserved).max(limit / 4).clamp(1, MAX_CLIENTS) as usize
}

fn start_archiving(instance: &Arc<Instance>) -> Tasks {
    let Some(archiver) = &instance.archiver else { return Tasks::default() };
    if instance.manifest.is_sharded() {
        let instance = Arc::downgrade(instance);
        archiver.set_remote_progress(Box::new(move || {
            let asked = OptionFuture::from(instance.upgrade().map(commit_indexes::fetch));
            Box::pin(async { asked.await.unwrap_or_default() })
        }));
    }
    archiver.start()
}

async fn observe(instance: Arc<Instance>) {
    let local = instance.local();
    tokio::join!(
        instance.monitor.run(&instance.setup, &local, &instance.replicas),
        instance.reloader.run(instance.http.certificates.as_ref()),
        log_identity_warnings(&local),
    );
}

async fn prepare(instance: &Instance) -> Result<()> {
    instance.startup.begin("waiting for a majority of the initial members to have the data", 0);
    while instance.awaits_promotion.load(Relaxed) {
        sleep(POLL_INTERVAL).await;
    }
    instance.startup.begin("catching up with a leader, and running any migrations", 0);
    instance.replicas.prepare().await
}

impl Promotion for Arc<Instance> {
    async fn wait_until_safe(&self) {
        while self.replicas.first_group().read_barrier().await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn finish(&self) {
        self.awaits_promotion.store(false, Relaxed);
    }
}

impl<R> fmt::Debug for Node<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.instance.manifest.node).finish_non_exhaustive()
    }
}
