//! Mutual TLS, between two nodes or between a client and a node.

use std::io;

use tokio::net::TcpStream;

use super::{Callers, Credentials, TlsError, names};
use crate::socket::Stream;

/// How one side authenticates itself and verifies the other.
#[derive(Clone, Debug)]
pub(crate) struct MutualTls {
    credentials: Credentials,
    /// The name in every node's certificate. If `None`, a certificate must match the host that is dialed.
    node_name: Option<String>,
    is_required: bool,
}

impl MutualTls {
    pub(crate) fn new(
        credentials: Credentials,
        node_name: Option<String>,
        is_required: bool,
    ) -> Result<Self, TlsError> {
        if !credentials.can_accept(Callers::Certified) {
            return Err(TlsError("mutual TLS requires both a certificate and trusted CAs".into()));
        }
        credentials.check_version(node_name.as_deref().unwrap_or("HOST"))?;
        node_name.as_deref().map(names::server_name).transpose()?;
        Ok(Self { credentials, node_name, is_required })
    }

    /// Whether plaintext connections are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.is_required
    }

    pub(crate) async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        self.credentials.accept(socket, Callers::Certified).await
    }

    pub(crate) async fn connect(&self, socket: TcpStream, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        self.credentials.connect(socket, self.node_name.as_deref().unwrap_or(host)).await
    }

    /// Checks that the already verified certificate of `caller` is a node's. `clients` is the configuration
    /// for clients, if this node accepts any.
    pub(crate) fn check_is_node(&self, caller: &Stream, clients: Option<&Self>) -> Result<(), String> {
        let chain = caller.peer_certificates();
        match &self.node_name {
            Some(name) if !names::is_valid_for(&chain, name) => {
                Err(format!("the caller's certificate is not for '{name}', the name of the nodes"))
            }
            // The clients' CA may be an intermediate of the nodes' CA, or be listed in both files.
            None if clients.is_some_and(|clients| clients.credentials.recognizes(&chain)) => {
                Err("the caller presented a client certificate, which is not valid for a peer".into())
            }
            _ => Ok(()),
        }
    }

    /// Whether [`check_is_node`](Self::check_is_node) can reject the certificates of `clients` without also
    /// rejecting this node's certificate.
    pub(crate) fn distinguishes_nodes_from(&self, clients: &Self) -> bool {
        self.node_name.is_some() || !clients.credentials.recognizes(&self.credentials.chain())
    }
}
