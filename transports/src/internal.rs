//! What `paxos-server`, `kvstore` and our tests share with this crate. Any release may change it.

use std::io;

use futures_util::future::BoxFuture;
use paxos::ClusterId;
use tokio::io::DuplexStream;

use crate::client::{Client, ClientConfig, Server, ServerConfig};
#[cfg(feature = "tls")]
pub use crate::tls::credentials::Renewal;
pub use crate::{
    socket::{
        eviction::{Evictable, Ticket},
        keyring::{Key, Keyed, Keyring, PeerPassword},
    },
    tcp::warnings::Warnings,
};

/// Like [`Client::connect`], but lets the requests wait for the connection.
pub fn spawn_client(config: ClientConfig) -> Client {
    Client::spawn(config)
}

/// Replaces TCP, for tests in virtual time. `open` passes the other end to [`serve_pipe`].
pub fn with_pipes(
    config: ClientConfig,
    open: impl Fn(&str) -> io::Result<DuplexStream> + Send + Sync + 'static,
) -> ClientConfig {
    config.with_pipes(open)
}

/// A server without a port.
pub fn pipe_server(config: ServerConfig) -> Result<Server, String> {
    Server::for_pipes(config)
}

/// Serves one client until either side closes the pipe.
pub fn serve_pipe(server: Server, cluster: ClusterId, pipe: DuplexStream) -> BoxFuture<'static, ()> {
    server.serve_pipe(cluster, pipe)
}
