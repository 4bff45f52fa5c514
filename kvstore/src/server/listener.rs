//! Accepts Redis clients.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use paxos_transports::tcp::Evictable;
use tokio::task::JoinSet;

use super::{connection, instance::Server};
use crate::{
    coordinator::{RequestError, invalid},
    net::ListenerSet,
    services::clients::{Endpoints, Port},
};

#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) data: ListenerSet,
    pub(crate) sentinel: ListenerSet,
    pub(crate) is_sentinel_public: bool,
}

/// Serves clients until `stop` completes, then answers what they have sent and closes their connections.
/// Dropping the future closes them at once.
///
/// After `quorum_loss_timeout` without a leader, the node disconnects its clients; zero disables that.
pub(crate) async fn serve(
    server: Arc<Server>,
    ports: Ports,
    quorum_loss_timeout: Option<Duration>,
    stop: impl Future,
) {
    // By default, longer than a command waits for an election.
    let default_timeout = server.cluster.settings.request_timeout + Duration::from_secs(1);
    let mut connections = JoinSet::new();
    let served = async {
        tokio::select! {
            biased;
            () = accept(&server, ports, &mut connections) => {}
            _ = stop => {}
        }
        server.services.clients.stop();
        while connections.join_next().await.is_some() {}
    };
    tokio::select! {
        biased;
        () = served => {}
        () = server.run(quorum_loss_timeout.unwrap_or(default_timeout)) => {}
    }
}

async fn accept(server: &Arc<Server>, ports: Ports, connections: &mut JoinSet<()>) {
    let services = &server.services;
    let unauthenticated = Evictable::default();
    loop {
        let (accepted, port) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            accepted = ports.sentinel.accept() => (accepted, Port::Sentinel),
            accepted = ports.data.accept() => (accepted, Port::Data),
        };
        let (incoming, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually the process is out of file descriptors until a client leaves.
                tracing::warn!(%error, "cannot accept a client");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let endpoints = Endpoints {
            peer,
            local: incoming.local_address(),
            listener: incoming.kind(),
            port,
            is_public: port == Port::Sentinel && ports.is_sentinel_public,
            fd: incoming.descriptor(),
        };
        let rejection = if services.auth.users.are_protected() && !endpoints.is_local() {
            Some(RequestError::ProtectedMode)
        } else {
            free_slot(connections, &unauthenticated, services.tuning.client_limit()).await.err()
        };
        if let Some(error) = rejection {
            services.metrics.refused_clients.increment();
            incoming.reject(format!("-{error}\r\n").as_bytes());
            continue;
        }
        incoming.configure(services.tuning.keepalive_seconds.get());
        let server = Arc::clone(server);
        let serve = |ticket| async move {
            match incoming.establish().await {
                Ok(stream) => {
                    connection::serve(server.env(), &server.budget, stream, endpoints, ticket).await;
                }
                Err(error) => server.cluster.directory.tls().record_failed_handshake(peer, &error),
            }
        };
        connections.spawn(unauthenticated.add(peer.ip(), |ticket| serve(Box::new(ticket))).map(drop));
    }
}

async fn free_slot(
    connections: &mut JoinSet<()>,
    unauthenticated: &Evictable,
    limit: u64,
) -> Result<(), RequestError> {
    while connections.len() as u64 >= limit {
        if connections.try_join_next().is_none() {
            unauthenticated.evict().await.ok_or_else(|| invalid!("max number of clients reached"))?;
            connections.join_next().await;
        }
    }
    Ok(())
}
