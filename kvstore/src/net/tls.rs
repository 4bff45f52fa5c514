//! The process's certificates, and what a node uses them for.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use paxos_server::{Certificates, PeerTls};

static CERTIFICATES: OnceLock<Certificates> = OnceLock::new();
static IS_DEFAULT: AtomicBool = AtomicBool::new(false);

/// Sets the certificates for all TLS connections of this process. Only the first call has an effect.
pub fn install_certificates(certificates: Certificates) {
    let _ = CERTIFICATES.set(certificates);
}

/// The certificates of this process, if any are installed.
pub(crate) fn certificates() -> Option<&'static Certificates> {
    CERTIFICATES.get()
}

/// Makes `host:port` mean TLS if this process has certificates. That is for subcommands: a node calls the plaintext ports of
/// other nodes by such addresses.
pub(crate) fn use_tls_by_default() {
    IS_DEFAULT.store(certificates().is_some(), Relaxed);
}

/// Whether an address without a scheme means TLS.
pub(super) fn is_default() -> bool {
    IS_DEFAULT.load(Relaxed)
}

/// Whether this process can verify client certificates.
pub(crate) fn has_ca() -> bool {
    certificates().is_some_and(Certificates::can_verify_clients)
}

/// Where a node uses TLS. By default, that is only between nodes, and only if certificates are installed.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TlsConfig {
    /// The TLS listener for Redis clients, as `host:port`.
    pub resp: Option<String>,
    /// The HTTPS listener, as `host:port`.
    pub http: Option<String>,
    /// Whether Redis clients must present a certificate from a trusted CA. There is then no plaintext
    /// [listener](crate::node::Config::resp) by default, because its clients present none.
    pub client_auth: bool,
    /// Mutual TLS between nodes. By default it is required if certificates are installed.
    pub peers: Option<PeerTls>,
    /// A name that every node's certificate must be valid for. The default is `kvstore-node`.
    pub peer_name: Option<String>,
}

/// A [`TlsConfig`] that is inconsistent, or that needs certificates which are not installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsConfigError {
    #[error("{0} needs --tls-cert and --tls-key; 'kvstore certs' creates test certificates")]
    NoCertificate(&'static str),
    #[error("--tls-client-auth needs --tls-ca, the CAs that issue client certificates")]
    ClientAuthWithoutCa,
    #[error("--tls-client-auth needs --tls-resp: clients of --resp present no certificate")]
    ClientAuthWithoutListener,
}

impl TlsConfig {
    /// Validates the settings for clients against the installed certificates.
    pub(crate) fn check_listeners(&self) -> Result<(), TlsConfigError> {
        for (flag, listener) in [("--tls-resp", &self.resp), ("--tls-http", &self.http)] {
            if listener.is_some() && !certificates().is_some_and(Certificates::can_serve) {
                return Err(TlsConfigError::NoCertificate(flag));
            }
        }
        match self.client_auth {
            true if !has_ca() => Err(TlsConfigError::ClientAuthWithoutCa),
            true if self.resp.is_none() => Err(TlsConfigError::ClientAuthWithoutListener),
            _ => Ok(()),
        }
    }
}
