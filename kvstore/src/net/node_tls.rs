//! The TLS state of a running node, and its metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use paxos::metrics::{Exposition, Kind};
use paxos_server::internal::expose_certificates;
use paxos_transports::tcp::Security;

use super::tls::certificates;

/// The TLS settings and counters of a node.
#[derive(Debug, Default)]
pub(crate) struct NodeTls {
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
    pub(crate) fn new(security: Security, is_only_way: bool) -> Self {
        Self { security, is_only_way, ..Self::default() }
    }

    /// Counts a failed TLS handshake. The listener has already warned of it.
    pub(crate) fn record_failed_handshake(&self, peer: std::net::SocketAddr, error: &std::io::Error) {
        self.failed_handshakes.fetch_add(1, Relaxed);
        tracing::debug!(%peer, "TLS handshake failed: {error}");
    }

    /// Appends the TLS metrics.
    pub(crate) fn expose(&self, to: &mut Exposition) {
        let names = [
            "kvstore_tls_certificate_expiry_seconds",
            "kvstore_tls_ca_expiry_seconds",
            "kvstore_tls_certificate_refused",
        ];
        expose_certificates(certificates(), to, names);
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
