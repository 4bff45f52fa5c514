//! A complete service to copy: replicated named locks with a TTL, served over HTTP. Each process is one node.
//!
//! `paxos/book/library/service.md` walks through it. To run three nodes on one machine, each in its own
//! terminal:
//!
//! ```text
//! members=1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103
//! cargo run -p paxos --example service -- --node 1 --listen 127.0.0.1:7101 \
//!     --http 127.0.0.1:8101 --data data/1 --members $members
//! cargo run -p paxos --example service -- --node 2 --listen 127.0.0.1:7102 \
//!     --http 127.0.0.1:8102 --data data/2 --members $members
//! cargo run -p paxos --example service -- --node 3 --listen 127.0.0.1:7103 \
//!     --http 127.0.0.1:8103 --data data/3 --members $members
//! ```
//!
//! ```text
//! curl -X PUT    'http://127.0.0.1:8101/locks/printer?owner=ann&ttl_ms=60000' # any node; repeat to renew
//! curl           'http://127.0.0.1:8102/locks/printer'
//! curl -X DELETE 'http://127.0.0.1:8103/locks/printer?owner=ann'
//! curl -X POST   'http://127.0.0.1:8101/members/4?address=127.0.0.1:7104'     # start it without --members
//! curl -X POST   'http://127.0.0.1:8101/members/4/promote'                    # waits until it has caught up
//! curl -X DELETE 'http://127.0.0.1:8101/members/2'                            # its process exits
//! curl -X POST   'http://127.0.0.1:8101/snapshot'
//! curl           'http://127.0.0.1:8101/status'                               # and /metrics, for Prometheus
//! ```

use std::{
    collections::BTreeMap,
    error::Error,
    path::PathBuf,
    sync::{Arc, Weak},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::StatusCode,
    routing::{get, post, put},
};
use paxos::{
    Change, ChangeError, ClusterId, FileSnapshots, GroupId, Member, Membership, Node, NodeId, Read,
    storage::Owner,
    typed::{Typed, TypedError, TypedGroup, TypedStateMachine},
};
use paxos_backends::Wal;
use paxos_transports::{Tcp, TcpConfig};
use serde::{Deserialize, Serialize};

// ---- The state machine: state, commands and their effects. No clock, no randomness, no IO.

/// The replicated state: the holder and expiry time of each lock.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Locks {
    held: BTreeMap<String, Held>,
    /// The latest timestamp in any command, in milliseconds since the Unix epoch. This is the machine's only
    /// clock.
    now_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Held {
    owner: String,
    until_ms: u64,
}

/// A replicated command. A node must not ignore an unknown field or variant: it halts until it is upgraded.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum Command {
    /// Acquires or renews a lock. `now_ms` is the time on the node that received the request.
    Take {
        name: String,
        owner: String,
        ttl_ms: u64,
        now_ms: u64,
    },
    Release {
        name: String,
        owner: String,
    },
}

impl TypedStateMachine for Locks {
    type Command = Command;
    /// The holder of the lock after the command.
    type Reply = Option<Held>;
    type Query = String;
    type Answer = Option<Held>;

    fn apply(&mut self, command: Command) -> Option<Held> {
        match command {
            Command::Take { name, owner, ttl_ms, now_ms } => {
                // Node clocks differ, but time must be monotonic and identical on all replicas.
                self.now_ms = self.now_ms.max(now_ms);
                let now = self.now_ms;
                self.held.retain(|_, held| held.until_ms > now);
                let held =
                    self.held.entry(name).or_insert_with(|| Held { owner: owner.clone(), until_ms: 0 });
                if held.owner == owner {
                    held.until_ms = now.saturating_add(ttl_ms);
                }
                Some(held.clone())
            }
            Command::Release { name, owner } => {
                self.held.retain(|held, by| *held != name || by.owner != owner);
                self.held.get(&name).cloned()
            }
        }
    }

    fn query(&self, name: String) -> Option<Held> {
        self.held.get(&name).cloned()
    }

    fn is_same(&self, read_back: &Self) -> bool {
        self == read_back
    }
}

// ---- The HTTP front end, which turns requests into commands and queries.

#[derive(Clone)]
struct Front {
    locks: TypedGroup<Locks>,
    node: Weak<Node>,
}

type Answer<T> = Result<Json<T>, (StatusCode, String)>;

/// The request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

fn front(front: Front) -> Router {
    Router::new()
        .route("/locks/{name}", put(take).get(look).delete(release))
        .route("/members/{node}", post(add).delete(remove))
        .route("/members/{node}/promote", post(promote))
        .route("/snapshot", post(snapshot))
        .route("/status", get(status))
        .route("/metrics", get(metrics))
        .with_state(front)
}

#[derive(Deserialize)]
struct By {
    owner: String,
    #[serde(default)]
    ttl_ms: u64,
}

async fn take(
    State(front): State<Front>,
    Path(name): Path<String>,
    Query(By { owner, ttl_ms }): Query<By>,
) -> Answer<Option<Held>> {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = since_1970.as_millis().try_into().unwrap_or(u64::MAX);
    let command = Command::Take { name, owner: owner.clone(), ttl_ms, now_ms };
    match front.locks.propose_within(&command, TIMEOUT).await.map_err(refused)? {
        Some(held) if held.owner != owner => {
            Err((StatusCode::CONFLICT, format!("{} holds it until {}\n", held.owner, held.until_ms)))
        }
        held => Ok(Json(held)),
    }
}

async fn release(
    State(front): State<Front>,
    Path(name): Path<String>,
    Query(By { owner, .. }): Query<By>,
) -> Answer<Option<Held>> {
    let command = Command::Release { name, owner };
    front.locks.propose_within(&command, TIMEOUT).await.map(Json).map_err(refused)
}

async fn look(State(front): State<Front>, Path(name): Path<String>) -> Answer<Option<Held>> {
    front.locks.query(Read::Linearizable, &name).await.map(Json).map_err(refused)
}

/// Maps an error to a status that tells the client whether to retry, and whether the command may have
/// executed.
fn refused(error: TypedError) -> (StatusCode, String) {
    let status = match &error {
        TypedError::Malformed(_) => StatusCode::BAD_REQUEST,
        TypedError::Propose(error) if !error.is_definite() => StatusCode::GATEWAY_TIMEOUT,
        TypedError::Propose(_) | TypedError::Read(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{error}\n"))
}

// ---- Administration.

#[derive(Deserialize)]
struct At {
    address: String,
}

/// Adds a node as a learner, which replicates the log but does not vote.
async fn add(
    State(front): State<Front>,
    Path(node): Path<u64>,
    Query(At { address }): Query<At>,
) -> Answer<Membership> {
    change(&front, Change::AddLearner { node: NodeId(node), address }).await
}

async fn remove(State(front): State<Front>, Path(node): Path<u64>) -> Answer<Membership> {
    change(&front, Change::Remove { node: NodeId(node) }).await
}

async fn change(front: &Front, change: Change) -> Answer<Membership> {
    let group = front.locks.group();
    let version = group.membership().borrow().version;
    group.change_membership(version, vec![change], false).await.map(Json).map_err(unchanged)
}

async fn promote(State(front): State<Front>, Path(node): Path<u64>) -> Answer<Membership> {
    let promoted = front.locks.group().promote(NodeId(node), Duration::from_mins(1));
    promoted.await.map(Json).map_err(unchanged)
}

fn unchanged(error: ChangeError) -> (StatusCode, String) {
    (StatusCode::CONFLICT, format!("{error}\n"))
}

async fn snapshot(State(front): State<Front>) -> Answer<u64> {
    let saved = front.locks.group().save_snapshot().await;
    saved.map(|upto| Json(upto.0)).map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")))
}

async fn status(State(front): State<Front>) -> Json<paxos::node::GroupStatus> {
    Json(front.locks.group().status().await)
}

async fn metrics(State(front): State<Front>) -> String {
    front.node.upgrade().map(|node| node.prometheus()).unwrap_or_default()
}

// ---- The node.

const GROUP: GroupId = GroupId(1);

struct Options {
    node: NodeId,
    /// The address for connections from other nodes.
    listen: String,
    http: String,
    data: PathBuf,
    /// The initial members. Empty for a node that joins an existing cluster.
    members: Membership,
}

impl Options {
    fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut given = BTreeMap::new();
        while let Some(name) = args.next() {
            let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
            given.insert(name, value);
        }
        let mut required = |name: &str| given.remove(name).ok_or_else(|| format!("{name} is missing"));
        let options = Self {
            node: node_id(&required("--node")?)?,
            listen: required("--listen")?,
            http: required("--http")?,
            data: required("--data")?.into(),
            members: required("--members")
                .map_or_else(|_| Ok(Membership::default()), |list| members(&list))?,
        };
        match given.keys().next() {
            Some(unknown) => Err(format!("unknown option {unknown}")),
            None => Ok(options),
        }
    }
}

fn node_id(text: &str) -> Result<NodeId, String> {
    let id = text.parse().ok().filter(|id| *id > 0);
    id.map(NodeId).ok_or_else(|| format!("invalid node ID {text:?}: expected a positive integer"))
}

fn members(list: &str) -> Result<Membership, String> {
    let member = |entry: &str| {
        let (node, address) =
            entry.split_once('=').ok_or_else(|| format!("{entry:?} is not node=host:port"))?;
        Ok::<_, String>(Member::voter(node_id(node)?, address))
    };
    Ok(Membership::new(list.split(',').map(member).collect::<Result<Vec<_>, _>>()?))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse(std::env::args().skip(1))?;
    let owner = Owner { cluster: ClusterId::from_name("locks"), node: options.node };
    let node = Node::builder(Wal::open(&options.data, owner)?, Tcp::bind(TcpConfig::new(&options.listen))?)
        .snapshots(FileSnapshots::open(options.data.join("snapshots"))?)
        .spawn()
        .await?;
    let machine = Typed::new(Locks::default());
    let group = if options.members.members.is_empty() {
        node.join_group(GROUP, machine).await?
    } else {
        node.add_group(GROUP, options.members, machine).await?
    };

    let node = Arc::new(node);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let listener = tokio::net::TcpListener::bind(&options.http).await?;
    let router = front(Front { locks: TypedGroup::new(group.clone()), node: Arc::downgrade(&node) });
    let serving = axum::serve(listener, router).with_graceful_shutdown(async { _ = stopped.await });
    let serving = tokio::spawn(serving.into_future());
    println!("node {} serves http://{}", options.node, options.http);

    let mut membership = group.membership();
    let mut halted = None;
    tokio::select! {
        () = asked_to_stop() => println!("stops"),
        _ = membership.wait_for(|now| now.removed.contains(&options.node)) => println!("has left the cluster"),
        // The disk or the state machine has failed. Exit with an error, so that a supervisor notices.
        why = group.wait_halted() => halted = Some(why),
    }
    // Answer pending requests first. `shutdown` then transfers leadership and closes the files.
    drop(stop);
    if tokio::time::timeout(TIMEOUT, serving).await.is_err() {
        eprintln!("some clients are still connected");
    }
    let node = Arc::into_inner(node).ok_or("a request is still being answered")?;
    let stopped = node.shutdown().await;
    match halted {
        Some(why) => Err(format!("halted: {why}").into()),
        None => Ok(stopped?),
    }
}

/// Waits for Ctrl-C or SIGTERM.
async fn asked_to_stop() {
    #[cfg(unix)]
    let terminated = async {
        use tokio::signal::unix::{SignalKind, signal};
        match signal(SignalKind::terminate()) {
            Ok(mut signal) => _ = signal.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    #[cfg(not(unix))]
    let terminated = std::future::pending::<()>();
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = terminated => {}
    }
}
