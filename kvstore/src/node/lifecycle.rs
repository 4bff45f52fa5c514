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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvstore_engine::codec::LAST_FORMAT;
    use kvstore_testkit::{HOST, free_ports};
    use paxos::sessions::Command;
    use paxos_backends::Backend;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpStream,
    };

    use super::*;

    #[tokio::test]
    async fn a_halted_group_fails_both_probes() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::new(1, directory.path());
        config.storage = Backend::Memory;
        config.cluster = Some([(1, format!("{HOST}:{}", free_ports(1)[0]))].into());
        config.resp = Some("127.0.0.1:0".into());
        config.http = Some("127.0.0.1:0".into());
        let node = Node::start(config).await.unwrap();
        node.0.ready().await.unwrap();
        let address = &node.addresses().http;
        assert!(fetch(address, "/livez").await.starts_with("HTTP/1.1 200"));

        let group = node.0.replica().server.cluster.replicas.first().unwrap().group();
        let of_later_release = Command::Bare(Bytes::from_static(&[LAST_FORMAT]));
        assert!(group.propose(of_later_release.encode()).await.is_err());
        let cause = "a log entry has format";
        assert!(group.wait_halted().await.contains(cause));
        for (path, problem) in [("/livez", "group 0 has halted: "), ("/readyz?verbose", "it has halted: ")] {
            let response = fetch(address, path).await;
            let is_explained = response.contains(problem) && !response.contains(cause);
            assert!(response.starts_with("HTTP/1.1 503") && is_explained, "{response}");
        }
        assert!(node.0.status().await.groups[0].halted);
    }

    async fn fetch(address: &str, path: &str) -> String {
        let mut socket = TcpStream::connect(address).await.unwrap();
        let mut response = String::new();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        socket.read_to_string(&mut response).await.unwrap();
        response
    }
}
