//! The HTTP routes.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{RawQuery, Request, State},
    http::StatusCode,
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use paxos_server::common::http::{self, PoolEvent, Site, credentials};

use super::{overview, slow_log};
use crate::{
    admin::{self, status},
    net::ListenerKind,
    planted::{self, Bug},
    program::KVSTORE,
    server::instance::Server,
};

pub(crate) fn attach(site: &Site, server: &Arc<Server>) {
    let metrics = Arc::clone(&server.services.metrics);
    site.attach(router(server), move |event| match event {
        PoolEvent::Open(count) => metrics.http_connections.set(count as u64),
        PoolEvent::Evicted => metrics.http_evicted.increment(),
    });
}

fn router(server: &Arc<Server>) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/status", get(report))
        .route("/cluster", get(overview::cluster))
        .route("/slowlog", get(slow_log::slow_log))
        .route("/", get(http::page(KVSTORE, include_str!("page.js"))))
        .route_layer(middleware::from_fn_with_state(Arc::clone(server), authenticate))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(Arc::clone(server))
}

async fn authenticate(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    let given = credentials(request.headers());
    let given = given.as_ref().map(|(name, password)| (&name[..], &password[..]));
    match server.services.auth.allows_http(given).await {
        Some(true) => next.run(request).await,
        Some(false) => http::challenge(KVSTORE, "log in as a user that is allowed to run INFO\n"),
        None => {
            let reason = "this node has no users yet and reaches no node that has; see /readyz?verbose\n";
            (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
        }
    }
}

async fn report(State(server): State<Arc<Server>>) -> Response {
    Json(status::full_report(&server.cluster, &server.services, ListenerKind::Plain).await).into_response()
}

async fn livez(State(server): State<Arc<Server>>) -> (StatusCode, String) {
    http::livez(status::halted_groups(&server.cluster, &server.services.metrics))
}

async fn readyz(State(server): State<Arc<Server>>, RawQuery(query): RawQuery) -> (StatusCode, String) {
    let mut report =
        status::report_without_data_size(&server.cluster, &server.services, ListenerKind::Plain).await;
    report.ready |=
        planted::is(Bug::ReadyBeforeAdmission) && report.groups.iter().all(|it| it.leader.is_some());
    http::readyz(&report, query)
}

async fn metrics(State(server): State<Arc<Server>>) -> Response {
    let paxos = server.cluster.peers.node().map(|node| node.prometheus()).unwrap_or_default();
    let text = paxos + &admin::prometheus(&server.cluster, &server.services).await;
    http::metrics(text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use paxos::{
        Chosen, ClusterId, GroupId, MachineError, Member, Membership, Node, NodeId, Slot, SnapshotSource,
        StateMachine, storage::Owner,
    };
    use paxos_backends::Backend;
    use paxos_transports::tcp::{Tcp, TcpConfig};

    use super::*;
    use crate::{server::tests::settings, settings::Options};

    /// A state machine that fails at its first command.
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
    async fn a_halted_group_is_reported_until_the_node_shuts_down() {
        let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
        let storage = paxos_backends::open(Backend::Memory, "".as_ref(), owner).unwrap();
        let transport = Tcp::bind(TcpConfig::new("127.0.0.1:0")).unwrap();
        let node = Node::builder(storage, transport).spawn().await.unwrap();
        let members = Membership::new([Member::voter(NodeId(1), "127.0.0.1:1")]);
        let group = node.add_group(GroupId(0), members, Broken::default()).await.unwrap();
        let server = Arc::new(Server::new(settings(), Options::default(), vec![group.clone()]));
        let state = || State(Arc::clone(&server));
        assert_eq!(livez(state()).await, (StatusCode::OK, "ok\n".into()));

        assert!(group.propose(Bytes::from_static(b"a command")).await.is_err());
        let (code, text) = livez(state()).await;
        assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
        assert!(text.starts_with("group 0 has halted: ") && text.contains("out of order"), "{text}");
        let (code, text) = readyz(state(), RawQuery(Some("verbose".into()))).await;
        assert!(code == StatusCode::SERVICE_UNAVAILABLE && text.contains("out of order"), "{text}");
        assert!(
            status::report(&server.cluster, &server.services, ListenerKind::Plain).await.groups[0].halted
        );

        // Groups end during a shutdown, which must not fail the liveness probe.
        server.services.metrics.stopping.set(1);
        assert_eq!(livez(state()).await.0, StatusCode::OK);
        assert!(
            status::report(&server.cluster, &server.services, ListenerKind::Plain)
                .await
                .problems()
                .iter()
                .any(|problem| problem.contains("shutting down"))
        );
    }
}
