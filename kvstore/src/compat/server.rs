//! `kvstore::server` and `kvstore::http` of 0.2.0, as a facade over [`Server`].

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

pub use kvstore_engine::session_limits;
use kvstore_engine::{CommandError, events::Feed};
use paxos::{
    Ballot, GroupId, Node, NodeId,
    metrics::{Exposition, Kind},
    node::Group,
};
use paxos_server::{
    node::{fit_to_disk, serve_operators},
    platform::{Platform as _, expose_process},
};
use tokio::sync::watch;

use crate::{
    admin,
    admin::status,
    coordinator::Quota,
    machine::{Copies, Level, NodeAddresses, operations::Operation},
    net::{ListenerKind, ListenerSet, Listeners, NodeTls},
    platform::System,
    server::{Ports, Server, http::Operators, serve_clients},
    services::clients::Clients,
    shards::Shards,
};
pub use crate::{
    admin::{GroupReport, Health, LeaderChange, MemberReport, Outcome, Reason, Report, Second, Verdict},
    net::Secret,
    services::metrics::Metrics,
    settings::{
        AccessOptions, BufferLimits as WaitingLimits, ClusterMode, KeyspaceEvents, Options,
        QuotaLimits as RoomLimits, Route, Settings, Shutdown, Tuned, UpgradeOptions,
    },
};

#[derive(Debug)]
pub struct Tuning {
    pub max_clients: Tuned,
    pub max_memory: Tuned,
    pub one_client: Tuned,
    pub all_clients: Tuned,
    pub slow_micros: Tuned,
    pub slow_entries: Tuned,
    pub events: Tuned,
}

impl Tuning {
    pub fn new(settings: &Settings, options: &Options) -> Self {
        Self::view_of(&crate::settings::Tuning::new(settings, options))
    }

    fn view_of(tuning: &crate::settings::Tuning) -> Self {
        Self {
            max_clients: tuning.max_clients.clone(),
            max_memory: tuning.max_memory.clone(),
            one_client: tuning.one_client.clone(),
            all_clients: tuning.all_clients.clone(),
            slow_micros: tuning.slow_micros.clone(),
            slow_entries: tuning.slow_entries.clone(),
            events: tuning.events.clone(),
        }
    }
}

#[deprecated = "use `node::Node`"]
#[derive(Debug)]
pub struct Shared {
    pub settings: Settings,
    pub options: Options,
    pub tuning: Arc<Tuning>,
    pub room: Room,
    pub gate: Gate,
    pub shards: Shards,
    pub groups: Vec<Group>,
    pub metrics: Arc<Metrics>,
    pub clients: Arc<Clients>,
    server: Arc<Server>,
}

impl Shared {
    pub fn new(settings: Settings, groups: Vec<Group>) -> Arc<Self> {
        Self::with_options(settings, Options::default(), groups)
    }

    pub fn with_options(settings: Settings, options: Options, groups: Vec<Group>) -> Arc<Self> {
        let server = Arc::new(Server::new(settings.clone(), options.clone(), groups.clone()));
        Arc::new(Self {
            settings,
            options,
            tuning: Arc::new(Tuning::view_of(&server.services.tuning)),
            room: Room(server.services.quota.clone()),
            gate: Gate(server.clone()),
            shards: server.cluster.shards,
            groups,
            metrics: server.services.metrics.clone(),
            clients: server.services.clients.clone(),
            server,
        })
    }

    pub fn secure(&self, tls: NodeTls) {
        self.server.cluster.directory.set_tls(tls);
    }

    pub fn tls(&self) -> &NodeTls {
        self.server.cluster.directory.tls()
    }

    /// Does nothing: every server can take backups.
    pub fn give_backups(&self, _: Copies) {}

    pub fn listen_to(&self, feed: Feed) {
        self.server.services.notifier.set_feed(feed);
    }

    pub fn attach(&self, node: Weak<Node>) {
        self.server.attach(node);
    }

    pub fn node(&self) -> Option<Arc<Node>> {
        self.server.cluster.peers.node()
    }

    pub fn leader(&self, group: usize) -> Option<Ballot> {
        self.server.cluster.replicas.get(group)?.leader()
    }

    pub fn addresses_of(&self, node: NodeId) -> Option<NodeAddresses> {
        self.server.cluster.directory.announced(node)
    }

    pub async fn shutdown_wanted(&self) {
        self.server.services.shutdown.cancelled().await;
    }

    pub fn uptime(&self) -> Duration {
        self.server.services.started.elapsed()
    }

    pub fn stopped_groups(&self) -> Vec<(GroupId, String)> {
        let replicas =
            self.server.cluster.residents().into_iter().filter(|_| self.metrics.stopping.get() == 0);
        replicas.filter_map(|replica| Some((replica.id(), replica.halted()?))).collect()
    }

    pub async fn report(&self) -> Report {
        status::report(&self.server.cluster, &self.server.services, ListenerKind::Plain).await.report
    }

    pub async fn sizes(&self) -> Vec<Option<Sizes>> {
        let totals = self.server.cluster.totals().await.into_iter();
        totals
            .map(|it| it.map(|it| Sizes { keys: it.keys, bytes: it.bytes, expires: it.expiring_keys }))
            .collect()
    }

    pub async fn prometheus(&self) -> String {
        let mut to = Exposition::default();
        admin::expose(&self.server.cluster, &self.server.services, &mut to).await;
        to.family("process_uptime_seconds", Kind::Gauge, "Time since the server started");
        to.value(&[], self.uptime().as_secs());
        to.family("build_info", Kind::Gauge, "Always 1; the label is the version of the program");
        to.value(&[("version", &env!("CARGO_PKG_VERSION"))], 1);
        expose_process(&mut to);
        to.into_text()
    }
}

impl AsRef<NodeTls> for Shared {
    fn as_ref(&self) -> &NodeTls {
        self.tls()
    }
}

#[deprecated = "use `node::Node`"]
pub async fn serve(doors: impl Into<Listeners>, shared: Arc<Shared>, stop: watch::Receiver<bool>) {
    let ports = Ports {
        data: ListenerSet::of(doors.into()),
        sentinel: ListenerSet::default(),
        is_sentinel_public: false,
    };
    serve_clients(shared.server.clone(), ports, None, stopped(stop)).await;
}

#[deprecated = "use `node::Node`"]
pub async fn announce(shared: Arc<Shared>) {
    let local = shared.server.cluster.local();
    let view = Operators(Arc::clone(&shared.server));
    tokio::select! {
        () = shared.server.cluster.maintain_directory() => {}
        () = local.log_warnings(&view) => {}
    }
}

#[deprecated = "use `node::Node`"]
pub async fn watch_room(shared: Arc<Shared>, data_dir: PathBuf) {
    // This interface has only the name of the backend. An unknown one must not disable the disk limit.
    let backend = shared.server.cluster.settings.storage.parse().unwrap_or(paxos_backends::Backend::Wal);
    shared.server.enforce_quota(backend, &data_dir).await;
}

#[deprecated = "use `Report::problems`"]
pub fn obstacles(report: &Report) -> Vec<String> {
    report.problems()
}

pub(super) async fn serve_http(
    doors: Listeners,
    shared: &Shared,
    node: Weak<Node>,
    stop: watch::Receiver<bool>,
) {
    shared.server.cluster.peers.attach(node);
    let operators = Arc::new(Operators(Arc::clone(&shared.server)));
    serve_operators(shared.server.cluster.local(), operators, ListenerSet::of(doors), stopped(stop)).await;
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

impl RoomLimits {
    #[deprecated = "`node::Node` does this itself"]
    #[doc(hidden)]
    pub fn fit_to_disk(config: &mut paxos::core::Config, data_dir: &Path, groups: u16) {
        if let Some(disk) = System::default().disk_space(data_dir) {
            fit_to_disk(config, disk.total, groups);
        }
    }
}

#[deprecated = "use `engine::Totals`"]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub keys: u64,
    pub bytes: u64,
    pub expires: u64,
}

#[deprecated = "this is internal to the server"]
#[derive(Debug, Default)]
pub struct Room(Arc<Quota>);

impl Room {
    pub fn set_shortage(&self, told: Option<String>) {
        self.0.set_error(told.map(|text| CommandError::Verbatim(text).into()));
    }

    pub fn is_short(&self) -> bool {
        self.0.is_exceeded()
    }

    pub fn refusal(&self) -> Option<String> {
        self.0.admit().err().map(|error| error.to_string())
    }

    pub fn expose(&self, to: &mut Exposition) {
        self.0.expose(to);
    }
}

#[deprecated = "this is internal to the server"]
#[derive(Debug)]
pub struct Gate(Arc<Server>);

impl Gate {
    pub fn new(upgrade: UpgradeOptions) -> Self {
        let settings = Settings {
            node: NodeId(1),
            cluster: String::new(),
            cluster_id: paxos::ClusterId(0),
            storage: String::new(),
            addresses: NodeAddresses::default(),
            route: Route::Forward,
            max_clients: 0,
            request_timeout: Duration::from_hours(24),
            shutdown: Shutdown::No,
            read: paxos::node::Read::Linearizable,
            limits: crate::resp::Limits::default(),
        };
        Self(Arc::new(Server::new(settings, Options { upgrade, ..Options::default() }, Vec::new())))
    }

    pub fn set_short(&self, is_short: bool) {
        self.0.services.quota.usage.disk_full.set(is_short.into());
    }

    pub fn short_peers(&self) -> BTreeSet<NodeId> {
        self.0.cluster.peers.announcing(|peer| peer.is_full)
    }

    pub fn expired_keys(&self) -> u64 {
        self.0.cluster.expiry.removed.get()
    }

    pub fn level(&self) -> Level {
        self.0.cluster.version.active()
    }

    pub fn obstacle(&self) -> Option<String> {
        self.0.cluster.version.blocker()
    }

    pub async fn wait_for(&self, operation: &Operation, patience: Duration) {
        self.0.cluster.version.wait_for(operation.since, patience).await;
    }

    pub async fn wait_for_command(&self, operation: &Operation, args: usize, patience: Duration) {
        let ready = self.0.coordinator.wait_until_ready(operation, args.saturating_sub(1));
        let _ = tokio::time::timeout(patience, ready).await;
    }

    pub fn refusal(&self, name: &str, operation: &Operation) -> Option<String> {
        self.0.coordinator.check_version(name, operation.since).err().map(|error| error.to_string())
    }
}

/// No public function has ever returned this type.
#[deprecated = "this is internal to the server"]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Session {
    pub id: u64,
    pub peer: std::net::SocketAddr,
    pub own: Option<std::net::SocketAddr>,
    pub is_local: bool,
    pub door: ListenerKind,
    pub name: String,
    pub library: (String, String),
    pub resp3: bool,
    pub database: u8,
    pub read_only: bool,
    pub close: bool,
}

#[deprecated = "use the `COMMAND` command, or `engine::op`"]
pub mod commands {
    use std::{marker::PhantomData, ops::Deref, pin::Pin, sync::LazyLock};

    use super::Shared;
    pub use super::{Outcome, Reason};
    use crate::{
        commands::Command,
        machine::operations::{ALL, Operation},
        resp::Args,
        server::{self, TABLE},
    };

    /// It cannot be constructed, so the handlers in [`Run`] cannot be called.
    pub struct Context<'a>(PhantomData<&'a mut ()>);

    pub type Told = Result<(), String>;

    #[derive(Clone, Copy, Debug)]
    pub enum Run {
        Group(&'static Operation),
        Now(fn(&mut Context<'_>) -> Told),
        Later(for<'a> fn(&'a mut Context<'_>) -> Pin<Box<dyn Future<Output = Told> + Send + 'a>>),
        Chosen(fn(&Shared, Args<'_>) -> Run),
    }

    fn convert(run: server::Run) -> Run {
        let later = Run::Later(|_| Box::pin(async { Ok(()) }));
        match run {
            server::Run::Group(new) => {
                let is_same = |old: &&Operation| old.code == new.code && old.command.name == new.command.name;
                ALL.iter().find(is_same).map_or(later, Run::Group)
            }
            server::Run::Sync(_) => Run::Now(|_| Ok(())),
            server::Run::Async(_) => later,
            server::Run::Select(_) => Run::Chosen(|shared, args| {
                let spec = TABLE.catalog.find(args.get(0));
                spec.map_or(Run::Now(|_| Ok(())), |spec| {
                    convert(TABLE.resolve(shared.server.env(), spec, args))
                })
            }),
        }
    }

    #[derive(Clone, Copy, Debug)]
    #[non_exhaustive]
    pub struct Row {
        pub command: Command,
        pub run: Run,
    }

    impl Deref for Row {
        type Target = Command;

        fn deref(&self) -> &Command {
            &self.command
        }
    }

    pub static COMMANDS: LazyLock<Vec<Row>> = LazyLock::new(|| {
        TABLE
            .catalog
            .iter()
            .zip(&TABLE.runs)
            .map(|(spec, run)| Row { command: spec.command, run: convert(*run) })
            .collect()
    });

    pub fn find(name: &[u8]) -> Option<usize> {
        TABLE.catalog.find(name).map(|spec| spec.index)
    }
}
