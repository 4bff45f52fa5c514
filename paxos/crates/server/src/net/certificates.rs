//! Certificates loaded from PEM files.

use std::{
    io,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::SystemTime,
};

use paxos::{alarm::AlarmKind, internal::SmallMap};
use paxos_transports::{
    client::{ClientConfig, ServerConfig},
    internal::Renewal as _,
    tcp::{Security, Stream},
    tls::{Callers, CredentialFiles, Credentials},
};
use tokio::net::TcpStream;

/// Why a certificate or key file cannot be used.
pub type CertificateError = paxos_transports::tls::TlsError;

/// A certificate with its private key, and the CAs to trust. Clones share their state.
#[derive(Clone, Debug)]
pub struct Certificates(Credentials, Arc<Mutex<SmallMap<AlarmKind, String>>>);

impl Certificates {
    /// Reads a certificate and its key, the CAs to trust, or both.
    pub fn from_files(
        certificate: Option<(PathBuf, PathBuf)>,
        authorities: Option<PathBuf>,
    ) -> Result<Self, CertificateError> {
        let files = CredentialFiles { certificate, authorities };
        Ok(Self(Credentials::load(files)?, Arc::default()))
    }
}

impl Certificates {
    /// Why the files are not in use, and why peers reject the certificate that is.
    pub(super) fn problems(&self) -> &Mutex<SmallMap<AlarmKind, String>> {
        &self.1
    }

    pub(super) fn validity_periods(&self) -> Vec<Range<SystemTime>> {
        self.0.validity_periods()
    }

    pub(super) fn authority_validity_periods(&self) -> Vec<Range<SystemTime>> {
        self.0.authority_validity_periods()
    }

    pub(crate) fn secure_server(&self, config: ServerConfig) -> Result<ServerConfig, CertificateError> {
        config.with_tls(self.0.clone())
    }

    pub(crate) fn secure_client(
        &self,
        config: ClientConfig,
        node_name: Option<String>,
    ) -> Result<ClientConfig, CertificateError> {
        config.with_tls(self.0.clone(), node_name)
    }

    pub(super) fn candidates(&self) -> Result<Vec<Self>, CertificateError> {
        Ok(self.0.candidates()?.into_iter().map(|it| Self(it, Arc::default())).collect())
    }

    pub(super) fn adopt(&self, candidate: &Self) {
        self.0.adopt(&candidate.0);
    }

    pub(crate) fn require_host(&self, host: &str) -> Result<(), CertificateError> {
        self.0.require_host(host)
    }

    pub(crate) fn is_valid_for(&self, name: &str) -> bool {
        self.0.is_valid_for(name)
    }

    pub(crate) fn check_for_nodes(&self) -> Result<(), CertificateError> {
        self.0.check_for_nodes()
    }

    /// Whether there is a certificate to present.
    pub fn can_serve(&self) -> bool {
        self.0.can_accept(Callers::All)
    }

    /// Whether there are also CAs with which to verify clients.
    pub fn can_verify_clients(&self) -> bool {
        self.0.can_accept(Callers::Certified)
    }

    /// Mutual TLS between nodes, whose certificates must be valid for `name`.
    pub(crate) fn security(
        &self,
        name: Option<String>,
        is_required: bool,
    ) -> Result<Security, CertificateError> {
        Security::tls(self.0.clone(), name, is_required)
    }

    /// Performs the server handshake. With `client_auth`, the client must present a certificate.
    pub async fn accept(&self, socket: TcpStream, client_auth: bool) -> io::Result<Stream> {
        self.accept_with_alpn(socket, client_auth, &[]).await
    }

    pub(super) async fn accept_with_alpn(
        &self,
        socket: TcpStream,
        client_auth: bool,
        protocols: &[&str],
    ) -> io::Result<Stream> {
        let callers = if client_auth { Callers::Certified } else { Callers::All };
        self.0.accept_with_alpn(socket, callers, protocols).await
    }

    /// Performs the client handshake. The server's certificate must be valid for `host`.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        self.0.connect(socket, host).await
    }

    /// Reads the files again, and returns whether they changed.
    pub fn reload(&self) -> Result<bool, CertificateError> {
        self.0.reload()
    }

    /// When the certificate expires.
    pub fn expiry(&self) -> Option<SystemTime> {
        self.0.expiry()
    }

    /// When the CA certificate expires.
    pub fn authority_expiry(&self) -> Option<SystemTime> {
        self.0.authority_expiry()
    }

    /// Fails if clients that verify host names would reject the certificate, whatever the name.
    pub(crate) fn check_for_server(&self, host: &str) -> Result<(), CertificateError> {
        self.0.check_for_server(host)
    }
}
