//! The TLS state of a running node: alarms and metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use paxos::metrics::{Exposition, Kind};
use paxos_server::Certificates;
use paxos_transports::tcp::Security;

use super::{address::TLS_SCHEME, tls::certificates};

/// The TLS settings and counters of a node.
#[derive(Debug, Default)]
pub struct NodeTls {
    /// The settings of the peer transport.
    pub security: Security,
    /// Whether Redis clients are served only over TLS.
    pub is_only_way: bool,
    /// The advertised address of the TLS listener for Redis clients, if there is one.
    pub clients: Option<String>,
    /// Whether that listener requires client certificates.
    pub(crate) client_auth: bool,
    failed_handshakes: AtomicU64,
}

impl NodeTls {
    /// The state of a node that has not advertised a TLS listener yet.
    pub fn new(security: Security, is_only_way: bool) -> Self {
        Self { security, is_only_way, ..Self::default() }
    }

    /// The URL for calling the node at `address`. All nodes are assumed to use TLS in the same way.
    pub fn endpoint(&self, address: &str) -> String {
        if self.is_only_way { format!("{TLS_SCHEME}{address}") } else { address.to_owned() }
    }

    /// Counts a failed TLS handshake. The listener has already warned of it.
    pub fn record_failed_handshake(&self, peer: std::net::SocketAddr, error: &std::io::Error) {
        self.failed_handshakes.fetch_add(1, Relaxed);
        tracing::debug!(%peer, "TLS handshake failed: {error}");
    }

    /// Problems that need an operator's attention.
    pub fn alarms(&self) -> Vec<String> {
        certificates().map(Certificates::alarms).unwrap_or_default()
    }

    /// Appends the TLS metrics.
    pub fn expose(&self, to: &mut Exposition) {
        let names = [
            "kvstore_tls_certificate_expiry_seconds",
            "kvstore_tls_ca_expiry_seconds",
            "kvstore_tls_certificate_refused",
        ];
        Certificates::expose(certificates(), to, names);
        to.family(
            "kvstore_tls_peers_in_the_clear",
            Kind::Gauge,
            "Open plaintext connections with other nodes",
        );
        to.value(&[], self.security.plaintext_connections());
        to.family(
            "kvstore_tls_turned_away_total",
            Kind::Counter,
            "Failed TLS handshakes of incoming connections",
        );
        to.value(&[], self.failed_handshakes.load(Relaxed));
    }
}
