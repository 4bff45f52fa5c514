//! The host names of certificates.

use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};

use crate::socket::TlsError;

/// Whether the first certificate of `chain` is valid for `host`.
pub(super) fn is_valid_for(chain: &[CertificateDer<'_>], host: &str) -> bool {
    let certificate = chain.first().and_then(|certificate| ParsedCertificate::try_from(certificate).ok());
    let (Some(certificate), Ok(name)) = (certificate, server_name(host)) else {
        return false;
    };
    verify_server_name(&certificate, &name).is_ok()
}

/// Parses a DNS name or an IP address, with or without brackets.
pub(super) fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(bare.to_owned())
        .map_err(|_| TlsError(format!("'{host}' is not a valid DNS name or IP address")))
}
