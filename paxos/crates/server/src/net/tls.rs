//! The TLS state of a running node: certificate reloading, alarms and metrics.

use std::{
    io,
    ops::Range,
    sync::{MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use paxos::{
    NodeId,
    alarm::AlarmKind,
    internal::{SmallMap, tasks::spawn_blocking},
    metrics::{Exposition, Kind},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::certificates::Certificates;

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// A certificate that expires within this time raises an alarm.
const MIN_VALIDITY: Duration = Duration::from_hours(14 * 24);
/// The alarm for a CA comes earlier, because every client must get the new CA before it can be used.
const MIN_CA_VALIDITY: Duration = Duration::from_hours(30 * 24);
/// Neither comes before the last of this many parts of a certificate's lifetime. Automatic renewal is usually due after
/// half or two thirds.
const LIFETIME_PARTS: u32 = 4;

/// The kinds of [`Certificates::typed_alarms`].
pub(crate) const CERTIFICATE_ALARMS: [AlarmKind; 5] = [
    AlarmKind::RenewalRefused,
    AlarmKind::CertificateRejected,
    AlarmKind::HandshakeFails,
    AlarmKind::CertificateExpires,
    AlarmKind::AuthorityExpires,
];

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

/// The names for [`expose_certificates`], unless the program has its own.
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
    /// `probe` connects to each peer with the given certificates. `link_alarm` names a peer with which the current ones
    /// fail. `report` follows each check.
    pub(crate) async fn keep_current_with<
        F: Future<Output = Vec<FailedProbe>>,
        L: Future<Output = Option<String>>,
    >(
        &self,
        probe: impl Fn(Self) -> F,
        link_alarm: impl Fn() -> L,
        mut report: impl FnMut(),
    ) {
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        let mut refusal = None;
        let mut broken_link = None;
        let mut objectors = SmallMap::new();
        loop {
            let rejected = self.defect().map(|text| (AlarmKind::CertificateRejected, text));
            let link = rejected.or(broken_link.map(|text| (AlarmKind::HandshakeFails, text)));
            *self.lock_problems() =
                refusal.map(|text| (AlarmKind::RenewalRefused, text)).into_iter().chain(link).collect();
            report();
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
        objectors: &mut SmallMap<NodeId, String>,
    ) -> Result<(), String> {
        const UNUSED: &str = "the new TLS certificate is not in use";
        let certificates = self.clone();
        let read = spawn_blocking(move || certificates.candidates())
            .await
            .map_err(|why| format!("{UNUSED}: {why}"))?;
        let candidates = read.map_err(|why| format!("{UNUSED}: {why}"))?;
        let Some(fallback) = candidates.last() else { return Ok(()) };
        let mut outcome = Ok(());
        // The last of several candidates keeps the current certificate, so the peers need not be probed with it.
        let choices = candidates.iter().take((candidates.len() - 1).max(1));
        for (candidate, consequence) in choices.zip(["the old TLS CAs are still trusted", UNUSED]) {
            let failed = probe(candidate.clone()).await;
            let objections = failed.iter().filter(|it| it.accepts_current);
            objectors.extend(objections.map(|it| (it.node, it.error.to_string())));
            let Some((node, error)) = failed.iter().find_map(|it| Some((it.node, objectors.get(&it.node)?)))
            else {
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
        self.check_for_nodes()
            .err()
            .map(|defect| format!("other nodes reject this node's TLS certificate: {defect}"))
    }

    /// Problems that need an operator's attention.
    pub(crate) fn alarms(&self) -> SmallMap<AlarmKind, String> {
        let now = SystemTime::now();
        let own = expiry_alarm(now, &self.validity_periods(), MIN_VALIDITY).map(|when| {
            (AlarmKind::CertificateExpires, format!("the TLS certificate chain in --tls-cert {when}"))
        });
        let authority = expiry_alarm(now, &self.authority_validity_periods(), MIN_CA_VALIDITY)
            .map(|when| (AlarmKind::AuthorityExpires, format!("the CA certificate in --tls-ca {when}")));
        self.lock_problems().clone().into_iter().chain(own).chain(authority).collect()
    }

    fn lock_problems(&self) -> MutexGuard<'_, SmallMap<AlarmKind, String>> {
        self.problems().lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Appends three gauges with these names: when the certificate expires, when the CA does, and whether a
/// certificate is refused.
pub fn expose_certificates(
    certificates: Option<&Certificates>,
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

/// Says when the first of those certificates expires that should have been renewed by `now`.
fn expiry_alarm(now: SystemTime, periods: &[Range<SystemTime>], min_validity: Duration) -> Option<String> {
    let overdue = periods.iter().filter_map(|period| {
        let lifetime = period.end.duration_since(period.start).unwrap_or_default();
        let left = period.end.duration_since(now).unwrap_or_default();
        (left <= min_validity.min(lifetime / LIFETIME_PARTS)).then_some(left)
    });
    let left = overdue.min()?;
    Some(match left.as_secs() / 3600 {
        _ if left.is_zero() => "has expired".into(),
        0..2 => "expires within 2 hours".into(),
        hours @ 2..48 => format!("expires in {hours} hours"),
        hours => format!("expires in {} days", hours / 24),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_has_an_alarm_only_near_the_end_of_its_lifetime() {
        let hours = |count: u64| SystemTime::UNIX_EPOCH + Duration::from_hours(count);
        let day = 24;
        for (lifetimes, age, alarm) in [
            (&[day][..], 0, None),
            (&[day], 17, None),
            (&[day], 18, Some("expires in 6 hours")),
            (&[day], 23, Some("expires within 2 hours")),
            (&[day], 25, Some("has expired")),
            (&[90 * day], 75 * day, None),
            (&[90 * day], 76 * day, Some("expires in 14 days")),
            (&[], 0, None),
        ] {
            let periods: Vec<_> = lifetimes.iter().map(|lifetime| hours(0)..hours(*lifetime)).collect();
            assert_eq!(
                expiry_alarm(hours(age), &periods, MIN_VALIDITY).as_deref(),
                alarm,
                "{lifetimes:?} at {age}"
            );
        }
        // A fresh certificate does not hide that its intermediate is about to expire.
        let chain = [hours(360 * day)..hours(361 * day), hours(0)..hours(365 * day)];
        assert_eq!(
            expiry_alarm(hours(360 * day), &chain, MIN_VALIDITY).as_deref(),
            Some("expires in 5 days")
        );
    }
}
