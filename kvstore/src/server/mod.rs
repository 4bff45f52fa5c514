//! The server: speaks the Redis protocol with clients and takes their commands to the groups.

mod admission;
mod announce;
mod answers;
mod availability;
mod clients;
pub mod commands;
mod connection;
mod events;
mod groups;
mod metrics;
mod monitor;
mod options;
mod outbox;
mod pause;
mod pipeline;
mod pubsub;
mod repeats;
mod room;
mod routing;
mod sentinel;
mod session;
mod slowlog;
mod socket;
mod status;
mod texts;
mod topology;
mod tracking;
mod traffic;
mod tuning;
mod turns;
mod unknown;
mod verdict;
mod view;
mod waits;
mod writer;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, PoisonError, RwLock},
    time::{Duration, Instant},
};

use paxos::{
    Ballot, ClusterId, NodeId,
    node::{Group, Read},
};
use tokio::{
    net::TcpStream,
    sync::{Notify, watch},
    task::JoinSet,
};

pub use self::{
    admission::{Gate, UpgradeOptions},
    announce::announce,
    commands::{Outcome, Reason},
    events::KeyspaceEvents,
    metrics::{Metrics, Sizes},
    options::{AccessOptions, ClusterMode, Options, WaitingLimits},
    room::{Room, RoomLimits, watch_room},
    routing::Route,
    session::Session,
    status::{GroupReport, LeaderChange, MemberReport, Report, obstacles},
    traffic::Second,
    tuning::{Tuned, Tuning},
    verdict::{Health, Verdict},
};
use crate::{
    backup::running::Backups,
    machine::{Copies, NodeAddresses, events::Feed},
    net::{Listeners as Doors, NodeTls},
    resp::Limits,
    shards::Shards,
};
pub use crate::{machine::session_limits, net::Secret};

/// What a server must be told.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node.
    pub node: NodeId,
    /// The cluster's name, for people.
    pub cluster: String,
    /// The cluster's id: nodes of another one are strangers.
    pub cluster_id: ClusterId,
    /// The storage engine's name.
    pub storage: String,
    /// Where clients reach this node.
    pub addresses: NodeAddresses,
    /// What is done with commands for a group that another node leads.
    pub route: Route,
    /// How many clients may be connected.
    pub max_clients: usize,
    /// How long a command may wait for a leader and its outcome.
    pub request_timeout: Duration,
    /// Who may stop this node.
    pub shutdown: Shutdown,
    /// How clients' reads are answered: linearizably, in one of the ways to do so.
    pub read: Read,
    /// What a client may send.
    pub limits: Limits,
}

/// Whose `SHUTDOWN` is heeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Shutdown {
    /// That of clients on this machine.
    #[default]
    Local,
    /// Anybody's.
    Yes,
    /// Nobody's.
    No,
}

impl Shutdown {
    const fn allows(self, is_local: bool) -> bool {
        match self {
            Self::Local => is_local,
            Self::Yes => true,
            Self::No => false,
        }
    }
}

/// What all connections of a server share.
#[derive(Debug)]
pub struct Shared {
    /// As started.
    pub settings: Settings,
    /// How clients are served.
    pub options: Options,
    /// What can change meanwhile.
    pub tuning: Tuning,
    /// Whether clients may store more.
    pub room: Room,
    /// What the cluster's nodes know, and may be asked to do.
    pub gate: Gate,
    /// Which key belongs to which group.
    pub shards: Shards,
    /// The groups, by index.
    pub groups: Vec<Group>,
    /// What writes to each of them.
    writers: Vec<writer::Writer>,
    /// What the server has counted.
    pub metrics: Metrics,
    /// The connected clients.
    pub clients: clients::Clients,
    /// Who listens to what.
    pubsub: Arc<pubsub::PubSub>,
    /// Who is shown what clients send.
    monitors: monitor::Monitors,
    /// Who waits for something to happen to keys.
    watches: events::Watches,
    /// Who keeps copies of values.
    tracking: tracking::Tracking,
    /// Where the groups tell what happens; they were made with it.
    feed: OnceLock<Feed>,
    /// What this node knows of the scripts that went through it.
    scripts: commands::scripts::Seen,
    leaders: Vec<watch::Receiver<Option<Ballot>>>,
    directory: RwLock<BTreeMap<u64, NodeAddresses>>,
    view: view::View,
    availability: availability::AtomicAvailability,
    /// Where clients reach this node's Sentinel port, if it has one.
    sentinel_address: OnceLock<NodeAddresses>,
    /// Only a node that made its groups' machines for it gives any.
    backups: OnceLock<Backups>,
    pause: pause::Pause,
    traffic: traffic::Traffic,
    slow_log: slowlog::SlowLog,
    users: commands::users::Users,
    tls: OnceLock<NodeTls>,
    /// Of the connections, and of everything else on their thread.
    turns: turns::Turns,
    /// A client wants this node to stop.
    shutdown_wanted: Notify,
    started: Instant,
}

impl Shared {
    /// As [`with_options`](Self::with_options), served as nobody has chosen otherwise.
    pub fn new(settings: Settings, groups: Vec<Group>) -> Arc<Self> {
        Self::with_options(settings, Options::default(), groups)
    }

    /// What the connections of one server share; `groups` by index.
    pub fn with_options(settings: Settings, options: Options, groups: Vec<Group>) -> Arc<Self> {
        Arc::new(Self {
            shards: Shards::new(u16::try_from(groups.len()).unwrap_or(Shards::MAX_GROUPS)),
            view: view::View::new(groups.len()),
            availability: availability::AtomicAvailability::default(),
            sentinel_address: OnceLock::new(),
            leaders: groups.iter().map(Group::leader).collect(),
            writers: groups.iter().cloned().map(writer::Writer::new).collect(),
            groups,
            metrics: Metrics::new(commands::COMMANDS.iter().map(|row| row.name)),
            clients: clients::Clients::default(),
            pubsub: Arc::default(),
            monitors: monitor::Monitors::default(),
            watches: events::Watches::default(),
            tracking: tracking::Tracking::default(),
            feed: OnceLock::new(),
            scripts: commands::scripts::Seen::default(),
            directory: RwLock::default(),
            turns: turns::Turns::new(),
            shutdown_wanted: Notify::new(),
            started: Instant::now(),
            room: Room::default(),
            pause: pause::Pause::default(),
            traffic: traffic::Traffic::default(),
            slow_log: slowlog::SlowLog::default(),
            tls: OnceLock::new(),
            users: commands::users::Users::new(&options.access.password, options.access.protected_mode),
            backups: OnceLock::new(),
            tuning: Tuning::new(&settings, &options),
            gate: Gate::new(options.upgrade),
            options,
            settings,
        })
    }

    /// Says how this node uses TLS, once; else it does not.
    pub fn secure(&self, tls: NodeTls) {
        let _ = self.tls.set(tls);
    }

    /// Sets where clients reach this node's Sentinel port, once, before the node announces itself.
    pub(crate) fn advertise_sentinel(&self, address: String) {
        let _ = self.sentinel_address.set(NodeAddresses { resp: address, http: String::new() });
    }

    /// How this node uses TLS.
    pub fn tls(&self) -> &NodeTls {
        self.tls.get_or_init(NodeTls::default)
    }

    /// Lets clients take backups: the groups' machines were made with these.
    pub fn give_backups(&self, copies: Copies) {
        let _ = self.backups.set(Backups::new(copies));
    }

    /// The leader of a group, as far as this node knows.
    pub fn leader(&self, group: usize) -> Option<Ballot> {
        *self.leaders.get(group)?.borrow()
    }

    /// Where a node is reached, if it has said so.
    pub fn addresses_of(&self, node: NodeId) -> Option<NodeAddresses> {
        let directory = self.directory.read().unwrap_or_else(PoisonError::into_inner);
        directory.get(&node.0).cloned()
    }

    /// Ends when a client that may do so has asked this node to stop.
    pub async fn shutdown_wanted(&self) {
        self.shutdown_wanted.notified().await;
    }

    /// How long the server has run.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}

impl AsRef<NodeTls> for Shared {
    fn as_ref(&self) -> &NodeTls {
        self.tls()
    }
}

/// Serves clients that come through `doors` until `stop` becomes true or its sender is gone. Then what they have sent is
/// answered before their connections end; to end the rest at once, drop this.
pub async fn serve(doors: impl Into<Doors>, shared: Arc<Shared>, stop: watch::Receiver<bool>) {
    let service = Service { data: doors.into(), sentinel: Doors::new(None), quorum_loss_timeout: None };
    serve_with(service, shared, stop).await;
}

/// Where clients are served, and when they are sent away.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) data: Doors,
    pub(crate) sentinel: Doors,
    /// How long the node may be without a leader before it disconnects its clients; zero: without limit.
    pub(crate) quorum_loss_timeout: Option<Duration>,
}

/// As [`serve`], with a Sentinel port and a quorum loss timeout.
pub(crate) async fn serve_with(service: Service, shared: Arc<Shared>, mut stop: watch::Receiver<bool>) {
    // By default, longer than a command waits for an election.
    let quorum_loss_timeout =
        service.quorum_loss_timeout.unwrap_or(shared.settings.request_timeout + Duration::from_secs(1));
    let mut connections = JoinSet::new();
    let served = async {
        tokio::select! {
            () = accept(service, &shared, &mut connections) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        shared.clients.stop();
        while connections.join_next().await.is_some() {}
    };
    tokio::select! {
        () = served => {}
        () = shared.turns.renew() => {}
        () = shared.watch_groups() => {}
        () = availability::watch(&shared, quorum_loss_timeout) => {}
        () = sentinel::publish_events(&shared) => {}
        () = admission::watch(&shared) => {}
        () = events::watch(&shared) => {}
        () = commands::users::watch(&shared) => {}
        () = traffic::watch(&shared, commands::COMMANDS.iter().map(|row| row.flags).collect()) => {}
    }
}

/// Accepts clients, for ever.
async fn accept(service: Service, shared: &Arc<Shared>, connections: &mut JoinSet<()>) {
    loop {
        let (accepted, port) = tokio::select! {
            accepted = service.data.accept() => (accepted, sentinel::Port::Data),
            accepted = service.sentinel.accept() => (accepted, sentinel::Port::Sentinel),
            Some(_) = connections.join_next() => continue,
        };
        let (guest, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of file descriptors, as a rule: some client will leave.
                tracing::warn!(%error, "cannot accept a client");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let _ = guest.socket().set_nodelay(true);
        keep_alive(guest.socket());
        if connections.len() as u64 >= shared.tuning.max_clients.get() {
            shared.metrics.refused_clients.increment();
            guest.turn_away(b"-ERR max number of clients reached\r\n");
            continue;
        }
        if shared.users.are_protected() && !session::is_local(peer, guest.socket().local_addr().ok()) {
            shared.metrics.refused_clients.increment();
            guest.turn_away(format!("-{}\r\n", commands::users::PROTECTED).as_bytes());
            continue;
        }
        let shared = Arc::clone(shared);
        connections.spawn(connection::serve(guest, peer, port, shared));
    }
}

/// Has the kernel find out that a silent client's machine is gone, within some minutes: its place becomes free.
fn keep_alive(stream: &TcpStream) {
    use rustix::net::sockopt;
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, Duration::from_mins(5));
    let _ = sockopt::set_tcp_keepintvl(stream, Duration::from_mins(1));
    let _ = sockopt::set_tcp_keepcnt(stream, 3);
}
