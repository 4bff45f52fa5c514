//! The TLS state of a running node: certificate reloading, alarms and metrics.

use std::{
    collections::BTreeMap,
    io,
    sync::{MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use paxos::{
    NodeId,
    metrics::{Exposition, Kind},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
    time::sleep,
};

use super::certificates::Certificates;

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// A certificate that expires within this time raises an alarm.
const MIN_VALIDITY: Duration = Duration::from_hours(7 * 24);
/// The alarm for a CA comes earlier, because every client must get the new CA before it can be used.
const MIN_CA_VALIDITY: Duration = Duration::from_hours(30 * 24);

/// The start of the alarm of a node whose certificate every peer would reject.
pub(crate) const REJECTED_BY_PEERS: &str = "other nodes reject this node's TLS certificate: ";
/// The start of the alarm of a node whose TLS handshakes with one peer fail.
pub(crate) const HANDSHAKE_FAILS: &str = "it cannot connect to node ";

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

/// A peer that could not be reached with new certificates.
pub(crate) struct FailedProbe {
    pub(crate) node: NodeId,
    pub(crate) error: io::Error,
    /// If false, the peer may just be down.
    pub(crate) accepts_current: bool,
}

impl Certificates {
    /// Reloads the files when they change, and immediately on `SIGHUP`, and logs when they are about to expire. Runs
    /// until it is dropped. A node does this for its [`certificates`](crate::Config::certificates).
    #[doc(hidden)]
    pub async fn keep_current(&self) {
        self.keep_current_with(|_| async { Vec::new() }, || async { None }).await;
    }

    /// `probe` connects to each peer with the given certificates. `link_alarm` names a peer with which the current ones
    /// fail.
    pub(crate) async fn keep_current_with<
        F: Future<Output = Vec<FailedProbe>>,
        L: Future<Output = Option<String>>,
    >(
        &self,
        probe: impl Fn(Self) -> F,
        link_alarm: impl Fn() -> L,
    ) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        let mut logged = Vec::new();
        let mut refusal = None;
        let mut broken_link = None;
        let mut objectors = BTreeMap::new();
        loop {
            *self.lock_problems() = refusal.into_iter().chain(self.defect().or(broken_link)).collect();
            let alarms = self.alarms();
            for alarm in alarms.iter().filter(|alarm| !logged.contains(*alarm)) {
                tracing::warn!("{alarm}");
            }
            logged = alarms;
            tokio::select! {
                () = sleep(RELOAD_INTERVAL) => {}
                _ = hangup.recv() => {}
            }
            refusal = self.renew(&probe, &mut objectors).await.err();
            if refusal.is_none() || self.defect().is_some() {
                objectors.clear();
            }
            broken_link = link_alarm().await;
        }
    }

    /// Adopts as much of the changed files as the peers accept. The error is the alarm for the rest.
    ///
    /// New CAs are always added, so nodes that all get a new CA at once do not wait for each other. The
    /// `objectors` have rejected these files before, with these errors, and do not consent by being down.
    async fn renew<F: Future<Output = Vec<FailedProbe>>>(
        &self,
        probe: impl Fn(Self) -> F,
        objectors: &mut BTreeMap<NodeId, String>,
    ) -> Result<(), String> {
        const UNUSED: &str = "the new TLS certificate is not in use";
        let certificates = self.clone();
        let read = spawn_blocking(move || certificates.candidates())
            .await
            .map_err(|why| format!("{UNUSED}: {why}"))?;
        let candidates = read.map_err(|why| format!("{UNUSED}: {why}"))?;
        let Some(fallback) = candidates.last() else { return Ok(()) };
        let mut outcome = Ok(());
        for (candidate, consequence) in candidates.iter().zip(["the old TLS CAs are still trusted", UNUSED]) {
            let failed = probe(candidate.clone()).await;
            let objections = failed.iter().filter(|it| it.accepts_current);
            objectors.extend(objections.map(|it| (it.node, it.error.to_string())));
            let Some((node, error)) = failed.iter().find_map(|it| objectors.get_key_value(&it.node)) else {
                self.adopt(candidate);
                return outcome.inspect(|()| tracing::info!("new TLS certificates are in use"));
            };
            outcome = Err(format!(
                "{consequence}: the new files fail with node {node} ({error}); update that node's files before this one restarts"
            ));
        }
        self.adopt(fallback);
        outcome
    }

    /// Why a node with the same CAs rejects the certificate in use.
    pub(crate) fn defect(&self) -> Option<String> {
        self.check_for_nodes().err().map(|defect| format!("{REJECTED_BY_PEERS}{defect}"))
    }

    /// Problems that need an operator's attention.
    #[doc(hidden)]
    pub fn alarms(&self) -> Vec<String> {
        let problems = self.lock_problems().clone();
        [problems, expiry_alarms(self)].concat()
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
        let has_failed = certificates.is_some_and(|it| !it.lock_problems().is_empty());
        let help = "1 while a changed TLS certificate cannot be used, or the one in use fails between nodes";
        metric(refused, help, Some(has_failed.into()));
    }

    fn lock_problems(&self) -> MutexGuard<'_, Vec<String>> {
        self.problems().lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn expiry_alarms(certificates: &Certificates) -> Vec<String> {
    let alarm = |name: &str, expiry: Option<SystemTime>, min_validity| {
        let Ok(left) = expiry?.duration_since(SystemTime::now()) else {
            return Some(format!("{name} has expired"));
        };
        (left < min_validity).then(|| match left.as_secs() / 3600 {
            0..2 => format!("{name} expires within 2 hours"),
            hours @ 2..48 => format!("{name} expires in {hours} hours"),
            hours => format!("{name} expires in {} days", hours / 24),
        })
    };
    let own = alarm("the TLS certificate chain in --tls-cert", certificates.expiry(), MIN_VALIDITY);
    let authority = alarm("the CA certificate in --tls-ca", certificates.authority_expiry(), MIN_CA_VALIDITY);
    own.into_iter().chain(authority).collect()
}
