//! The TLS state of a running node: certificate reloading, alarms and metrics.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use paxos::metrics::{Exposition, Kind};
use paxos_transports::tcp::Security;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::sleep,
};

use super::{
    address::TLS_SCHEME,
    certificates::{CertificateError, Certificates},
    tls::certificates,
};

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// A certificate that expires within this time raises an alarm.
const MIN_VALIDITY: Duration = Duration::from_hours(7 * 24);
/// The alarm for a CA comes earlier, because every client must get the new CA before it can be used.
const MIN_CA_VALIDITY: Duration = Duration::from_hours(30 * 24);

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
    /// Why the last reload failed.
    reload_error: Mutex<Option<String>>,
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

    /// Counts and logs a failed TLS handshake.
    pub fn record_failed_handshake(&self, peer: std::net::SocketAddr, error: &std::io::Error) {
        // Logged exponentially less often, since anyone can cause this.
        let count = self.failed_handshakes.fetch_add(1, Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(%peer, count, "TLS handshake failed: {error}");
        }
    }

    /// Problems that need an operator's attention.
    pub fn alarms(&self) -> Vec<String> {
        let reload_error = self.reload_error.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let reload_error =
            reload_error.map(|error| format!("the new TLS certificate is not in use: {error}"));
        reload_error.into_iter().chain(expiry_alarms()).collect()
    }

    /// Appends the TLS metrics.
    pub fn expose(&self, to: &mut Exposition) {
        let mut metric = |name, kind, help, value: Option<u64>| {
            to.family(name, kind, help);
            value.into_iter().for_each(|value| to.value(&[], value));
        };
        let seconds = |expiry: fn(&Certificates) -> Option<SystemTime>| {
            Some(expiry(certificates()?)?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
        };
        let help = "Expiry time of the TLS certificate, in seconds since the Unix epoch";
        metric("kvstore_tls_certificate_expiry_seconds", Kind::Gauge, help, seconds(Certificates::expiry));
        let help = "Expiry time of the CA certificate, in seconds since the Unix epoch";
        metric("kvstore_tls_ca_expiry_seconds", Kind::Gauge, help, seconds(Certificates::authority_expiry));
        let has_failed = self.reload_error.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        let help = "1 while a changed TLS certificate cannot be loaded";
        metric("kvstore_tls_certificate_refused", Kind::Gauge, help, Some(has_failed.into()));
        let plaintext = self.security.plaintext_connections() as u64;
        let help = "Open plaintext connections with other nodes";
        metric("kvstore_tls_peers_in_the_clear", Kind::Gauge, help, Some(plaintext));
        let (help, failed) = ("Failed TLS handshakes of incoming connections", &self.failed_handshakes);
        metric("kvstore_tls_turned_away_total", Kind::Counter, help, Some(failed.load(Relaxed)));
    }

    fn record_reload(&self, reloaded: Result<bool, CertificateError>) {
        let mut reload_error = self.reload_error.lock().unwrap_or_else(PoisonError::into_inner);
        match reloaded.map_err(|error| error.to_string()) {
            Ok(is_new) => {
                if is_new {
                    tracing::info!("new TLS certificates are in use");
                }
                *reload_error = None;
            }
            Err(error) if reload_error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!("the new TLS certificate is not in use, keeping the old one: {error}");
                *reload_error = Some(error);
            }
        }
    }
}

fn expiry_alarms() -> Vec<String> {
    let Some(certificates) = certificates() else { return Vec::new() };
    let alarm = |name: &str, expiry: Option<SystemTime>, min_validity| {
        let Ok(left) = expiry?.duration_since(SystemTime::now()) else {
            return Some(format!("{name} has expired"));
        };
        (left < min_validity).then(|| match left.as_secs() / 3600 {
            hours @ 0..48 => format!("{name} expires in {hours} hours"),
            hours => format!("{name} expires in {} days", hours / 24),
        })
    };
    let own = alarm("the TLS certificate", certificates.expiry(), MIN_VALIDITY);
    let authority = alarm("the CA certificate in --tls-ca", certificates.authority_expiry(), MIN_CA_VALIDITY);
    own.into_iter().chain(authority).collect()
}

/// Reloads the certificates when their files change, and immediately on `SIGHUP`, and logs when they are
/// about to expire. Runs until it is dropped.
pub(crate) async fn reload_certificates(node: &NodeTls) {
    let Some(certificates) = certificates() else { return };
    let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
    let mut logged = Vec::new();
    loop {
        let alarms = expiry_alarms();
        for alarm in alarms.iter().filter(|alarm| !logged.contains(*alarm)) {
            tracing::warn!("{alarm}");
        }
        logged = alarms;
        tokio::select! {
            () = sleep(RELOAD_INTERVAL) => {}
            _ = hangup.recv() => {}
        }
        if let Ok(reloaded) = spawn_blocking(move || certificates.reload()).await {
            node.record_reload(reloaded);
        }
    }
}
