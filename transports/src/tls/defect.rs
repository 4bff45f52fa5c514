//! Common reasons why a certificate made with OpenSSL is rejected, and the commands that fix them.

use std::{net::IpAddr, path::Path};

use super::{TlsError, certificate::Certificate};

/// A defect that can be fixed by reissuing the certificate with the same subject and key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Defect {
    Version1,
    NoAltNames,
    NoServerAuth,
    NoClientAuth,
    SignatureAlgorithm,
}

impl Defect {
    /// The defect, if any, that makes every client built on this library reject this server certificate.
    pub(super) fn of_server(certificate: &Certificate) -> Option<Self> {
        if certificate.is_version_1() {
            return Some(Self::Version1);
        }
        (!certificate.has_alt_names()).then_some(Self::NoAltNames)
    }

    /// Describes the defect and its fix. For a local certificate, `files` holds the paths of the certificate
    /// and its key. For a server's certificate, `host` is the server's name.
    pub(super) fn explain(
        self,
        certificate: &Certificate,
        files: Option<(&Path, &Path)>,
        host: Option<&str>,
    ) -> TlsError {
        let alt_name = host.map(|host| host.trim_matches(['[', ']'])).map(|host| {
            format!("subjectAltName={}:{host}", if host.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" })
        });
        let both_usages = Some("extendedKeyUsage=serverAuth,clientAuth".into());
        let (problem, extension) = match self {
            Self::Version1 => (
                "is X.509 version 1, but verification requires version 3",
                alt_name.or(Some("basicConstraints=CA:FALSE".into())),
            ),
            Self::NoAltNames => {
                ("has no subjectAltName, and the common name is not used as a host name", alt_name)
            }
            Self::NoServerAuth => ("has an extendedKeyUsage that excludes serverAuth", both_usages),
            Self::NoClientAuth => ("has an extendedKeyUsage that excludes clientAuth", both_usages),
            Self::SignatureAlgorithm => ("is signed with an unsupported algorithm, such as SHA-1", None),
        };
        let name =
            files.map_or("the other side's certificate".into(), |(path, _)| path.display().to_string());
        let (path, key) = files.unwrap_or((Path::new("old.crt"), Path::new("old.key")));
        let path = quoted(path);
        let key = quoted(key);
        let (request, input) = if certificate.is_issued_by(certificate) {
            (String::new(), format!("-in {path} -signkey {key}"))
        } else {
            // `-copy_extensions` requires OpenSSL 3, so omit it for a version 1 certificate, which has no
            // extensions.
            let copy = if certificate.is_version_1() { "" } else { " -copy_extensions copy" };
            (
                format!("openssl x509 -x509toreq -in {path} -signkey {key}{copy} -out new.csr && "),
                format!("-req -in new.csr{copy} -CA ca.crt -CAkey ca.key -CAcreateserial"),
            )
        };
        let mut sign = format!("openssl x509 {input} -sha256 -days 365 -out new.crt");
        if let Some(extension) = extension {
            sign = format!("echo {extension} | {sign} -extfile /dev/stdin");
        }
        TlsError(format!("{name} {problem}; reissue it with `{request}{sign}`"))
    }
}

/// `path` as one word of a shell command.
pub(super) fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    if path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        return path;
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}
