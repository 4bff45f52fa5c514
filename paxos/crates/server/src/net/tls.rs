//! The TLS state of a running node: certificate reloading, alarms and metrics.

use std::{
    sync::{MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use paxos::metrics::{Exposition, Kind};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::sleep,
};

use super::{
    certificates::{CertificateError, Certificates},
    problems::Problems,
};

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// A certificate that expires within this time raises an alarm.
const MIN_VALIDITY: Duration = Duration::from_hours(7 * 24);
/// The alarm for a CA comes earlier, because every client must get the new CA before it can be used.
const MIN_CA_VALIDITY: Duration = Duration::from_hours(30 * 24);

/// Whether nodes use TLS with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum PeerTls {
    /// Plaintext only.
    #[default]
    Off,
    /// TLS if the other node supports it.
    Prefer,
    /// TLS only.
    Require,
}

/// The names for [`Certificates::expose`], unless the program has its own.
pub(crate) const CERTIFICATE_METRICS: [&str; 3] = [
    "paxos_server_tls_certificate_expiry_seconds",
    "paxos_server_tls_ca_expiry_seconds",
    "paxos_server_tls_certificate_refused",
];

impl Certificates {
    /// Reloads the files when they change, and immediately on `SIGHUP`, and logs when they are about to expire. Runs
    /// until it is dropped. A node does this for its [`certificates`](crate::Config::certificates).
    #[doc(hidden)]
    pub async fn keep_current(&self) {
        self.keep_current_with(|| async { Vec::new() }).await;
    }

    /// `probe` makes a new connection to each peer, and returns the failures of TLS. Only that shows which CAs the peers
    /// trust, and existing links would hide a mismatch until the next restart.
    pub(crate) async fn keep_current_with<F: Future<Output = Vec<String>>>(&self, probe: impl Fn() -> F) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        let mut logged = Vec::new();
        let mut needs_probe = false;
        loop {
            let links = match self.defect() {
                Some(defect) => vec![defect],
                None if needs_probe => probe().await,
                None => Vec::new(),
            };
            needs_probe = !links.is_empty();
            self.lock_problems().links.clone_from(&links);
            let alarms = [links, expiry_alarms(self)].concat();
            for alarm in alarms.iter().filter(|alarm| !logged.contains(*alarm)) {
                tracing::warn!("{alarm}");
            }
            logged = alarms;
            tokio::select! {
                () = sleep(RELOAD_INTERVAL) => {}
                _ = hangup.recv() => {}
            }
            let certificates = self.clone();
            if let Ok(reloaded) = spawn_blocking(move || certificates.reload()).await {
                needs_probe |= matches!(reloaded, Ok(true));
                self.record_reload(reloaded);
            }
        }
    }

    /// Why a node with the same CAs rejects the certificate in use.
    pub(crate) fn defect(&self) -> Option<String> {
        self.check_for_nodes()
            .err()
            .map(|defect| format!("other nodes reject this node's TLS certificate: {defect}"))
    }

    /// Problems that need an operator's attention.
    #[doc(hidden)]
    pub fn alarms(&self) -> Vec<String> {
        let Problems { reload, links } = self.lock_problems().clone();
        let reload = reload.map(|error| format!("the new TLS certificate is not in use: {error}"));
        reload.into_iter().chain(links).chain(expiry_alarms(self)).collect()
    }

    /// Appends three gauges with these names: when the certificate expires, when the CA does, and whether a
    /// certificate is refused.
    #[doc(hidden)]
    pub fn expose(
        certificates: Option<&Self>,
        to: &mut Exposition,
        [own_expiry, ca_expiry, refused]: [&'static str; 3],
    ) {
        let mut metric = |name, help, value: Option<u64>| {
            to.family(name, Kind::Gauge, help);
            value.into_iter().for_each(|value| to.value(&[], value));
        };
        let seconds = |expiry: fn(&Certificates) -> Option<SystemTime>| {
            Some(expiry(certificates?)?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
        };
        let help = "Expiry time of the TLS certificate, in seconds since the Unix epoch";
        metric(own_expiry, help, seconds(Certificates::expiry));
        let help = "Expiry time of the CA certificate, in seconds since the Unix epoch";
        metric(ca_expiry, help, seconds(Certificates::authority_expiry));
        let has_failed = certificates
            .map(Self::lock_problems)
            .is_some_and(|it| it.reload.is_some() || !it.links.is_empty());
        let help = "1 while a changed TLS certificate cannot be used, or the one in use fails between nodes";
        metric(refused, help, Some(has_failed.into()));
    }

    fn lock_problems(&self) -> MutexGuard<'_, Problems> {
        self.problems().lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_reload(&self, reloaded: Result<bool, CertificateError>) {
        let reload_error = &mut self.lock_problems().reload;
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

fn expiry_alarms(certificates: &Certificates) -> Vec<String> {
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
