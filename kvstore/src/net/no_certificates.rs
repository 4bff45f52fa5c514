//! Replaces `certificates.rs` when the `tls` feature is off.

use std::{io, path::PathBuf, time::SystemTime};

use paxos_transports::tcp::{Security, Stream};
use tokio::net::TcpStream;

/// TLS is not built in.
#[derive(Debug, thiserror::Error)]
#[error("TLS is not built into this program; build it with: cargo build -p kvstore --features tls")]
pub struct CertificateError;

/// An uninhabited type, because TLS is not built in.
#[derive(Clone, Debug)]
pub enum Certificates {}

impl Certificates {
    /// Always fails.
    pub fn from_files(_: Option<(PathBuf, PathBuf)>, _: Option<PathBuf>) -> Result<Self, CertificateError> {
        Err(CertificateError)
    }

    pub(crate) fn can_serve(&self) -> bool {
        match *self {}
    }

    pub(super) fn can_verify_clients(&self) -> bool {
        match *self {}
    }

    pub(super) fn security(&self, _: Option<String>, _: bool) -> Result<Security, CertificateError> {
        match *self {}
    }

    pub(super) async fn accept(&self, _: TcpStream, _: bool) -> io::Result<Stream> {
        match *self {}
    }

    pub(super) async fn connect(&self, _: TcpStream, _: &str) -> io::Result<Stream> {
        match *self {}
    }

    pub(super) fn reload(&self) -> Result<bool, CertificateError> {
        match *self {}
    }

    pub(super) fn authority_expiry(&self) -> Option<SystemTime> {
        match *self {}
    }

    pub(crate) fn check_for_server(&self, _: &str) -> Result<(), CertificateError> {
        match *self {}
    }

    pub(super) fn expiry(&self) -> Option<SystemTime> {
        match *self {}
    }
}
