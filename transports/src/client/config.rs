//! Settings of clients and of the nodes that serve them.

use std::{
    fmt, io,
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
};

use paxos::{ClusterId, GroupId, sessions::ClientOptions};
use tokio::io::DuplexStream;

#[cfg(feature = "tls")]
use crate::tls::{Credentials, TlsError};
use crate::{
    socket::keyring::{Keyed, Keyring},
    tls::MutualTls,
};

/// Keeps every message well within the 32-bit length of a frame.
const MAX_PAYLOAD_BYTES: usize = 1 << 30;
const MAX_COUNT: usize = 1 << 20;

/// Where and how a [`Client`](super::Client) connects.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Timeouts and session limits. `deadline` bounds each `connect`, `call` and `query`. `attempt` also
    /// bounds each connection attempt, and how long the client stays with a node that knows no leader.
    pub options: ClientOptions,
    pub(super) cluster: ClusterId,
    /// The real id of the first cluster that a running client has reached.
    pub(super) reached: OnceLock<ClusterId>,
    pub(super) group: GroupId,
    pub(super) seeds: Vec<String>,
    pub(super) tls: Option<MutualTls>,
    pub(super) keyring: Keyring,
    pub(super) pipes: Option<Arc<Pipes>>,
}

type OpenPipe = dyn Fn(&str) -> io::Result<DuplexStream> + Send + Sync;

pub(super) struct Pipes(pub(super) AssertUnwindSafe<Box<OpenPipe>>);

impl fmt::Debug for Pipes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pipes")
    }
}

impl Keyed for ClientConfig {
    fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    fn keyring(&self) -> &Keyring {
        &self.keyring
    }
}

impl ClientConfig {
    /// A plaintext client of `group`. `seeds` are the `host:port` addresses of one or more nodes; the client
    /// learns the other members from them. Host names are resolved again for every connection.
    pub fn new(
        cluster: ClusterId,
        group: GroupId,
        seeds: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let seeds = seeds.into_iter().map(Into::into).collect();
        Self {
            options: ClientOptions::default(),
            cluster,
            reached: OnceLock::new(),
            group,
            seeds,
            tls: None,
            keyring: Keyring::default(),
            pipes: None,
        }
    }

    /// Proves the nodes' password, without sending it, and talks only to nodes that prove it too. With TLS, the
    /// certificates do both instead.
    #[must_use]
    pub fn with_password(self, password: &str) -> Self {
        self.with_keyring(Keyring::of(password))
    }

    pub(crate) fn with_pipes(
        self,
        open: impl Fn(&str) -> io::Result<DuplexStream> + Send + Sync + 'static,
    ) -> Self {
        Self { pipes: Some(Arc::new(Pipes(AssertUnwindSafe(Box::new(open))))), ..self }
    }

    /// Connects with mutual TLS, and never falls back to plaintext. `credentials` hold the client's
    /// certificate and the CAs of the nodes. A node's certificate must be valid for `node_name`, or for the
    /// host in its address if that is `None`.
    ///
    /// # Errors
    ///
    /// The credentials lack a certificate or CAs, or `node_name` is not a valid DNS name or IP address.
    #[cfg(feature = "tls")]
    pub fn with_tls(self, credentials: Credentials, node_name: Option<String>) -> Result<Self, TlsError> {
        Ok(Self { tls: Some(MutualTls::new(credentials, node_name, true)?), ..self })
    }
}

/// How a node serves clients; see [`Tcp::accept_clients`](crate::Tcp::accept_clients).
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The maximum number of connected clients. Further clients are refused and try another node. Default
    /// 512.
    ///
    /// Established client connections do not count towards
    /// [`TcpConfig::max_inbound_connections`](crate::TcpConfig::max_inbound_connections).
    pub max_connections: usize,
    /// The largest command (including a session header of about 20 bytes) or query. Default 4 MiB.
    pub max_request_bytes: usize,
    /// The largest reply or answer. In place of a larger one, the client gets `Rejected` for a query, and
    /// `ReplyLost` for a command, which was executed. Default 16 MiB.
    pub max_response_bytes: usize,
    /// The maximum number of unanswered requests per connection. Further requests wait in the client. Default
    /// 256.
    pub max_requests_in_flight: usize,
    /// Other ids under which clients may ask for this cluster, such as a name that survives a restore. Default
    /// none.
    ///
    /// A client stays with the cluster that it reaches first, because its session means nothing in another.
    pub aliases: Vec<ClusterId>,
    pub(super) tls: Option<MutualTls>,
    pub(super) max_watch_bytes: usize,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            max_connections: 512,
            max_request_bytes: 4 << 20,
            max_response_bytes: 16 << 20,
            max_requests_in_flight: 256,
            aliases: Vec::new(),
            max_watch_bytes: super::protocol::MAX_WATCH_BYTES,
            tls: None,
        }
    }
}

impl ServerConfig {
    /// Requires mutual TLS from clients. `credentials` hold this node's certificate and the CAs of the
    /// clients.
    ///
    /// A client must not be able to authenticate as a node. Either issue client certificates from a separate
    /// CA, or give [`Security::tls`](crate::tcp::Security::tls) a name that only node certificates have.
    /// [`Tcp::accept_clients`](crate::Tcp::accept_clients) fails if neither is the case. Use the same
    /// settings on every node: without such a name, a node can recognize a client certificate only if it
    /// knows the clients' CAs.
    ///
    /// # Errors
    ///
    /// The credentials lack a certificate or CAs.
    #[cfg(feature = "tls")]
    pub fn with_tls(self, credentials: Credentials) -> Result<Self, TlsError> {
        Ok(Self { tls: Some(MutualTls::new(credentials, None, true)?), ..self })
    }

    /// Checks the limits, and that the TLS settings agree with those for `peers`.
    pub(super) fn check(&self, peers: Option<&MutualTls>) -> Result<(), String> {
        for (name, value, max) in [
            ("max_connections", self.max_connections, MAX_COUNT),
            ("max_request_bytes", self.max_request_bytes, MAX_PAYLOAD_BYTES),
            ("max_response_bytes", self.max_response_bytes, MAX_PAYLOAD_BYTES),
            ("max_requests_in_flight", self.max_requests_in_flight, MAX_COUNT),
        ] {
            if !(1..=max).contains(&value) {
                return Err(format!("{name} is {value}; it must be between 1 and {max}"));
            }
        }
        let problem = match (peers.filter(|peers| peers.is_required()), &self.tls) {
            (Some(_), None) => {
                "peers must use TLS, but clients would be accepted without it: call `ServerConfig::with_tls`"
            }
            (None, Some(_)) => {
                "clients must use TLS, but any of them could connect as a peer without it: require TLS between \
                 the nodes with `Security::tls`"
            }
            (Some(peers), Some(clients)) if !peers.distinguishes_nodes_from(clients) => {
                "clients and nodes share a CA, so a client certificate would pass as a node's: use a separate CA \
                 for clients, or give `Security::tls` a name that only node certificates have"
            }
            _ => return Ok(()),
        };
        Err(problem.into())
    }
}
