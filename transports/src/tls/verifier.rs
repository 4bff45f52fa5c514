//! Verifies the other side's certificate.
//!
//! rustls builds and verifies the path, from the certificates that the [`CaFile`] allows. This module adds
//! one rule: a certificate that is itself in the CA file is pinned, and needs no issuer. rustls would not
//! accept it on its own, because one that is no CA is no trust anchor, and one from `openssl req -x509` is
//! marked as a CA, which cannot be an end entity. The handshake still proves possession of its key. A
//! certificate with name constraints is never pinned, because its own names might violate them.

use std::{net::Ipv4Addr, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
    client::{
        VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use x509_cert::der::oid::{
    ObjectIdentifier,
    db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH},
};

use super::{TlsError, ca_file::CaFile, certificate::Certificate, defect::Defect};

#[derive(Debug)]
pub(super) struct Verifier {
    file: CaFile,
    subjects: Vec<DistinguishedName>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    pub(super) fn new(file: CaFile, provider: &Arc<CryptoProvider>) -> Result<Self, VerifierBuilderError> {
        // A file may have only pinned certificates, but rustls requires an anchor. This one verifies nothing.
        let keyless = TrustAnchor {
            subject: Vec::new().into(),
            subject_public_key_info: Vec::new().into(),
            name_constraints: None,
        };
        let roots = Arc::new(file.anchors().chain([keyless]).collect::<RootCertStore>());
        Ok(Self {
            subjects: file.subjects(),
            file,
            servers: WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?,
            clients: WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?,
        })
    }

    pub(super) fn file(&self) -> &CaFile {
        &self.file
    }

    /// Verifies a certificate as a client's and as a server's, except for its names.
    pub(super) fn verify_node(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify_client_cert(certificate, intermediates, now)?;
        // The name is checked last.
        match self.verify_server_cert(certificate, intermediates, &Ipv4Addr::LOCALHOST.into(), &[], now) {
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => Ok(()),
            verified => verified.map(drop),
        }
    }

    /// Whether the certificate needs no issuer: it is in the CA file, and is valid for `purpose` at the time
    /// `now`.
    fn is_pinned(&self, der: &CertificateDer<'_>, purpose: ObjectIdentifier, now: UnixTime) -> bool {
        let is_usable =
            |it: Certificate| it.is_valid_at(now) && it.allows(purpose) && !it.has_name_constraints();
        self.file.vouches_for(der) && Certificate::parse(der).is_some_and(is_usable)
    }

    /// Replaces `error` with advice if its cause is a common one. `host` is the server's name, or `None` for
    /// a client's certificate.
    fn explain(
        &self,
        error: Error,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&str>,
    ) -> Error {
        let (Error::InvalidCertificate(cause), Some(certificate)) = (&error, Certificate::parse(der)) else {
            return error;
        };
        let reissue = |defect: Defect| defect.explain(&certificate, None, host);
        let in_chain = |problem| TlsError(format!("an intermediate certificate of the other side {problem}"));
        let wrong_usage = if host.is_some() { Defect::NoServerAuth } else { Defect::NoClientAuth };
        let advice = match cause {
            _ if certificate.is_version_1() => reissue(Defect::Version1),
            CertificateError::NotValidForNameContext { .. } if !certificate.has_alt_names() => {
                reissue(Defect::NoAltNames)
            }
            CertificateError::InvalidPurposeContext { .. } if certificate.allows(purpose(host)) => {
                in_chain("has an extendedKeyUsage that excludes serverAuth or clientAuth")
            }
            CertificateError::InvalidPurposeContext { .. } => reissue(wrong_usage),
            CertificateError::ExpiredContext { time, .. } if certificate.is_valid_at(*time) => in_chain("has expired"),
            CertificateError::UnsupportedSignatureAlgorithmContext { .. } => reissue(Defect::SignatureAlgorithm),
            CertificateError::Other(_) if certificate.is_ca() && !self.file.vouches_for(der) => TlsError(
                "the other side's certificate is self-signed or is a CA certificate; to trust it, add it to the CA file".into(),
            ),
            CertificateError::Other(_) if !certificate.allows(purpose(host)) => reissue(wrong_usage),
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                let Some(issuer) = self.file.false_issuer([der].into_iter().chain(intermediates)) else {
                    return error;
                };
                TlsError(format!(
                    "the other side's certificate is issued under '{issuer}', which is in the CA file \
                     but is not a CA; a CA needs basicConstraints=CA:TRUE, and keyCertSign if it has a keyUsage"
                ))
            }
            _ => return error,
        };
        CertificateError::Other(OtherError(Arc::new(advice))).into()
    }
}

const fn purpose(host: Option<&str>) -> ObjectIdentifier {
    if host.is_some() { ID_KP_SERVER_AUTH } else { ID_KP_CLIENT_AUTH }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let unrevoked = self.file.unrevoked(certificate, intermediates)?;
        let verified = if self.is_pinned(certificate, ID_KP_SERVER_AUTH, now) {
            ParsedCertificate::try_from(certificate)
                .and_then(|parsed| verify_server_name(&parsed, name))
                .map(|()| ServerCertVerified::assertion())
        } else {
            self.servers.verify_server_cert(certificate, &unrevoked, name, ocsp_response, now)
        };
        verified.map_err(|error| self.explain(error, certificate, intermediates, Some(&name.to_str())))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let unrevoked = self.file.unrevoked(certificate, intermediates)?;
        let verified = if self.is_pinned(certificate, ID_KP_CLIENT_AUTH, now) {
            ParsedCertificate::try_from(certificate).map(|_| ClientCertVerified::assertion())
        } else {
            self.clients.verify_client_cert(certificate, &unrevoked, now)
        };
        verified.map_err(|error| self.explain(error, certificate, intermediates, None))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
        KeyPair, NameConstraints, date_time_ymd,
    };

    use super::*;

    /// A CA certificate for the host `db`, valid from 2020 to 2030.
    fn params(purposes: &[ExtendedKeyUsagePurpose]) -> CertificateParams {
        let mut params = CertificateParams::new(["db".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = purposes.to_vec();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params
    }

    fn self_signed(params: &CertificateParams) -> CertificateDer<'static> {
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn trusting(certificates: Vec<CertificateDer<'static>>) -> Verifier {
        #[allow(deprecated, reason = "the provider that `Credentials` uses")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Verifier::new(CaFile::new(certificates, &[], &provider).unwrap(), &provider).unwrap()
    }

    #[test]
    fn a_defect_of_an_intermediate_certificate_is_not_blamed_on_the_node() {
        let named = |name, mut params: CertificateParams| {
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let mut expired = params(&[]);
        expired.not_after = date_time_ymd(2021, 1, 1);
        let server_only = params(&[ExtendedKeyUsagePurpose::ServerAuth]);
        for (middle, expected) in [(expired, "has expired"), (server_only, "has an extendedKeyUsage")] {
            let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
            let root = named("root", params(&[]));
            let trusted = root.self_signed(&root_key).unwrap().der().clone();
            let middle = named("middle", middle);
            let intermediate = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap();
            let mut own = params(&[]);
            own.is_ca = IsCa::NoCa;
            let own = own.signed_by(&key, &Issuer::new(middle, middle_key)).unwrap();
            let verifier = trusting(vec![trusted]);
            let now = UnixTime::since_unix_epoch(Duration::from_hours(55 * 365 * 24));
            let error = verifier.verify_node(own.der(), &[intermediate.der().clone()], now).unwrap_err();
            let text = crate::socket::describe(&error);
            assert!(text.starts_with("an intermediate certificate") && text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_certificate_in_the_ca_file_is_accepted_only_for_its_names_dates_and_purposes() {
        let listed = self_signed(&params(&[]));
        let lookalike = self_signed(&params(&[]));
        let server_only = self_signed(&params(&[ExtendedKeyUsagePurpose::ServerAuth]));
        let client_only = self_signed(&params(&[ExtendedKeyUsagePurpose::ClientAuth]));
        let mut constrained = params(&[]);
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other".into())];
        constrained.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        let constrained = self_signed(&constrained);
        let trusted = vec![listed.clone(), server_only.clone(), client_only.clone(), constrained.clone()];
        let verifier = trusting(trusted);
        for (certificate, host, year, as_server, as_client) in [
            (&listed, "db", 2025, true, true),
            (&listed, "other", 2025, false, true),
            (&listed, "db", 2019, false, false),
            (&listed, "db", 2031, false, false),
            (&lookalike, "db", 2025, false, false),
            (&server_only, "db", 2025, true, false),
            (&client_only, "db", 2025, false, true),
            (&constrained, "db", 2025, false, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_hours((year - 1970) * 365 * 24));
            let server = verifier.verify_server_cert(certificate, &[], &host.try_into().unwrap(), &[], now);
            let client = verifier.verify_client_cert(certificate, &[], now);
            assert_eq!((server.is_ok(), client.is_ok()), (as_server, as_client), "{host} in {year}");
        }
    }
}
