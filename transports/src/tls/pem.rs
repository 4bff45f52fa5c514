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

/// The certificates and revocation lists of a CA file.
pub(super) fn authorities(
    path: &Path,
    text: &[u8],
) -> Result<(Vec<CertificateDer<'static>>, Vec<CertificateRevocationListDer<'static>>), TlsError> {
    let normalized = normalize(text);
    // `certificates` has better advice for a file that is one certificate in DER.
    if Certificate::parse(text).is_none() {
        let checked = check_is_text(text).and_then(|()| check_blocks(&normalized));
        checked.map_err(|why| TlsError(format!("{} {why}", path.display())))?;
    }
    let lists: Result<_, _> = CertificateRevocationListDer::pem_slice_iter(normalized.as_bytes()).collect();
    let lists = lists.map_err(|error| TlsError(format!("{} is damaged: {error}", path.display())))?;
    Ok((certificates(path, text)?, lists))
}

/// The parser skips whatever is outside a block, so it would ignore a revocation list in another format.
fn check_is_text(text: &[u8]) -> Result<(), String> {
    /// Begins the identifier of a name's attribute, such as `CN`.
    const DER_NAME: &[u8] = b"\x06\x03\x55\x04";
    const UTF_16_DASHES: &[u8] = b"-\0-\0-";
    let find = |part: &[u8]| text.windows(part.len()).position(|window| window == part);
    if find(DER_NAME).is_some() {
        return Err("contains DER, not only PEM; remove that part, and append the output of \
                    `openssl crl -inform DER -in FILE` for a revocation list, or of \
                    `openssl x509 -inform DER -in FILE` for a certificate"
            .into());
    }
    // Any byte can be half of a character in UTF-16.
    if find(UTF_16_DASHES).is_some() {
        return Ok(());
    }
    // Some tools end a text with one NUL or with Ctrl-Z. A run of zeros is what a crash leaves of an append.
    let control = text.iter().position(|byte| matches!(byte, 0x01..=0x08 | 0x0e..=0x19));
    match control.or_else(|| find(&[0; 8])) {
        Some(offset) => Err(format!("contains binary data at byte {offset}; it must be PEM")),
        None => Ok(()),
    }
}

/// Fails for a block that the parser would skip or misread, unless it cannot affect whom the file trusts.
fn check_blocks(normalized: &str) -> Result<(), String> {
    let incomplete = |label, line| Err(format!("is incomplete: a block '{label}' has no {line} line"));
    let mut open = None;
    for line in normalized.lines() {
        let marker = |prefix| Some(line.strip_prefix(prefix)?.split('-').next()?.trim());
        match (open, marker("-----BEGIN"), marker("-----END")) {
            (Some(label), _, Some(ended)) if label == ended => open = None,
            (None, _, Some(label)) => return incomplete(label, "BEGIN"),
            (None, Some(label), _) if line != format!("-----BEGIN {label}-----") => {
                return Err("is damaged: a BEGIN line is malformed, or no line break follows it".into());
            }
            (None, Some(label), _) => {
                check_label(label)?;
                open = Some(label);
            }
            (None, None, None) if begins_encoded_der(line) => {
                return Err("is incomplete: it contains base64 without a BEGIN line".into());
            }
            (_, None, None) => {}
            (Some(label), _, _) => return incomplete(label, "END"),
        }
    }
    open.map_or(Ok(()), |label| incomplete(label, "END"))
}

fn check_label(label: &str) -> Result<(), String> {
    // One file may also serve as the certificate and the key.
    let is_unrelated = ["KEY", "PARAMETERS", "REQUEST"].iter().any(|end| label.ends_with(end));
    let advice = match label {
        "CERTIFICATE" | "X509 CRL" => return Ok(()),
        _ if is_unrelated => return Ok(()),
        "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => "convert it with `openssl x509 -in FILE`",
        "PKCS7" => "convert it with `openssl pkcs7 -print_certs -in FILE`",
        _ => "remove it",
    };
    Err(format!("contains a block '{label}', but only 'CERTIFICATE' and 'X509 CRL' are supported; {advice}"))
}

/// In base64, a DER sequence of 128 bytes or more begins with `MI`.
fn begins_encoded_der(line: &str) -> bool {
    let is_base64 = line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    line.starts_with("MI") && line.len() >= 64 && is_base64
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
