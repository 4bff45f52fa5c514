//! A node's life: open the store, join the cluster, serve clients, stop in order.

use std::{
    io::Read as _,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use paxos::{
    FileSnapshots, GroupId, Member, Membership, MemorySnapshots, Node, NodeId, Read, SnapshotStore,
    core::Lease, sessions::Sessions, storage::Owner,
};
use paxos_backends::Backend;
use paxos_transports::tcp::{Tcp, TcpConfig};
use sd_notify::NotifyState;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{oneshot, watch},
    task::{JoinHandle, JoinSet},
};

use super::{
    Exit, Failure, directory,
    facts::Facts,
    files,
    join::{self, Introduction},
    listeners::Listeners,
    plan::Plan,
    restore,
};
use crate::{
    http, is_everywhere,
    machine::{Copies, Machine, NodeAddresses, events::Feed},
    resp::Limits,
    server::{self, Service, Settings, Shared},
    tls::{Doors, NodeTls},
};

/// How far a node's monotonic clock may run fast or slow, in thousandths, if reads rely on it.
const MAX_DRIFT_PERMILLE: u32 = 10;
/// How long the store's closing may take, beside the hand-over of groups.
const MAX_CLOSING: Duration = Duration::from_secs(5);
/// How often to look whether the node is ready.
const READY_PERIOD: Duration = Duration::from_millis(200);
/// What a client hears that speaks no TLS where that is needed.
const RESP_WITHOUT_TLS: &str =
    "-ERR this port speaks TLS only: connect with rediss://, as in redis-cli --tls --cacert FILE\r\n";
const HTTP_WITHOUT_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port speaks TLS only: use https://\n";
/// How long HTTP may take for its last replies.
const MAX_HTTP_GOODBYE: Duration = Duration::from_secs(1);

/// A node that has its data and its addresses.
struct Started {
    node: Arc<Node>,
    shared: Arc<Shared>,
    service: Service,
    http: Doors,
    facts: Facts,
    data_dir: PathBuf,
}

pub(super) async fn run(plan: Plan) -> Result<Exit, Failure> {
    let mut stopping = Stopping::new(plan.exit_with_stdin)?;
    let id = plan.id;
    // It may wait for the cluster that it is to join.
    let started = tokio::select! {
        started = start(plan) => started?,
        why = stopping.requested() => {
            tracing::info!(why, "stopped before it served anybody");
            return Ok(Exit::Ok);
        }
    };
    match serve(started, &mut stopping).await {
        None => Ok(Exit::Ok),
        Some(why) => Err(Failure::error(format!("node {id} {why}"))),
    }
}

async fn start(plan: Plan) -> Result<Started, Failure> {
    let max_clients = files::fit_clients(plan.max_clients, plan.backend)?;
    // The address first: a node that is running already should be the reason given, and not its locked directory.
    let (mut facts, is_new) = directory::settle(&plan).await?;
    let failed = |error: std::io::Error| Failure::error(format!("cannot serve: {error}"));
    let address = |listener: &Listeners, said: &Option<String>| {
        let bound = listener.local_addr()?;
        Ok(said.clone().unwrap_or_else(|| reachable(bound, &facts.peer)))
    };
    let addresses = NodeAddresses {
        resp: address(&plan.resp, &plan.advertise_resp).map_err(failed)?,
        http: address(&plan.http, &plan.advertise_http).map_err(failed)?,
    };
    let mut tls = NodeTls::new(plan.security.clone(), plan.resp.plain.is_none());
    tls.clients = reachable_with_tls(&plan, &addresses.resp, &facts.peer).map_err(failed)?;
    let sentinel_address = reachable_sentinel(&plan, &facts.peer).map_err(failed)?;
    let introduction = Introduction {
        groups: facts.groups,
        name: facts.name.clone(),
        clients: tls.endpoint(&addresses.resp),
        backup: facts.backup.as_ref().map(|backup| backup.id.clone()),
    };
    let config = TcpConfig {
        introduction: introduction.encode()?,
        max_inbound_connections: files::MAX_PEER_CONNECTIONS,
        ..TcpConfig::new(facts.listen())
    };
    let transport = Tcp::bind_with(config, plan.security.clone()).map_err(|error| {
        let advice =
            "stop what uses the address that --cluster or --peer gives this node, or change it there";
        Failure::error(format!("{error}; {advice}"))
    })?;
    let request_timeout = 2 * plan.election_timeout + Duration::from_secs(1);
    let awaits_backup = facts.awaits_backup();
    if awaits_backup {
        // If this is interrupted, it goes on under the same id.
        directory::claim(&plan, &facts)?;
    }
    let node = Arc::new(open(&plan, &facts, transport, request_timeout).await?);
    if awaits_backup && let Some(backup) = &mut facts.backup {
        backup.done = true;
    }
    if is_new || awaits_backup {
        directory::write(&plan, &facts)?;
    }
    let copies = Copies::default();
    let feed = Feed::default();
    let groups = add_groups(&facts, &node, &copies, &feed).await?;

    let open_resp = |listeners: Listeners| listeners.open(plan.client_auth, RESP_WITHOUT_TLS).map_err(failed);
    let service = Service {
        data: open_resp(plan.resp)?,
        sentinel: plan.sentinel.map_or(Ok(Doors::new(None)), open_resp)?,
        quorum_loss_timeout: plan.quorum_loss_timeout,
    };
    let http = plan.http.open(false, HTTP_WITHOUT_TLS).map_err(failed)?;
    tracing::info!(
        node = plan.id,
        resp = addresses.resp,
        sentinel = sentinel_address,
        http = addresses.http,
        storage = plan.backend.name(),
        groups = facts.groups,
        "serving"
    );
    let settings = Settings {
        node: NodeId(plan.id),
        cluster: facts.name.clone().unwrap_or_else(|| node.identity().cluster.to_string()),
        cluster_id: node.identity().cluster,
        storage: plan.backend.name().to_owned(),
        addresses,
        route: plan.route,
        max_clients,
        shutdown: plan.shutdown,
        request_timeout,
        read: if plan.lease_reads { Read::Lease } else { Read::Linearizable },
        limits: Limits::default(),
    };
    let shared = Shared::with_options(settings, plan.serving, groups);
    shared.attach(Arc::downgrade(&node));
    shared.give_backups(copies);
    shared.listen_to(feed);
    shared.secure(tls);
    if let Some(address) = sentinel_address {
        shared.advertise_sentinel(address);
    }
    Ok(Started { node, shared, service, http, facts, data_dir: plan.data_dir })
}

/// Serves until the node is told to stop or something fails; then says what. Ends in order: clients are sent elsewhere,
/// those that are here have their replies, the groups are handed over and the store is closed. HTTP tells of it until then.
async fn serve(started: Started, stopping: &mut Stopping) -> Option<String> {
    let Started { node, shared, service, http, facts, data_dir } = started;
    let (stop_clients, stop_http) = (watch::Sender::new(false), watch::Sender::new(false));
    let mut clients =
        tokio::spawn(server::serve_with(service, Arc::clone(&shared), stop_clients.subscribe()));
    let mut http =
        tokio::spawn(http::serve(http, Arc::clone(&shared), Arc::downgrade(&node), stop_http.subscribe()));
    let mut helpers = JoinSet::new();
    helpers.spawn(server::announce(Arc::clone(&shared)));
    helpers.spawn(server::watch_room(Arc::clone(&shared), data_dir.clone()));
    helpers.spawn(log_leaders(Arc::clone(&shared), Arc::downgrade(&node)));
    helpers.spawn(crate::tls::watch(Arc::clone(&shared)));
    helpers.spawn(take_part(Arc::clone(&shared), facts, data_dir));
    helpers.spawn(supervised(Arc::clone(&shared)));

    let failed = tokio::select! {
        why = stopping.requested() => {
            tracing::info!(why, "stopping");
            None
        }
        () = shared.shutdown_wanted() => {
            tracing::info!("a client stops this node");
            None
        }
        why = node.halted() => Some(format!("has halted: {why}")),
        ended = &mut clients => Some(format!("serves no clients any more: {}", why_ended(ended))),
        ended = &mut http => Some(format!("serves no HTTP any more: {}", why_ended(ended))),
    };
    shared.metrics.stopping.set(1);
    let _ = sd_notify::notify(&[NotifyState::Stopping]);
    drop(helpers);
    // A command has an outcome by then; one more second to write it.
    let last_reply = shared.settings.request_timeout + Duration::from_secs(1);
    let in_order = async {
        stop_clients.send_replace(true);
        end(clients, last_reply).await;
        close(node).await;
        stop_http.send_replace(true);
        end(http, MAX_HTTP_GOODBYE).await;
    };
    tokio::select! {
        () = in_order => {}
        why = stopping.requested() => tracing::warn!(why, "told to stop once more: it ends at once"),
    }
    failed
}

/// Tells systemd, if that has started this program, when the node is ready, and as long as it lives. Never ends.
async fn supervised(shared: Arc<Shared>) {
    // A node without the others is not ready, and nothing that a restart would help.
    while !shared.report().await.ready {
        tokio::time::sleep(READY_PERIOD).await;
    }
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    let Some(limit) = sd_notify::watchdog_enabled() else {
        return std::future::pending().await;
    };
    loop {
        if shared.stopped_groups().is_empty() {
            let _ = sd_notify::notify(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep(limit / 3).await;
    }
}

/// Waits for a task that was told to end, for so long at the most.
async fn end(mut task: JoinHandle<()>, limit: Duration) {
    // It may have ended long ago, and a handle must not be asked twice.
    if !task.is_finished() && tokio::time::timeout(limit, &mut task).await.is_err() {
        task.abort();
    }
}

/// Where others reach what listens on `bound`: a node that listens on all its addresses is known by the host of its
/// peer address.
fn reachable(bound: SocketAddr, peer_address: &str) -> String {
    match peer_address.rsplit_once(':') {
        // A node alone may not know a better one.
        Some(_) if bound.ip().is_unspecified() && is_everywhere(peer_address) => {
            format!("127.0.0.1:{}", bound.port())
        }
        Some((host, _)) if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
        _ => bound.to_string(),
    }
}

/// Where clients with TLS reach a node, if they do: at its address `resp` if there is no other way in.
fn reachable_with_tls(plan: &Plan, resp: &str, peer_address: &str) -> std::io::Result<Option<String>> {
    let Some(listener) = &plan.resp.tls else { return Ok(None) };
    let bound = listener.local_addr()?;
    let host = plan.advertise_resp.as_ref().and_then(|said| said.rsplit_once(':')).map(|(host, _)| host);
    Ok(Some(match (&plan.advertise_tls_resp, host) {
        _ if plan.resp.plain.is_none() => resp.to_owned(),
        (Some(said), _) => said.clone(),
        (None, Some(host)) => format!("{host}:{}", bound.port()),
        (None, None) => reachable(bound, peer_address),
    }))
}

/// Where clients reach the Sentinel port, if there is one.
fn reachable_sentinel(plan: &Plan, peer_address: &str) -> std::io::Result<Option<String>> {
    let Some(listeners) = &plan.sentinel else { return Ok(None) };
    let bound = listeners.local_addr()?;
    let host = plan.advertise_resp.as_ref().and_then(|resp| resp.rsplit_once(':')).map(|(host, _)| host);
    Ok(Some(match (&plan.advertise_sentinel, host) {
        (Some(advertised), _) => advertised.clone(),
        (None, Some(host)) => format!("{host}:{}", bound.port()),
        (None, None) => reachable(bound, peer_address),
    }))
}

/// What a node does beside serving, so that the members know it and know where it is: one that joins has itself added, and
/// one that was told by `--cluster` that all have moved says where it is now.
async fn take_part(shared: Arc<Shared>, facts: Facts, data_dir: PathBuf) {
    if !facts.join.is_empty() {
        join::enrol(Arc::clone(&shared), facts.join.clone(), facts.peer.clone()).await;
    }
    let Facts { join: seeds, peer, is_placed, .. } = &facts;
    let places = async {
        if *is_placed {
            join::relocate(&shared, seeds, peer).await;
        } else {
            join::advise(&shared, peer).await;
        }
    };
    tokio::join!(places, restore::take_part(&shared, &facts, &data_dir));
}

/// Why a task that runs until it is told to stop has ended by itself.
fn why_ended(ended: Result<(), tokio::task::JoinError>) -> String {
    ended.map_or_else(|error| error.to_string(), |()| "its listener has failed".into())
}

/// Opens the stores and starts the node on them.
async fn open(
    plan: &Plan,
    facts: &Facts,
    transport: Tcp,
    request_timeout: Duration,
) -> Result<Node, Failure> {
    let owner = Owner { cluster: facts.cluster()?, node: NodeId(plan.id) };
    if plan.backend == Backend::Memory {
        tracing::warn!("storage is memory: everything on this node is lost when it stops");
    }
    let failed = |error: &dyn std::fmt::Display| Failure::error(error.to_string());
    // It makes the directory, all above it too, so that a power failure cannot take it away.
    let storage = paxos_backends::open(plan.backend, &plan.data_dir, owner);
    let storage = storage.map_err(|error| directory::not_opened(&error))?;
    let mut config = paxos::node::Config::default();
    config.replica.election_timeout = plan.election_timeout;
    config.replica.heartbeat_interval = plan.heartbeat_interval;
    config.replica.balance_leaders = plan.balance_leaders && facts.groups > 1;
    config.replica.lease = plan
        .lease_reads
        .then_some(Lease { duration: plan.election_timeout, max_drift_permille: MAX_DRIFT_PERMILLE });
    plan.snapshots.configure(&mut config.replica, facts.groups);
    server::RoomLimits::fit_to_disk(&mut config.replica, &plan.data_dir, facts.groups);
    config.scrub_bytes_per_second = plan.scrub.bytes_per_second;
    config.scrub_interval = plan.scrub.interval;
    config.read_timeout = request_timeout;
    config.change_timeout = request_timeout;
    let keep = usize::from(plan.snapshots.keep);
    let seeds = Arc::new(facts.seeds());
    let security = plan.security.clone();
    let node = Node::builder(storage, transport).config(config).discovery(move || {
        let (seeds, security) = (Arc::clone(&seeds), security.clone());
        async move { join::find(&security, &seeds, owner).await }
    });
    let mut snapshots: Box<dyn SnapshotStore> = if plan.backend == Backend::Memory {
        Box::new(MemorySnapshots::new().keep(keep))
    } else {
        let snapshots = FileSnapshots::open(plan.data_dir.join("snapshots"));
        Box::new(snapshots.map_err(|error| failed(&error))?.keep(keep))
    };
    if facts.awaits_backup() {
        snapshots = restore::fill(plan, facts, snapshots).await?;
    }
    node.snapshots(snapshots).spawn().await.map_err(|error| failed(&error))
}

async fn add_groups(
    facts: &Facts,
    node: &Node,
    copies: &Copies,
    feed: &Feed,
) -> Result<Vec<paxos::node::Group>, Failure> {
    let voters = facts.first_voters().into_iter();
    let membership = Membership::new(voters.map(|(id, address)| Member::voter(NodeId(id), address)));
    let mut groups = Vec::with_capacity(usize::from(facts.groups));
    for group in 0..u32::from(facts.groups) {
        // One process's writes are told apart by its session.
        let machine = Machine::serving(copies.clone(), feed.clone());
        let machine = Sessions::with_limits(machine, server::session_limits());
        let added = if membership.members.is_empty() {
            node.join_group(GroupId(group), machine).await
        } else {
            node.add_group(GroupId(group), membership.clone(), machine).await
        };
        groups.push(added.map_err(|error| Failure::error(format!("group {group} cannot start: {error}")))?);
    }
    Ok(groups)
}

/// One line for each change of the first group's leader: what an operator wants to see, and nothing more.
async fn log_leaders(shared: Arc<Shared>, node: Weak<Node>) {
    let Some(mut leader) = shared.groups.first().map(paxos::node::Group::leader) else {
        return;
    };
    while node.strong_count() > 0 {
        if let Some(ballot) = *leader.borrow_and_update() {
            tracing::info!(leader = %ballot.node, %ballot, "the leader is known");
        } else {
            tracing::info!("there is no leader");
        }
        if leader.changed().await.is_err() {
            return;
        }
    }
}

async fn close(node: Arc<Node>) {
    let Some(node) = Arc::into_inner(node) else {
        // A request for metrics is under way; what is acknowledged is durable without this.
        return tracing::debug!("the node is still in use, not closed in order");
    };
    match tokio::time::timeout(MAX_CLOSING, node.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "the node did not close in order"),
        Err(_) => tracing::error!("the node took too long to close"),
    }
}

/// The reasons to stop that come from outside.
struct Stopping {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    /// Never looked at here: a terminal that is closed, or a tool that asks for a new log file, does not end a node.
    _hangup: tokio::signal::unix::Signal,
    orphaned: Option<oneshot::Receiver<()>>,
}

impl Stopping {
    fn new(exit_with_stdin: bool) -> Result<Self, Failure> {
        let failed = |error: std::io::Error| Failure::error(format!("cannot listen to signals: {error}"));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(failed)?,
            terminate: signal(SignalKind::terminate()).map_err(failed)?,
            _hangup: signal(SignalKind::hangup()).map_err(failed)?,
            orphaned: exit_with_stdin.then(watch_stdin),
        })
    }

    async fn requested(&mut self) -> &'static str {
        let orphaned = async {
            match &mut self.orphaned {
                Some(orphaned) => {
                    let _ = orphaned.await;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => "interrupted",
            _ = self.terminate.recv() => "terminated",
            () = orphaned => "standard input was closed",
        }
    }
}

/// Reads standard input, on a thread of its own, until it is closed. The process that started this one holds the other
/// end: it is closed when that process ends, however it ends.
fn watch_stdin() -> oneshot::Receiver<()> {
    // A stopped process reads nothing; only the kernel can end it together with its parent.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    let (closed, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut sink = [0; 64];
        while std::io::stdin().read(&mut sink).is_ok_and(|read| read > 0) {}
        let _ = closed.send(());
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_listens_everywhere_is_reached_at_its_peer_address() {
        for (bound, expected) in [
            ("0.0.0.0:7001", "db1.example:7001"),
            ("[::]:7001", "db1.example:7001"),
            ("10.0.0.1:7001", "10.0.0.1:7001"),
        ] {
            assert_eq!(reachable(bound.parse().unwrap(), "db1.example:7101"), expected);
        }
        assert_eq!(reachable("0.0.0.0:1".parse().unwrap(), "[::1]:2"), "[::1]:1");
        assert_eq!(reachable("0.0.0.0:1".parse().unwrap(), "0.0.0.0:2"), "127.0.0.1:1");
    }
}
