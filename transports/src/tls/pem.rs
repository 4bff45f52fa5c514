//! Parses the files of certificates and keys.

use std::path::Path;

use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
    pem::{Error, PemObject},
};

use super::{certificate::Certificate, defect::quoted};
use crate::socket::TlsError;

pub(super) fn certificates(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(normalize(text).as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ if Certificate::parse(text).is_some() => Err(TlsError(format!(
            "{} is DER, not PEM; convert it with `openssl x509 -inform DER -in {} -out new.crt`",
            path.display(),
            quoted(path)
        ))),
        Ok(_) => Err(TlsError(format!("{} contains no PEM certificate", path.display()))),
        Err(Error::MissingSectionEnd { .. }) => {
            Err(TlsError(format!("{} is incomplete: a certificate has no END line", path.display())))
        }
        Err(error) => Err(TlsError(format!("{} is damaged: {error}", path.display()))),
    }
}

pub(super) fn revocation_lists(
    path: &Path,
    text: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let found: Result<_, _> =
        CertificateRevocationListDer::pem_slice_iter(normalize(text).as_bytes()).collect();
    found.map_err(|error| TlsError(format!("{} is damaged: {error}", path.display())))
}

pub(super) fn key(path: &Path, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(normalize(text).as_bytes()).map_err(|_| {
        let problem = format!("{} contains no private key in unencrypted PEM", path.display());
        if normalize(text).contains("ENCRYPTED") {
            return TlsError(format!(
                "{problem}; decrypt it with `openssl pkey -in {} -out new.key`",
                quoted(path)
            ));
        }
        TlsError(problem)
    })
}

/// Undoes what editors and `cat` do to PEM: byte order marks, UTF-16, indentation and a missing final newline. The
/// parser silently skips a block whose marker does not begin a line.
fn normalize(text: &[u8]) -> String {
    let ascii: String =
        text.iter().filter(|byte| (1..0x80).contains(*byte)).copied().map(char::from).collect();
    let separated = ascii.replace("----------BEGIN", "-----\n-----BEGIN");
    separated.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_file_is_called_incomplete() {
        let pem = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let error = certificates("node.crt".as_ref(), &pem.as_bytes()[..pem.len() / 2]).unwrap_err();
        assert_eq!(error.to_string(), "node.crt is incomplete: a certificate has no END line");
    }

    #[test]
    fn a_bundle_has_all_its_certificates_however_its_parts_were_saved() {
        let pem = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let marked = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        let forms: [Vec<u8>; 6] = [
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into(),
            pem.trim().into(),
            pem.replace('\n', "\r").into(),
            format!("\n{pem}").replace('\n', " \n  ").into(),
        ];
        for first in &forms {
            for second in &forms {
                assert_eq!(certificates("ca.crt".as_ref(), &[&first[..], second].concat()).unwrap().len(), 2);
            }
        }
    }
}
