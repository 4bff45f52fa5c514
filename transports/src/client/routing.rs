//! Decides which node a client talks to.
//!
//! A background task maintains one connection: to the leader if the client can reach it, otherwise to any
//! member, which forwards requests. Nodes push their view of the group, so even an idle client learns of
//! membership changes.

use std::{future::pending, sync::Arc, time::Duration};

use paxos::{NodeId, Reason, internal::service::LeaderHistory, service::UnavailableCause};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::debug;

use super::{ClientConfig, connection::Connection, protocol::View};
use crate::socket::Backoff;

const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// How long a connection attempt runs alone before the next address is tried in parallel.
const STAGGER: Duration = Duration::from_millis(250);
/// The longest pause between attempts to reach the leader while a follower serves the client.
const MAX_LEADER_BACKOFF: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Route {
    /// The current connection, or the error that prevents one.
    pub(super) connection: Result<Arc<Connection>, Reason>,
    pub(super) members: Vec<(NodeId, String)>,
    membership_version: u64,
}

impl Route {
    pub(super) fn usable(&self) -> Option<&Arc<Connection>> {
        self.connection.as_ref().ok().filter(|connection| connection.is_usable())
    }

    pub(super) fn uses(&self, connection: &Arc<Connection>) -> bool {
        self.usable().is_some_and(|current| Arc::ptr_eq(current, connection))
    }
}

/// Starts the routing task. It ends when the last receiver is dropped.
pub(super) fn spawn(config: ClientConfig, leaders: Arc<LeaderHistory>) -> watch::Receiver<Route> {
    let connection = Err(format!("no response from {}", config.seeds.join(", ")).into());
    let (route, receiver) = watch::channel(Route { connection, members: Vec::new(), membership_version: 0 });
    let router = Router { config: Arc::new(config), route, leaders };
    tokio::spawn(async move {
        tokio::select! {
            () = router.run() => {}
            () = router.route.closed() => {}
        }
    });
    receiver
}

struct Router {
    config: Arc<ClientConfig>,
    route: watch::Sender<Route>,
    leaders: Arc<LeaderHistory>,
}

impl Router {
    async fn run(&self) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut last_failed = None;
        loop {
            let why = match self.connect_to_any(self.candidates(last_failed.as_deref())).await {
                Ok(connection) => {
                    let since = Instant::now();
                    let (address, why) = self.follow_leader(connection).await;
                    if since.elapsed() > MAX_BACKOFF {
                        backoff.reset();
                    }
                    why.context(last_failed.insert(address))
                }
                Err(why) => {
                    self.leaders.note(false);
                    why.into()
                }
            };
            debug!(group = %self.config.group, "client is reconnecting: {why}");
            self.route.send_modify(|route| route.connection = Err(why));
            sleep(backoff.next()).await;
        }
    }

    /// The addresses of members and seeds, rotated so that `last_failed` comes last. A faulty node therefore
    /// cannot keep the client from trying the others.
    fn candidates(&self, last_failed: Option<&str>) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        let route = self.route.borrow();
        for address in route.members.iter().map(|(_, address)| address).chain(&self.config.seeds) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        if let Some(at) = addresses.iter().position(|address| Some(address.as_str()) == last_failed) {
            addresses.rotate_left(at + 1);
        }
        addresses
    }

    /// Returns the first connection that succeeds, or the error of every address.
    async fn connect_to_any(&self, addresses: Vec<String>) -> Result<Connection, String> {
        let mut addresses = addresses.into_iter();
        let mut attempts = JoinSet::new();
        let mut errors = Vec::new();
        loop {
            if let Some(address) = addresses.next() {
                let config = self.config.clone();
                attempts.spawn(async move { Connection::open(&config, address).await });
            }
            tokio::select! {
                finished = attempts.join_next() => match finished {
                    Some(Ok(Ok(connection))) => return Ok(connection),
                    Some(Ok(Err(why))) => errors.push(why),
                    Some(Err(error)) => errors.push(error.to_string()),
                    None => return Err(errors.join("; ")),
                },
                () = sleep(STAGGER) => {}
            }
        }
    }

    /// Routes requests to `connection` and then to each new leader, until the current node fails. Returns
    /// that node's address and the reason.
    async fn follow_leader(&self, connection: Connection) -> (String, Reason) {
        let mut connection = Arc::new(connection);
        let mut views = connection.view.clone();
        let why = loop {
            let view = views.borrow_and_update().clone();
            self.learn_members(&view);
            if view.address_of(view.node).is_none() {
                break format!("node {} is not a member of the group", view.node).into();
            }
            self.leaders.note(view.leader.is_some());
            self.route.send_modify(|route| route.connection = Ok(connection.clone()));
            let leader = tokio::select! {
                biased;
                // Polled first, so that the final view from a node that was removed and has stopped is not
                // missed.
                Ok(()) = views.changed() => continue,
                why = connection.failed() => break why,
                leader = self.connect_to_leader(&view) => leader,
            };
            let Some(leader) = leader else {
                break Reason::unavailable(
                    UnavailableCause::NoLeader,
                    format!("node {} knows no leader", view.node),
                );
            };
            debug!(group = %self.config.group, node = %leader.node, "client switched to the leader");
            views = leader.view.clone();
            connection = Arc::new(leader);
        };
        (connection.address.clone(), why)
    }

    fn learn_members(&self, view: &View) {
        self.route.send_modify(|route| {
            // Trust the leader's view even if its version is lower: the higher version may predate a restore
            // from backup.
            if view.version > route.membership_version || view.leader == Some(view.node) {
                route.membership_version = view.version;
                route.members.clone_from(&view.members);
            }
        });
    }

    /// Connects to the leader that `view` names, and never returns if the client is already connected to it.
    /// Returns `None` if the current node knows no leader for so long that it may be partitioned from the
    /// others.
    async fn connect_to_leader(&self, view: &View) -> Option<Connection> {
        let Some(leader) = view.leader else {
            sleep(self.config.options.attempt).await;
            return None;
        };
        let Some(address) = view.address_of(leader).filter(|_| leader != view.node) else {
            return pending().await;
        };
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_LEADER_BACKOFF);
        loop {
            // Sleeping first prevents a tight loop between two nodes that each consider the other the leader.
            sleep(backoff.next()).await;
            match Connection::open(&self.config, address.into()).await {
                Ok(connection) if connection.node == leader => return Some(connection),
                Ok(other) => {
                    debug!(address, %leader, found = %other.node, "wrong node at the leader's address");
                }
                Err(why) => debug!(%leader, "client cannot reach the leader: {why}"),
            }
        }
    }
}
