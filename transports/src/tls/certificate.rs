//! The fields of a certificate that rustls does not expose.

use std::{ops::Range, time::SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::{
    Version,
    certificate::{CertificateInner, Raw, TbsCertificateInner},
    der::{Decode as _, Encode as _, oid::ObjectIdentifier},
    ext::pkix::{BasicConstraints, ExtendedKeyUsage, NameConstraints, SubjectAltName},
};

/// A parsed certificate. Its signature is not verified.
///
/// The `Raw` profile accepts deviations from RFC 5280 that rustls accepts too, such as long serial numbers.
pub(super) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    /// `None` if the certificate is malformed.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        CertificateInner::from_der(der).ok().map(Self)
    }

    fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.0.tbs_certificate()
    }

    pub(super) fn expiry(&self) -> SystemTime {
        self.fields().validity().not_after.to_system_time()
    }

    fn period(&self) -> Range<SystemTime> {
        self.fields().validity().not_before.to_system_time()..self.expiry()
    }

    pub(super) fn is_valid_at(&self, time: UnixTime) -> bool {
        let validity = self.fields().validity();
        let [from, to] = [validity.not_before, validity.not_after].map(|at| at.to_unix_duration().as_secs());
        (from..=to).contains(&time.as_secs())
    }

    pub(super) fn validity(&self) -> String {
        let validity = self.fields().validity();
        format!("from {} to {}", validity.not_before, validity.not_after)
    }

    /// Before version 3.2, OpenSSL issues a version 1 certificate unless it is given an extension.
    pub(super) fn is_version_1(&self) -> bool {
        self.fields().version() == Version::V1
    }

    pub(super) fn has_alt_names(&self) -> bool {
        !matches!(self.fields().get_extension::<SubjectAltName>(), Ok(None))
    }

    pub(super) fn has_name_constraints(&self) -> bool {
        !matches!(self.fields().get_extension::<NameConstraints>(), Ok(None))
    }

    pub(super) fn is_ca(&self) -> bool {
        matches!(self.fields().get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca)
    }

    /// Whether the extended key usage, if there is one, includes `purpose`.
    pub(super) fn allows(&self, purpose: ObjectIdentifier) -> bool {
        let usage = self.fields().get_extension::<ExtendedKeyUsage>();
        usage.is_ok_and(|usage| usage.is_none_or(|(_, purposes)| purposes.0.contains(&purpose)))
    }

    /// Compares this certificate's issuer name with the subject name of `issuer`. No signature is verified.
    pub(super) fn is_issued_by(&self, issuer: &Self) -> bool {
        self.fields().issuer() == issuer.fields().subject()
    }

    /// Whether the certificate is for this DER-encoded `SubjectPublicKeyInfo`.
    pub(super) fn has_public_key(&self, key: &[u8]) -> bool {
        self.fields().subject_public_key_info().to_der().is_ok_and(|own| own == key)
    }
}

/// The validity periods of the first certificate of `chain` and the intermediate certificates that it depends on.
/// A copy of the root does not count, because the other side uses its own.
pub(super) fn chain_periods(chain: &[CertificateDer<'_>]) -> Vec<Range<SystemTime>> {
    let Some((own, others)) = chain.split_first() else { return Vec::new() };
    let Some(own) = Certificate::parse(own) else { return Vec::new() };
    let mut intermediates = parse_all(others);
    intermediates.retain(|it| !it.is_issued_by(it));
    issuers(&own, &intermediates).chain([&own]).map(Certificate::period).collect()
}

/// The validity periods of the CAs in `trusted` that `chain` depends on, or of all CAs in `trusted` if it
/// depends on none. A bundle often holds expired CAs that nothing uses, so those must not count.
pub(super) fn authority_periods(
    chain: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Vec<Range<SystemTime>> {
    let trusted = parse_all(trusted);
    let periods = |of: &Certificate| issuers(of, &trusted).map(Certificate::period).collect::<Vec<_>>();
    let used = parse_all(chain).iter().map(periods).find(|periods| !periods.is_empty());
    used.unwrap_or_else(|| trusted.iter().map(Certificate::period).collect())
}

pub(super) fn first_end(periods: &[Range<SystemTime>]) -> Option<SystemTime> {
    periods.iter().map(|period| period.end).min()
}

fn parse_all(certificates: &[CertificateDer<'_>]) -> Vec<Certificate> {
    certificates.iter().filter_map(|der| Certificate::parse(der)).collect()
}

/// The issuer of `certificate` among `cas`, then the issuer of that one, and so on.
fn issuers<'a>(certificate: &Certificate, cas: &'a [Certificate]) -> impl Iterator<Item = &'a Certificate> {
    // A renewed CA keeps its name and a file may hold both versions, so use the one that expires last.
    let issuer = |of: &Certificate| cas.iter().filter(|ca| of.is_issued_by(ca)).max_by_key(|ca| ca.expiry());
    // A root is its own issuer, so the walk needs a bound.
    std::iter::successors(issuer(certificate), move |ca| issuer(ca)).take(cas.len())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair, date_time_ymd};

    use super::*;

    fn expiry(der: &[u8]) -> Option<SystemTime> {
        Some(Certificate::parse(der)?.expiry())
    }

    fn chain_expiry(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
        first_end(&chain_periods(chain))
    }

    fn authority_expiry(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Option<SystemTime> {
        first_end(&authority_periods(chain, trusted))
    }

    fn params(name: &str, year: i32) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        params
    }

    fn key() -> KeyPair {
        KeyPair::generate().unwrap()
    }

    #[test]
    fn only_the_intermediates_that_the_certificate_depends_on_count_for_the_expiry() {
        let root = CertifiedIssuer::self_signed(params("root", 2001), key()).unwrap();
        let [unused, old, renewed] = [("unused", 2002), ("intermediate", 2003), ("intermediate", 2040)]
            .map(|(name, year)| CertifiedIssuer::signed_by(params(name, year), key(), &root).unwrap());
        let own = params("node", 2030).signed_by(&key(), &renewed).unwrap();
        let chain = [own.der(), root.der(), unused.der(), old.der(), renewed.der()].map(Clone::clone);
        assert_eq!(chain_expiry(&chain), expiry(own.der()));
        assert_eq!(chain_expiry(&chain[..4]), expiry(old.der()));
        assert_eq!(chain_expiry(&[]), None);
    }

    #[test]
    fn only_the_authorities_of_the_own_certificate_count_for_the_expiry() {
        let [unused, old, root] = [("unused", 2001), ("root", 2002), ("root", 2040)]
            .map(|(name, year)| CertifiedIssuer::self_signed(params(name, year), key()).unwrap());
        let intermediate = CertifiedIssuer::signed_by(params("intermediate", 2050), key(), &root).unwrap();
        let own = [params("node", 2030).signed_by(&key(), &intermediate).unwrap().der().clone()];
        let trusted = [unused, old, root, intermediate].map(|ca| ca.der().clone());
        assert_eq!(authority_expiry(&own, &trusted), expiry(&trusted[2]));
        assert_eq!(authority_expiry(&own, &trusted[..2]), expiry(&trusted[0]));
        assert_eq!(authority_expiry(&own, &[]), None);
    }

    #[test]
    fn certificate_expiry_is_parsed_in_both_time_formats() {
        let key = KeyPair::generate().unwrap();
        for (year, month, day, seconds) in [
            (1999, 12, 31, 946_598_400),
            (2000, 2, 29, 951_782_400),
            (2024, 3, 1, 1_709_251_200),
            (2049, 12, 31, 2_524_521_600),
            (2050, 1, 1, 2_524_608_000),
            (2100, 3, 1, 4_107_542_400),
        ] {
            let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
            params.not_after = date_time_ymd(year, month, day);
            params.serial_number = Some(vec![0x7f; 32].into());
            let certificate = params.self_signed(&key).unwrap();
            let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            assert_eq!(expiry(certificate.der()), Some(expected), "{year}-{month}-{day}");
            for length in 0..certificate.der().len() {
                assert_eq!(expiry(&certificate.der()[..length]), None);
            }
        }
    }
}
