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

use super::certificates::{CertificateError, Certificates};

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
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        let mut logged = Vec::new();
        loop {
            let alarms = expiry_alarms(self);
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
                self.record_reload(reloaded);
            }
        }
    }

    /// Problems that need an operator's attention.
    #[doc(hidden)]
    pub fn alarms(&self) -> Vec<String> {
        let reload_error = self.last_error().clone();
        let reload_error =
            reload_error.map(|error| format!("the new TLS certificate is not in use: {error}"));
        reload_error.into_iter().chain(expiry_alarms(self)).collect()
    }

    /// Appends three gauges with these names: when the certificate expires, when the CA does, and whether the last
    /// reload has failed.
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
        let has_failed = certificates.is_some_and(|it| it.last_error().is_some());
        let help = "1 while a changed TLS certificate cannot be loaded";
        metric(refused, help, Some(has_failed.into()));
    }

    fn last_error(&self) -> MutexGuard<'_, Option<String>> {
        self.reload_error().lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_reload(&self, reloaded: Result<bool, CertificateError>) {
        let mut reload_error = self.last_error();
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
