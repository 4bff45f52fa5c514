//! TLS for TCP connections, using rustls: between [nodes](crate::tcp::Security), for
//! [clients](crate::client), and for a program's other listeners.
//!
//! [`Credentials`] are loaded from PEM files and can be reloaded while in use. A reload affects only new
//! connections.
//!
//! The other side's certificate must be X.509 version 3, and either chain to a CA in the CA file or be in
//! that file itself. The revocation lists in that file apply to the whole chain. A server's certificate must
//! also list the host in its `subjectAltName`. For the usual defects, the error includes the `openssl`
//! command that reissues the certificate.

mod ca_file;
mod certificate;
pub(crate) mod credentials;
mod defect;
mod mutual;
mod names;
mod pem;
mod requirement;
mod signed;
mod verifier;

pub use self::credentials::{Callers, CredentialFiles, Credentials};
pub(crate) use self::{mutual::MutualTls, requirement::Requirement};
pub use crate::socket::TlsError;
