//! Accepts Redis clients.

use std::{os::fd::AsRawFd, sync::Arc, time::Duration};

use rustix::net::sockopt;
use tokio::{net::TcpStream, task::JoinSet};

use super::{connection, instance::Server};
use crate::{
    coordinator::{RequestError, invalid},
    net::Listeners,
    services::clients::{Endpoints, Port},
};

#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) data: Listeners,
    pub(crate) sentinel: Listeners,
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
            () = accept(&server, ports, &mut connections) => {}
            _ = stop => {}
        }
        server.services.clients.stop();
        while connections.join_next().await.is_some() {}
    };
    tokio::select! {
        () = served => {}
        () = server.run(quorum_loss_timeout.unwrap_or(default_timeout)) => {}
    }
}

async fn accept(server: &Arc<Server>, ports: Ports, connections: &mut JoinSet<()>) {
    let services = &server.services;
    loop {
        let (accepted, port) = tokio::select! {
            accepted = ports.data.accept() => (accepted, Port::Data),
            accepted = ports.sentinel.accept() => (accepted, Port::Sentinel),
            Some(_) = connections.join_next() => continue,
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
            local: incoming.socket().local_addr().ok(),
            listener: incoming.kind(),
            port,
            fd: incoming.socket().as_raw_fd(),
        };
        let rejection = if connections.len() as u64 >= services.tuning.client_limit() {
            Some(invalid!("max number of clients reached"))
        } else {
            (services.auth.users.are_protected() && !endpoints.is_local())
                .then_some(RequestError::ProtectedMode)
        };
        if let Some(error) = rejection {
            services.metrics.refused_clients.increment();
            incoming.reject(format!("-{error}\r\n").as_bytes());
            continue;
        }
        configure(incoming.socket(), services.tuning.keepalive_seconds.get());
        let server = Arc::clone(server);
        connections.spawn(async move {
            match incoming.handshake().await {
                Ok(stream) => connection::serve(server.env(), &server.budget, stream, endpoints).await,
                Err(error) => server.cluster.directory.tls().record_failed_handshake(peer, &error),
            }
        });
    }
}

/// TCP keepalive frees the connection of a client whose machine is gone. As in Redis, detection takes
/// 2 × `keepalive_seconds`.
fn configure(stream: &TcpStream, keepalive_seconds: u64) {
    let _ = stream.set_nodelay(true);
    if keepalive_seconds == 0 {
        return;
    }
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, Duration::from_secs(keepalive_seconds));
    let _ = sockopt::set_tcp_keepintvl(stream, Duration::from_secs(keepalive_seconds.div_ceil(3)));
    let _ = sockopt::set_tcp_keepcnt(stream, 3);
}
