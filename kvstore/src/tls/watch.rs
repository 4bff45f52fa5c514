//! A node's TLS while it runs: its certificates are exchanged, and it tells how they are.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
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

use super::{Certificates, SCHEME, own};

/// How often the files are looked at.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// So long before a certificate expires the node says so.
const MIN_VALIDITY: Duration = Duration::from_hours(7 * 24);

/// What a node has to do with TLS, beside its certificates.
#[derive(Debug, Default)]
pub struct NodeTls {
    /// How it reaches the others.
    pub security: Security,
    /// Clients are served with TLS only.
    pub is_only_way: bool,
    /// Where clients with TLS reach this node, if they do.
    pub clients: Option<String>,
    /// Why what is in the files now is not taken.
    refused: Mutex<Option<String>>,
    /// Who came without TLS, or without a certificate that was wanted.
    turned_away: AtomicU64,
}

impl NodeTls {
    /// A node that reaches the others so.
    pub fn new(security: Security, is_only_way: bool) -> Self {
        Self { security, is_only_way, ..Self::default() }
    }

    /// How this node's own clients reach a node that serves Redis clients there: all nodes serve them in the same way.
    pub fn endpoint(&self, address: &str) -> String {
        if self.is_only_way { format!("{SCHEME}{address}") } else { address.to_owned() }
    }

    /// Counts and logs somebody with whom there is no TLS.
    pub fn turn_away(&self, peer: std::net::SocketAddr, why: &std::io::Error) {
        // The first, and then fewer and fewer: anybody can cause this.
        let count = self.turned_away.fetch_add(1, Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(%peer, count, "no connection with TLS: {why}");
        }
    }

    /// What an operator must see to.
    pub fn alarms(&self) -> Vec<String> {
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let refused = refused.map(|why| format!("the new TLS certificate is not in use: {why}"));
        let left =
            own().and_then(Certificates::expiry).map(|expiry| expiry.duration_since(SystemTime::now()));
        let expires = match left {
            Some(Err(_)) => Some("the TLS certificate has expired".to_owned()),
            Some(Ok(left)) if left < MIN_VALIDITY => {
                Some(format!("the TLS certificate expires in {} hours", left.as_secs() / 3600))
            }
            _ => None,
        };
        refused.into_iter().chain(expires).collect()
    }

    /// Appends what Prometheus is told.
    pub fn expose(&self, to: &mut Exposition) {
        to.family(
            "kvstore_tls_certificate_expiry_seconds",
            Kind::Gauge,
            "When the TLS certificate expires, in seconds since 1970",
        );
        let expiry = own().and_then(Certificates::expiry);
        if let Some(Ok(expiry)) = expiry.map(|expiry| expiry.duration_since(SystemTime::UNIX_EPOCH)) {
            to.value(&[], expiry.as_secs());
        }
        let is_refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        for (name, help, value) in [
            (
                "kvstore_tls_certificate_refused",
                "1 while a new TLS certificate is not in use",
                u64::from(is_refused),
            ),
            (
                "kvstore_tls_peers_in_the_clear",
                "Connections with other nodes that are open without TLS",
                self.security.plaintext_connections() as u64,
            ),
        ] {
            to.family(name, Kind::Gauge, help);
            to.value(&[], value);
        }
        to.family(
            "kvstore_tls_turned_away_total",
            Kind::Counter,
            "Connections that failed because somebody spoke no TLS or had no certificate that was wanted",
        );
        to.value(&[], self.turned_away.load(Relaxed));
    }

    fn note(&self, reloaded: Result<bool, String>) {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        match reloaded {
            Ok(is_new) => {
                if is_new {
                    tracing::info!("new TLS certificates are in use");
                }
                *refused = None;
            }
            Err(why) if refused.as_ref() == Some(&why) => {}
            Err(why) => {
                tracing::warn!("the new TLS certificate is not in use, the old one stays: {why}");
                *refused = Some(why);
            }
        }
    }
}

/// Takes new certificates when their files change, or at once on `SIGHUP`; as long as the node runs.
pub async fn watch(node: Arc<impl AsRef<NodeTls>>) {
    let (Some(own), Ok(mut hangup)) = (own(), signal(SignalKind::hangup())) else {
        return;
    };
    loop {
        tokio::select! {
            () = sleep(CHECK_EVERY) => {}
            _ = hangup.recv() => {}
        }
        // A disk may take its time.
        if let Ok(reloaded) = spawn_blocking(move || own.reload()).await {
            (*node).as_ref().note(reloaded);
        }
    }
}
