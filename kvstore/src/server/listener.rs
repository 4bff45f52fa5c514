//! Accepts Redis clients.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use paxos_transports::internal::Evictable;
use tokio::task::JoinSet;

use super::{
    connection,
    instance::Server,
    reserve::{Claim, Eviction, RESERVED_CONNECTIONS, Refusals},
};
use crate::{
    coordinator::{RequestError, invalid},
    net::{Accepted, ListenerSet, TOO_MANY_CLIENTS},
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
    let mut reserve = JoinSet::new();
    let refusals = Arc::new(Refusals::default());
    let served = async {
        tokio::select! {
            biased;
            () = accept(&server, ports, &mut connections, &mut reserve, &refusals) => {}
            () = refusals.report(server.env()) => {}
            _ = stop => {}
        }
        server.services.clients.stop();
        while connections.join_next().await.is_some() {}
        while reserve.join_next().await.is_some() {}
    };
    tokio::select! {
        biased;
        () = served => {}
        () = server.run(quorum_loss_timeout.unwrap_or(default_timeout)) => {}
    }
}

async fn accept(
    server: &Arc<Server>,
    ports: Ports,
    connections: &mut JoinSet<()>,
    reserve: &mut JoinSet<()>,
    refusals: &Arc<Refusals>,
) {
    let services = &server.services;
    let unauthenticated = Evictable::default();
    let unknown = Evictable::default();
    loop {
        let (accepted, port) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            Some(_) = reserve.join_next() => continue,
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
        if services.auth.users.are_protected() && !endpoints.is_local() {
            services.metrics.refused_clients.increment();
            reject(&*incoming, &RequestError::ProtectedMode);
            continue;
        }
        if !free_slot(connections, &unauthenticated, services.tuning.client_limit()).await {
            if port == Port::Data && free_slot(reserve, &unknown, RESERVED_CONNECTIONS as u64).await {
                let (claim, eviction) = Claim::new(&unknown, peer.ip(), Arc::clone(refusals));
                reserve.spawn(serve_in_reserve(Arc::clone(server), incoming, endpoints, claim, eviction));
            } else {
                refusals.count(server.env());
                reject(&*incoming, &invalid!("{TOO_MANY_CLIENTS}"));
            }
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

fn reject(incoming: &dyn Accepted, error: &RequestError) {
    incoming.reject(format!("-{error}\r\n").as_bytes());
}

async fn serve_in_reserve(
    server: Arc<Server>,
    incoming: Box<dyn Accepted>,
    endpoints: Endpoints,
    claim: Claim,
    eviction: Eviction,
) {
    let env = server.env();
    let mut lost = pin!(claim.lost(eviction));
    incoming.configure(server.services.tuning.keepalive_seconds.get());
    let established = tokio::select! {
        biased;
        established = incoming.establish() => established,
        () = &mut lost => return claim.refuse(env),
    };
    match established {
        Ok(stream) => {
            connection::serve_in_reserve(env, &server.budget, stream, endpoints, &claim, lost).await;
        }
        Err(error) => server.cluster.directory.tls().record_failed_handshake(endpoints.peer, &error),
    }
}

/// Returns false if `limit` connections remain, none of which can be evicted.
async fn free_slot(connections: &mut JoinSet<()>, evictable: &Evictable, limit: u64) -> bool {
    while connections.len() as u64 >= limit {
        if connections.try_join_next().is_none() {
            if evictable.evict().await.is_none() {
                // The candidates may have left meanwhile.
                return connections.try_join_next().is_some() && (connections.len() as u64) < limit;
            }
            connections.join_next().await;
        }
    }
    true
}
