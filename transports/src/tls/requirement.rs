//! What the other sides require of this side's certificate.

use std::{path::Path, time::SystemTime};

use rustls::{
    CertificateError, Error,
    pki_types::{CertificateDer, UnixTime},
};
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};

use super::{certificate::Certificate, defect::Defect, names::is_valid_for, verifier::Verifier};
use crate::socket::{TlsError, describe};

/// The more specific ones come first, because the first that fails is reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requirement {
    Version3,
    Dates,
    ServerAuth,
    ClientAuth,
    /// The name that other nodes verify.
    NodeName(String),
    /// The whole verification by a node that has the same CAs.
    Trust,
    /// A name that only clients verify.
    Host(String),
}

/// A certificate with its intermediate certificates, and the CAs that were loaded with it.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) chain: &'a [CertificateDer<'static>],
    pub(super) verifier: Option<&'a Verifier>,
    /// The certificate's and the key's.
    pub(super) files: (&'a Path, &'a Path),
}

impl Requirement {
    pub(super) fn check(&self, Subject { chain, verifier, files }: Subject<'_>) -> Result<(), TlsError> {
        let Some((der, intermediates)) = chain.split_first() else { return Ok(()) };
        let fail = |problem: &str| Err(TlsError(format!("{} {problem}", files.0.display())));
        let Some(certificate) = Certificate::parse(der) else { return fail("is malformed") };
        let reissue = |defect: Defect, host| Err(defect.explain(&certificate, Some(files), Some(host)));
        let now = UnixTime::now();
        match self {
            Self::Version3 if certificate.is_version_1() => reissue(Defect::Version1, "HOST"),
            Self::Dates if !certificate.is_valid_at(now) => {
                let has_expired = certificate.expiry() < SystemTime::now();
                let problem = if has_expired { "has expired" } else { "is not valid yet" };
                fail(&format!(
                    "{problem}: it is valid {}; renew it, or correct the clock",
                    certificate.validity()
                ))
            }
            Self::ServerAuth if !certificate.allows(ID_KP_SERVER_AUTH) => {
                reissue(Defect::NoServerAuth, "HOST")
            }
            Self::ClientAuth if !certificate.allows(ID_KP_CLIENT_AUTH) => {
                reissue(Defect::NoClientAuth, "HOST")
            }
            Self::NodeName(name) | Self::Host(name) if !is_valid_for(chain, name) => {
                match Defect::of_server(&certificate) {
                    Some(defect) => reissue(defect, name),
                    None => fail(&format!(
                        "is not valid for '{name}'; reissue it with that name in its subjectAltName"
                    )),
                }
            }
            Self::Trust => match verifier.map_or(Ok(()), |it| it.verify_node(der, intermediates, now)) {
                Ok(()) => Ok(()),
                Err(Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                )) => fail(
                    "is not signed by a trusted CA; append its intermediate certificates, or add its CA to the CA file of \
                     every node",
                ),
                Err(Error::InvalidCertificate(CertificateError::Revoked)) => fail(
                    "is on a revocation list in the CA file, or its CA is; issue a new certificate, or remove this node",
                ),
                Err(error) => {
                    fail(&format!("fails verification; another node would report: {}", describe(&error)))
                }
            },
            _ => Ok(()),
        }
    }
}
