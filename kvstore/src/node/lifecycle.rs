//! An embedded node.

use std::sync::Arc;

use paxos_server::admin::Stop;

use super::{application::server, config::Config, error::Error, listeners::Addresses, serving::Serving};

impl Config {
    /// Validates the settings without opening a port or the data directory. [`Node::start`] does this first.
    pub fn check(&self) -> Result<(), Error> {
        server(self.clone()).check(&self.for_server()).map(drop).map_err(Error::new)
    }
}

/// A running node. Dropping it stops it abruptly, which loses no acknowledged write; prefer
/// [`shutdown`](Self::shutdown).
#[derive(Debug)]
pub struct Node(paxos_server::Node<Arc<Serving>>, Addresses);

impl Node {
    /// Opens the data directory and starts serving. Does not wait for a majority: see
    /// [`is_ready`](Self::is_ready). On its first start, a node that joins or restores a cluster waits for
    /// another node to answer.
    pub async fn start(config: Config) -> Result<Self, Error> {
        let settings = config.for_server();
        let node = server(config).start(settings).await.map_err(Error::new)?;
        let addresses = node.replica().addresses.clone();
        Ok(Self(node, addresses))
    }

    /// The addresses that the node advertises.
    pub const fn addresses(&self) -> &Addresses {
        &self.1
    }

    /// Whether every group has a leader, and this node has its data and is admitted with its disk, as
    /// `/readyz` reports.
    pub async fn is_ready(&self) -> bool {
        self.0.is_ready().await
    }

    /// Whether no group has halted, as `/livez` reports.
    pub fn is_alive(&self) -> bool {
        self.0.is_alive()
    }

    /// Waits until a client sends `SHUTDOWN` or the node fails. Call [`shutdown`](Self::shutdown) in either
    /// case. Cancel safe.
    pub async fn stop_requested(&self) -> Result<(), Error> {
        match self.0.stop_requested().await {
            Stop::Failed(failure) => Err(Error::new(failure)),
            Stop::Repair(failure) => Err(Error::repair(failure)),
            _ => Ok(()),
        }
    }

    /// Stops gracefully: hands over leadership, answers the commands already received, and closes the store.
    /// HTTP stops last, so that it can report the shutdown. Errors are logged, since every acknowledged write
    /// is durable already.
    pub async fn shutdown(self) {
        self.0.shutdown().await;
    }
}
