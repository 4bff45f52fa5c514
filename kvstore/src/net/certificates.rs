//! Certificates loaded from PEM files.

use std::{io, path::PathBuf, time::SystemTime};

use paxos_transports::{
    tcp::{Security, Stream},
    tls::{Callers, CredentialFiles, Credentials},
};
use tokio::net::TcpStream;

/// Why a certificate or key file cannot be used.
pub type CertificateError = paxos_transports::tls::TlsError;

/// A certificate with its private key, and the CAs to trust. Clones share their state.
#[derive(Clone, Debug)]
pub struct Certificates(Credentials);

impl Certificates {
    /// Reads a certificate and its key, the CAs to trust, or both.
    pub fn from_files(
        certificate: Option<(PathBuf, PathBuf)>,
        authorities: Option<PathBuf>,
    ) -> Result<Self, CertificateError> {
        let files = CredentialFiles { certificate, authorities };
        Credentials::load(files).map(Self)
    }

    pub(crate) fn can_serve(&self) -> bool {
        self.0.can_accept(Callers::All)
    }

    pub(super) fn can_verify_clients(&self) -> bool {
        self.0.can_accept(Callers::Certified)
    }

    pub(super) fn security(
        &self,
        name: Option<String>,
        is_required: bool,
    ) -> Result<Security, CertificateError> {
        Security::tls(self.0.clone(), name, is_required)
    }

    pub(super) async fn accept(&self, socket: TcpStream, client_auth: bool) -> io::Result<Stream> {
        let callers = if client_auth { Callers::Certified } else { Callers::All };
        self.0.accept(socket, callers).await
    }

    /// Performs the client handshake. The server's certificate must be valid for `host`.
    pub(super) async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        self.0.connect(socket, host).await
    }

    /// Reads the files again, and returns whether they changed.
    pub(super) fn reload(&self) -> Result<bool, CertificateError> {
        self.0.reload()
    }

    pub(super) fn expiry(&self) -> Option<SystemTime> {
        self.0.expiry()
    }

    pub(super) fn authority_expiry(&self) -> Option<SystemTime> {
        self.0.authority_expiry()
    }

    /// Fails if clients that verify host names would reject the certificate, whatever the name.
    pub(crate) fn check_for_server(&self, host: &str) -> Result<(), CertificateError> {
        self.0.check_for_server(host)
    }
}
