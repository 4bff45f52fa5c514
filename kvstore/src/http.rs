//! HTTP for operators and their tools: a page for people at `/`, and `/livez`, `/readyz`, `/metrics`, `/status`, `/cluster`.

mod connections;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::{Arc, Weak},
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{RawQuery, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::future::join_all;
use paxos::{Node, NodeId};
use serde_json::json;
use tokio::sync::watch;

pub use self::connections::MAX_CONNECTIONS;
use crate::{
    net::Listeners as Doors,
    server::{Report, Shared, Verdict, obstacles},
};

/// How long another node may take to say how it is.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Context {
    shared: Arc<Shared>,
    /// The node's owner alone can stop it; open connections must not hold it.
    node: Weak<Node>,
}

/// Serves HTTP to those who come through `doors` until `stop` becomes true or its sender is gone.
pub async fn serve(
    doors: impl Into<Doors>,
    shared: Arc<Shared>,
    node: Weak<Node>,
    mut stop: watch::Receiver<bool>,
) {
    let context = Context { shared: Arc::clone(&shared), node };
    let for_users = middleware::from_fn_with_state(context.clone(), authenticate);
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route("/cluster", get(cluster))
        .route("/", get(page))
        .route_layer(for_users)
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(context);
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    connections::serve(doors.into(), router, &shared.metrics, stopped).await;
}

/// Lets those pass who may run `INFO`, by their name and password; everybody, as long as the default user needs none.
async fn authenticate(State(context): State<Context>, request: Request, next: Next) -> Response {
    let user = given_user(request.headers());
    let user = user.as_ref().map(|(name, password)| (&name[..], &password[..]));
    if context.shared.admits_to_http(user).await {
        return next.run(request).await;
    }
    let ask = [(header::WWW_AUTHENTICATE, r#"Basic realm="kvstore", charset="UTF-8""#)];
    let told = "a user of the cluster who may run INFO gets in here, with name and password\n";
    (StatusCode::UNAUTHORIZED, ask, told).into_response()
}

/// Name and password, as the request gives them.
fn given_user(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(given.trim()).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// 200 as long as every group runs; else 503 and why not: a restart helps, as a rule. Asks nobody, waits for nothing.
async fn livez(State(context): State<Context>) -> (StatusCode, String) {
    let stopped = context.shared.stopped_groups();
    if stopped.is_empty() {
        return (StatusCode::OK, "ok\n".into());
    }
    let mut text = String::new();
    for (group, why) in stopped {
        let _ = writeln!(text, "group {group} has halted: {why}");
    }
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

/// 200 if every group knows a leader and keeps up; else 503. `?verbose` says why not.
async fn readyz(State(context): State<Context>, RawQuery(query): RawQuery) -> Response {
    let report = context.shared.report().await;
    let obstacles = obstacles(&report);
    let code = if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut text = String::from(if report.ready { "ready\n" } else { "not ready\n" });
    if query
        .is_some_and(|query| query.split('&').any(|part| part == "verbose" || part.starts_with("verbose=")))
    {
        for group in &report.groups {
            let leader = group.leader.map_or_else(|| "none".to_owned(), |leader| format!("node {leader}"));
            let _ = writeln!(text, "group {}: leader {leader}, {} slots to apply", group.group, group.lag);
        }
        for obstacle in obstacles {
            let _ = writeln!(text, "obstacle: {obstacle}");
        }
    }
    (code, text).into_response()
}

async fn status(State(context): State<Context>) -> Response {
    Json(context.shared.report().await).into_response()
}

/// The page for people, which shows what `/cluster` tells.
async fn page() -> Response {
    ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], PAGE).into_response()
}

const PAGE: &str = include_str!("http/page.html");

/// What all nodes of the cluster say, and what it comes to: each is asked by this one, as whoever asks here.
async fn cluster(State(context): State<Context>, headers: HeaderMap) -> Response {
    let user = given_user(&headers);
    let own = context.shared.report().await;
    let members = own.groups.iter().flat_map(|group| &group.members);
    let ids: BTreeSet<u64> = members.map(|member| member.id).filter(|id| *id != own.node_id).collect();
    let ask = |id: u64| {
        let (user, address) = (user.as_ref(), context.shared.endpoint_of(NodeId(id), user.is_some()));
        async move {
            let address = address.ok_or("it has not said where clients reach it")?;
            let report =
                Report::ask(&address, user.map(|(name, word)| (&name[..], &word[..])), PATIENCE).await?;
            if report.node_id == id {
                Ok(report)
            } else {
                Err(format!("node {} answers there", report.node_id))
            }
        }
    };
    let answers = join_all(ids.iter().copied().map(ask)).await;
    let mut nodes: BTreeMap<u64, Result<Report, String>> = ids.into_iter().zip(answers).collect();
    nodes.insert(own.node_id, Ok(own));
    let reports: Vec<&Report> = nodes.values().flatten().collect();
    let verdict = Verdict::of(&reports);
    let nodes: Vec<_> = nodes
        .iter()
        .map(|(id, answer)| match answer {
            Ok(report) => json!({"id": id, "report": report}),
            Err(why) => json!({"id": id, "error": why}),
        })
        .collect();
    Json(json!({"verdict": verdict, "asked": context.shared.settings.node.0, "nodes": nodes})).into_response()
}

async fn metrics(State(context): State<Context>) -> Response {
    let engine = context.node.upgrade().map(|node| node.prometheus()).unwrap_or_default();
    let text = engine + &context.shared.prometheus().await;
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use bytes::Bytes;
    use paxos::{
        Chosen, ClusterId, GroupId, MachineError, Member, Membership, Read, Slot, SnapshotSource,
        StateMachine, storage::Owner,
    };
    use paxos_backends::Backend;
    use paxos_transports::tcp::{Tcp, TcpConfig};

    use super::*;
    use crate::{
        machine::NodeAddresses,
        resp::Limits,
        server::{Route, Settings, Shutdown},
    };

    /// A machine that cannot follow once there is a command.
    #[derive(Default)]
    struct Broken(Slot);

    impl StateMachine for Broken {
        fn applied(&self) -> Slot {
            self.0
        }

        fn apply(&mut self, chosen: Chosen<'_>, _replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
            self.0 = chosen.upto;
            if chosen.commands.is_empty() { Ok(()) } else { Err(MachineError::new("out of order")) }
        }

        fn query(&self, _query: Bytes) -> Bytes {
            Bytes::new()
        }

        fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
            Err(MachineError::new("none"))
        }

        fn restore(&mut self, _upto: Slot, _from: &mut dyn std::io::Read) -> Result<(), MachineError> {
            Err(MachineError::new("none"))
        }
    }

    #[tokio::test]
    async fn a_group_that_has_halted_is_told_of_until_the_node_stops() {
        let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
        let storage = paxos_backends::open(Backend::Memory, Path::new(""), owner).expect("a store");
        let transport = Tcp::bind(TcpConfig::new("127.0.0.1:0")).expect("a transport");
        let node = Arc::new(Node::builder(storage, transport).spawn().await.expect("a node"));
        let members = Membership::new([Member::voter(NodeId(1), "127.0.0.1:1")]);
        let group = node.add_group(GroupId(0), members, Broken::default()).await.expect("a group");
        let settings = Settings {
            node: NodeId(1),
            cluster: "test".into(),
            cluster_id: owner.cluster,
            storage: "memory".into(),
            addresses: NodeAddresses::default(),
            route: Route::Forward,
            max_clients: 1,
            shutdown: Shutdown::No,
            request_timeout: Duration::from_secs(1),
            read: Read::Linearizable,
            limits: Limits::default(),
        };
        let shared = Shared::new(settings, vec![group.clone()]);
        let context = || State(Context { shared: Arc::clone(&shared), node: Arc::downgrade(&node) });
        assert_eq!(livez(context()).await, (StatusCode::OK, "ok\n".into()));

        let refused = group.propose(Bytes::from_static(b"a command")).await;
        assert!(refused.is_err());
        let (code, why) = livez(context()).await;
        assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
        assert!(why.starts_with("group 0 has halted: ") && why.contains("out of order"), "{why}");
        let verbose = RawQuery(Some("verbose".into()));
        assert_eq!(readyz(context(), verbose).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        let report = shared.report().await;
        assert!(report.groups[0].halted && report.alarms[0].contains("out of order"), "{report:?}");

        // Its groups end then, and that is no reason to restart it.
        shared.metrics.stopping.set(1);
        assert_eq!(livez(context()).await.0, StatusCode::OK);
        assert!(obstacles(&shared.report().await).iter().any(|why| why.contains("told to stop")));
    }
}
