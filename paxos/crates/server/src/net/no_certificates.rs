//! Replaces `certificates.rs` when the `tls` feature is off.

use std::{convert::Infallible, io, ops::Range, path::PathBuf, sync::Mutex, time::SystemTime};

use paxos::{alarm::AlarmKind, internal::SmallMap};
use paxos_transports::{
    client::{ClientConfig, ServerConfig},
    tcp::{Security, Stream},
};
use tokio::net::TcpStream;

/// TLS is not built in.
#[derive(Debug, thiserror::Error)]
#[error("TLS is not built into this program; build it with the cargo feature tls")]
pub struct CertificateError;

/// An uninhabited type, because TLS is not built in.
#[derive(Clone, Debug)]
pub struct Certificates(Infallible);

impl Certificates {
    /// Always fails.
    pub fn from_files(_: Option<(PathBuf, PathBuf)>, _: Option<PathBuf>) -> Result<Self, CertificateError> {
        Err(CertificateError)
    }
}

impl Certificates {
    /// Why the files are not in use, and why peers reject the certificate that is.
    pub(super) fn problems(&self) -> &Mutex<SmallMap<AlarmKind, String>> {
        match self.0 {}
    }

    pub(super) fn validity_periods(&self) -> Vec<Range<SystemTime>> {
        match self.0 {}
    }

    pub(super) fn authority_validity_periods(&self) -> Vec<Range<SystemTime>> {
        match self.0 {}
    }

    pub(crate) fn secure_server(&self, _: ServerConfig) -> Result<ServerConfig, CertificateError> {
        match self.0 {}
    }

    pub(crate) fn secure_client(
        &self,
        _: ClientConfig,
        _: Option<String>,
    ) -> Result<ClientConfig, CertificateError> {
        match self.0 {}
    }

    pub(super) fn candidates(&self) -> Result<Vec<Self>, CertificateError> {
        match self.0 {}
    }

    pub(super) fn adopt(&self, _: &Self) {
        match self.0 {}
    }

    pub(crate) fn require_host(&self, _: &str) -> Result<(), CertificateError> {
        match self.0 {}
    }

    pub(crate) fn is_valid_for(&self, _: &str) -> bool {
        match self.0 {}
    }

    pub(crate) fn check_for_nodes(&self) -> Result<(), CertificateError> {
        match self.0 {}
    }

    /// Whether there is a certificate to present.
    pub fn can_serve(&self) -> bool {
        match self.0 {}
    }

    /// Whether there are also CAs with which to verify clients.
    pub fn can_verify_clients(&self) -> bool {
        match self.0 {}
    }

    /// Mutual TLS between nodes, whose certificates must be valid for `name`.
    pub(crate) fn security(&self, _: Option<String>, _: bool) -> Result<Security, CertificateError> {
        match self.0 {}
    }

    /// Performs the server handshake. With `client_auth`, the client must present a certificate.
    pub async fn accept(&self, _: TcpStream, _: bool) -> io::Result<Stream> {
        match self.0 {}
    }

    pub(super) async fn accept_with_alpn(&self, _: TcpStream, _: bool, _: &[&str]) -> io::Result<Stream> {
        match self.0 {}
    }

    /// Performs the client handshake.
    pub async fn connect(&self, _: TcpStream, _: &str) -> io::Result<Stream> {
        match self.0 {}
    }

    /// Reads the files again, and returns whether they changed.
    pub fn reload(&self) -> Result<bool, CertificateError> {
        match self.0 {}
    }

    /// When the CA certificate expires.
    pub fn authority_expiry(&self) -> Option<SystemTime> {
        match self.0 {}
    }

    /// Fails if clients that verify host names would reject the certificate.
    pub(crate) fn check_for_server(&self, _: &str) -> Result<(), CertificateError> {
        match self.0 {}
    }

    /// When the certificate expires.
    pub fn expiry(&self) -> Option<SystemTime> {
        match self.0 {}
    }
}
