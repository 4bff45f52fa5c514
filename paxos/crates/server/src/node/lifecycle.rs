//! Startup and graceful shutdown.

use std::{
    fmt,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::Router;
use futures_util::future::{BoxFuture, FutureExt as _, OptionFuture, ready, select_all};
use paxos::metrics::Exposition;
use tokio::{task::JoinSet, time::sleep};

use super::{
    consensus,
    definition::{Definition, Extras, Routes, Task},
    directory::Claim,
    joining, monitor,
    open_files::{self, Shares},
    peer_password,
    ports::{DRAIN_TIMEOUT, Frontend, IsReady, Port, Ports},
    renewal,
    routes::{self, Instance},
    self_check, sharding,
    start::{self, Registration, Start, Started},
};
use crate::{
    admin::{Admin, Report, Stop},
    archive::Archiver,
    cluster::MembershipTask,
    config::{Config, check_mounted_routes},
    draining::Draining,
    failure::{Exit, Failure, Result},
    http::{self, Budget, Limits, PoolEvent, Site},
    members::{self, Members},
    state::{Event, Stage},
    tasks::Tasks,
};

/// The budget of the operators' port.
const OPERATORS_MEMORY: usize = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running node, from [`Server::start`](crate::Server::start). Dropping it stops it abruptly, which loses no
/// acknowledged write; prefer [`shutdown`](Self::shutdown).
///
/// It raises the process's soft limit of open files, and reloads its certificates on `SIGHUP` if it has any.
pub struct Node<R> {
    replica: R,
    instance: Arc<Instance>,
    admin: Admin,
    url: Option<String>,
    members: Members,
    // The rest is in the order in which it is stopped.
    clients: Vec<Frontend>,
    background: Tasks,
    archiving: Tasks,
    _registration: Registration,
    consensus: Arc<paxos::Node>,
    operators: Frontend,
    _claim: Arc<Claim>,
}

/// An HTTP port that answers only the probes until it gets its routes.
struct HttpPort {
    site: Arc<Site>,
    limits: Limits,
    budget: Arc<Budget>,
    /// The plaintext and the TLS listener.
    addresses: [Option<std::net::SocketAddr>; 2],
}

impl HttpPort {
    fn for_service(ports: &mut Ports<()>, config: &Config) -> Result<Self> {
        let flags = [("--listen", config.listen.as_ref()), ("--tls-listen", config.tls_listen.as_ref())];
        let limits =
            Limits { connections: (ports.max_connections)(), drain: DRAIN_TIMEOUT, allows_http2: true };
        let advice = "let them send less at once and read their responses, or raise --client-memory-mib";
        let bytes = (config.client_memory_mib as usize).saturating_mul(1 << 20);
        Self::open(ports, flags, limits, Budget::new(bytes, Arc::clone(&ports.pressure.ended_calls), advice))
    }

    fn for_operators(ports: &mut Ports<()>, config: &Config) -> Result<Self> {
        let flags = [("--http", config.http.as_ref()), ("--tls-http", config.tls_http.as_ref())];
        let advice = "find out who sends so much to --http, or does not read its responses";
        let budget = Budget::new(OPERATORS_MEMORY, Arc::clone(&ports.pressure.ended_calls), advice);
        Self::open(ports, flags, Limits::OPERATORS, budget)
    }

    fn open(
        ports: &mut Ports<()>,
        [plain, tls]: [(&'static str, Option<&String>); 2],
        limits: Limits,
        budget: Arc<Budget>,
    ) -> Result<Self> {
        let acceptor = ports.certificates().map(|certificates| limits.acceptor(certificates));
        let Port { listeners, plain, tls } = ports.bind_with_tls(plain, tls, acceptor)?;
        let site = Site::starting(ports.startup.clone());
        let served = Arc::clone(&site);
        let charged = Arc::clone(&budget);
        ports.serve("HTTP", limits.drain, async move |it| {
            http::serve(served, listeners, limits, charged, it.draining()).await;
        });
        Ok(Self { site, limits, budget, addresses: [plain, tls] })
    }
}

impl Node<()> {
    /// Boxed, because the future of an `async fn` is compiled in each crate that awaits it.
    pub(crate) fn start(definition: Definition<()>, config: Config) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            definition.check_settings(&config)?.iter().for_each(|warning| tracing::warn!("{warning}"));
            let layout = definition.application.layout();
            let storage = config.node.storage;
            let pools = definition.extras.listeners.len() + usize::from(!definition.extras.routes.is_empty());
            // An application without such ports divides the open files itself.
            let shares = Arc::new(OnceLock::new());
            let divided = Arc::clone(&shares);
            let limit =
                move || divided.get_or_init(|| open_files::divide(&layout, storage, pools.max(1))).clients;
            let mut ports =
                Ports::new(config.platform(definition.program), config.certificates.clone(), limit);
            let started = Box::pin(Self::bind_and_load(definition, &config, &mut ports, &shares)).await;
            // After a failure, the ports are closed on return.
            for server in &ports.servers {
                server.tasks.stop(Duration::ZERO).await;
            }
            started
        })
    }

    pub(crate) fn with_replica<R>(self, replica: R) -> Node<R> {
        let Self {
            replica: (),
            instance,
            admin,
            url,
            members,
            clients,
            background,
            archiving,
            _registration: registration,
            consensus,
            operators,
            _claim: claim,
        } = self;
        Node {
            replica,
            instance,
            admin,
            url,
            members,
            clients,
            background,
            archiving,
            _registration: registration,
            consensus,
            operators,
            _claim: claim,
        }
    }

    async fn bind_and_load(
        definition: Definition<()>,
        config: &Config,
        ports: &mut Ports<()>,
        shares: &OnceLock<Shares>,
    ) -> Result<Self> {
        let layout = definition.application.layout();
        let setup = definition.setup(&layout, config)?;
        let checks_logins = definition.application.exposure().checks_http_logins;
        let Definition { mut application, extras: Extras { routes, listeners, tasks, metrics }, .. } =
            definition;

        // Bind before opening the stores: if the node is already running, "address in use" is clearer.
        ports.offset = config.port_offset;
        application.listen(ports)?;
        ports.offset = 0;
        let service = (!routes.is_empty()).then(|| HttpPort::for_service(ports, config)).transpose()?;
        ports.offset = config.port_offset;
        listeners.into_iter().try_for_each(|listen| listen(ports))?;
        ports.offset = 0;
        let listeners = &ports.bound();
        let operators = HttpPort::for_operators(ports, config)?;

        let start = Start {
            config,
            layout: &layout,
            startup: &ports.startup,
            http: operators.addresses,
            listeners,
            max_handles: shares.get().map(|it| it.handles),
        };
        let Started { running, page, consensus, local, launch, protocol, http, url, claim } =
            Box::pin(start.run(setup, application)).await?;
        let manifest = launch.manifest.clone();
        let setup = launch.setup.clone();
        let pressure = ports.pressure.clone();
        let exposed = service.as_ref().map(|port| (pressure.clone(), Arc::clone(&port.budget)));
        let instance = Arc::new(Instance {
            local: local.0.clone(),
            running,
            page,
            password: config.password.clone().filter(|_| !checks_logins),
            monitor_password: config.monitor_password.clone(),
            allow_unauthenticated_access: config.allow_unauthenticated_access,
            own_metrics: Box::new(move |to: &mut Exposition| {
                exposed.iter().for_each(|(pressure, budget)| pressure.expose(budget, to));
                metrics.iter().for_each(|expose| expose(&(), to));
            }),
            is_witness: setup.is_witness,
        });
        routes::attach(&operators.site, &instance);
        if let Some(first) = instance.running.groups().first() {
            ports.members.attach(members::Source {
                own: (first.node(), listeners.advertised(&manifest.peer)),
                membership: first.membership(),
                observations: instance.local.context.observations.subscribe(),
            });
        }
        let mut clients = std::mem::take(&mut ports.servers);
        let node = Self {
            archiving: start_archiving(&instance),
            replica: (),
            admin: Admin::over(http, vec![url.clone()]),
            url: service.as_ref().and_then(|port| {
                start::url(
                    port.addresses,
                    config.tls_listen.as_ref().or(config.listen.as_ref()),
                    None,
                    &manifest.peer,
                )
            }),
            members: ports.members.clone(),
            operators: clients.pop().expect("the operators' port is the last one"),
            clients,
            background: Tasks::default(),
            _registration: local,
            consensus,
            _claim: claim,
            instance,
        };
        let storage = &manifest.storage;
        let groups = manifest.groups;
        tracing::info!(node = manifest.node, listen = node.url, http = url, storage, groups, "started");

        node.spawn_membership(MembershipTask::new(launch, node.instance.local.clone(), protocol));
        let instance = Arc::clone(&node.instance);
        let data_groups = layout.data_groups(manifest.groups);
        let config = config.clone();
        node.background.spawn(async move {
            let Instance { local, running, .. } = &*instance;
            tokio::join!(
                joining::run(local, &**running, setup.config.election_timeout),
                self_check::run(local, &setup, &layout),
                sharding::create_shards(local, &**running, &setup, &manifest),
                monitor::run(local, &**running, &setup, &data_groups),
                renewal::run(local, &config),
                peer_password::run(local, &**running, &setup.last_start),
                pressure.report(&local.context),
                local.log_warnings(&**running),
            );
        });
        node.spawn_service(service.map(|port| (port, routes)), ports, tasks);
        Ok(node)
    }

    fn spawn_membership(&self, membership: MembershipTask) {
        let instance = Arc::clone(&self.instance);
        self.background.spawn(async move {
            membership.run(|| instance.running.may_vote()).await;
            let node = instance.local.context.owner.node;
            let why = format!("node {node} must restart to rebuild its quarantined data from other nodes");
            instance.local.request_stop(Stop::Repair(Failure::error(why)));
        });
    }

    /// Runs the program's own code once the state is prepared. An error or a panic fails the node.
    fn spawn_service(
        &self,
        routes: Option<(HttpPort, Vec<Routes<()>>)>,
        ports: &Ports<()>,
        tasks: Vec<Task<()>>,
    ) {
        let instance = Arc::clone(&self.instance);
        let loaded = Arc::clone(&ports.loaded);
        let pressure = ports.pressure.clone();
        let mut prepare: BoxFuture<'_, _> = Box::pin({
            let instance = Arc::clone(&instance);
            async move { instance.running.prepare(&instance.local).await }
        });
        // An application that needs no preparation serves as soon as `start` returns.
        if let Some(prepared) = (&mut prepare).now_or_never() {
            if prepared.is_ok() && routes.is_none() {
                let _ = loaded.set(is_ready(&instance));
                instance.local.context.state.advance(Event::Prepared);
            }
            prepare = Box::pin(ready(prepared));
        }
        let members = self.members.clone();
        let serve = async move {
            prepare.await?;
            let Instance { local, running, .. } = &*instance;
            let first = running.groups().into_iter().next().ok_or(Failure::error("it runs no group"))?;
            if let Some((HttpPort { site, limits, .. }, routes)) = routes {
                let router = routes.into_iter().fold(Router::new(), |all, routes| all.merge(routes(())));
                let draining = Draining(local.context.state.watch());
                let counted = local.clone();
                site.attach(
                    routes::of_service(router, &first, draining, members),
                    move |event| match event {
                        PoolEvent::Open(count) => counted.context.connections.store(count, Relaxed),
                        PoolEvent::Evicted => pressure.record_eviction("HTTP", limits.connections),
                    },
                );
            }
            let _ = loaded.set(is_ready(&instance));
            local.context.state.advance(Event::Prepared);
            tracing::info!(endpoint = local.context.endpoint, "serving");
            let tasks = tasks.into_iter().map(|task| task((), first.clone()));
            tasks.collect::<JoinSet<()>>().join_all().await;
            Ok::<_, Failure>(())
        };
        let local = self.instance.local.clone();
        self.background.spawn(async move {
            let ended = JoinSet::from_iter([serve]).join_next().await;
            if let Some(Err(why)) = ended.map(|it| it.map_err(Failure::error).flatten()) {
                local.halt(why);
            }
        });
    }
}

impl<R: Clone + Send + Sync + 'static> Node<R> {
    /// This node's replica, or the [`Shards`](crate::Shards). Wait until the node is [`ready`](Self::ready) before
    /// you send it commands.
    pub const fn replica(&self) -> &R {
        &self.replica
    }

    /// The URL of the service's [routes](crate::Server::routes), if it has any.
    pub fn url(&self) -> Option<String> {
        self.url.clone()
    }

    /// The cluster's members, with their addresses for clients.
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// A client that administers the cluster through this node, unless the application has its own
    /// [protocol](super::Application::protocol) for that.
    pub fn admin(&self) -> Admin {
        self.admin.clone()
    }

    /// `/livez`, `/readyz`, `/trafficz` and `/metrics`, to merge into the program's own HTTP server. If the node has a
    /// password, `/metrics` requires it.
    pub fn monitoring_routes(&self) -> Router {
        routes::monitoring(&self.instance)
    }

    /// Everything that `--http` serves, for the program's own HTTP server. Add them with `Router::fallback_service`, so that
    /// your own routes take precedence. Other nodes and the subcommands use only those below `/admin/`.
    ///
    /// # Errors
    ///
    /// The node has neither a password to protect them, nor [`Config::allow_unauthenticated_access`].
    pub fn routes(&self) -> Result<Router, Failure> {
        let Instance { password, allow_unauthenticated_access, .. } = &*self.instance;
        check_mounted_routes(password.is_some(), *allow_unauthenticated_access)?;
        Ok(routes::all(&self.instance))
    }

    /// The signal that the shutdown has begun.
    pub fn draining(&self) -> Draining {
        Draining(self.instance.local.context.state.watch())
    }

    /// What `/status` reports.
    pub async fn status(&self) -> Report {
        self.instance.full_status().await
    }

    /// Whether `/readyz` passes.
    pub async fn is_ready(&self) -> bool {
        self.instance.status().await.ready
    }

    /// Whether `/livez` passes.
    pub fn is_alive(&self) -> bool {
        self.instance.halted().is_empty()
    }

    /// Whether `/livez?restart` passes.
    pub(crate) fn feeds_watchdog(&self) -> bool {
        !self.instance.needs_restart()
    }

    /// Waits until `/readyz` passes, or the node [fails](Self::failed).
    pub async fn ready(&self) -> Result<(), Failure> {
        // A replica on standby passes before its migrations have run.
        while self.instance.local.context.state.get().stage == Stage::Starting || !self.is_ready().await {
            tokio::select! {
                failure = self.failed() => return Err(failure),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Waits until the node wants to be shut down. After a failure, that is not before any lost files are back, because
    /// its memory may hold the last copy of the data. Cancel safe.
    pub async fn stop_requested(&self) -> Stop {
        let local = &self.instance.local;
        let ended = self
            .clients
            .iter()
            .chain([&self.operators])
            .map(|it| Box::pin(it.tasks.ended().map(|()| it.name)));
        tokio::select! {
            biased;
            _ = local.context.stop.wait() => {}
            why = self.consensus.halted() => local.halt(why),
            (name, ..) = select_all(ended) => local.halt(format_args!("it has stopped serving {name}; see its log")),
        }
        let stop = local.context.stop.wait().await.clone();
        while !matches!(stop, Stop::Requested(_)) && self.may_hold_last_copy().await {
            sleep(POLL_INTERVAL).await;
        }
        stop
    }

    /// A failure may be the first sign that the files are lost, so this does not rely on the last check.
    async fn may_hold_last_copy(&self) -> bool {
        let consensus = Arc::clone(&self.consensus);
        let is_lost =
            self.instance.local.context.prober.platform.blocking(move || consensus.lost_path().is_some());
        // The disk may never answer.
        let is_lost = matches!(tokio::time::timeout(Duration::from_secs(1), is_lost).await, Ok(Ok(true)));
        !self.instance.groups_that(|it| it.forbids_restart() || (is_lost && it.is_running())).is_empty()
    }

    /// Waits until the node cannot continue, because its disk, a migration or a task has failed. Shut it down
    /// then. Cancel safe.
    ///
    /// If only the state machine halts, the node stays up for its operator, and `/livez` fails.
    pub async fn failed(&self) -> Failure {
        match self.stop_requested().await {
            Stop::Requested(why) => Failure::new(Exit::Ok, why),
            Stop::Failed(failure) | Stop::Repair(failure) => failure,
        }
    }

    /// Whether the node has [failed](Self::failed) in order to repair itself. Shut it down and start it again with
    /// the same configuration, as
    /// `serve` and [`Server::embed`](crate::Server::embed) do.
    pub fn needs_restart(&self) -> bool {
        matches!(self.instance.local.context.stop.get(), Some(Stop::Repair(_)))
    }

    pub(crate) async fn begin_shutdown(&self) {
        let local = &self.instance.local;
        local.context.state.advance(Event::ShutdownBegan);
        consensus::hand_over(&self.consensus, local.context.request_timeout).await;
    }

    /// Stops gracefully: hands over leadership, answers the requests already received, and closes the stores. The
    /// operators' port closes last, so that it can report the shutdown.
    pub async fn shutdown(self) {
        let local = &self.instance.local;
        if local.context.state.get().stage != Stage::Stopping {
            self.begin_shutdown().await;
        }
        for server in &self.clients {
            server.tasks.stop(server.drain).await;
        }
        self.background.stop(Duration::ZERO).await;
        Archiver::stop(&self.archiving).await;
        if let Some(sharding) = local.sharding() {
            sharding.placement.stop().await;
        }
        consensus::close(self.consensus).await;
        self.operators.tasks.stop(self.operators.drain).await;
    }
}

fn is_ready(instance: &Arc<Instance>) -> IsReady {
    let instance = Arc::downgrade(instance);
    Box::new(move || {
        let status = instance.upgrade().map(async |instance| instance.status().await.ready);
        Box::pin(OptionFuture::from(status).map(Option::unwrap_or_default))
    })
}

fn start_archiving(instance: &Arc<Instance>) -> Tasks {
    let Some(archiver) = instance.local.context.archiver.get() else { return Tasks::default() };
    let instance = Arc::downgrade(instance);
    archiver.set_remote_progress(Box::new(move || {
        let sharded = instance.upgrade().filter(|it| it.local.is_sharded());
        let ask = async |it: Arc<Instance>| it.running.remote_commit_indexes(&it.local).await;
        Box::pin(OptionFuture::from(sharded.map(ask)).map(Option::unwrap_or_default))
    }));
    archiver.start()
}

impl<R> fmt::Debug for Node<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.instance.local.context.owner.node.0).finish_non_exhaustive()
    }
}
