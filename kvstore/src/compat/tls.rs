use std::{io, net::SocketAddr, path::PathBuf};

use clap::Args;
pub use paxos_server::net::ListenerKind as Door;
use paxos_transports::tcp::Security;

pub use crate::{
    cli::credentials::TlsOptions,
    net::{
        Certificates, PeerTls as Peers, address::TLS_SCHEME as SCHEME, node_tls::NodeTls,
        tls::certificates as own,
    },
};

pub type Doors = crate::net::Listeners;
pub type Guest = paxos_server::net::Incoming;

#[deprecated = "use `kvstore::net`"]
pub fn install(options: &CertificateOptions) -> Result<(), String> {
    let pair = match options.clone() {
        CertificateOptions { certificate: None, key: None, authorities: None } => return Ok(()),
        CertificateOptions { certificate: Some(_), key: None, .. } => {
            return Err("--tls-cert needs --tls-key, its private key".into());
        }
        CertificateOptions { certificate: None, key: Some(_), .. } => {
            return Err("--tls-key needs --tls-cert, its certificate".into());
        }
        CertificateOptions { certificate, key, .. } => certificate.zip(key),
    };
    let loaded = Certificates::from_files(pair, options.authorities.clone());
    loaded.map(crate::net::install_certificates).map_err(|error| error.to_string())
}

/// The certificate files of a client or a node.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificates and login")]
pub struct CertificateOptions {
    /// The certificate to present, in PEM, including intermediate certificates. A node reloads it when the
    /// file changes
    #[arg(id = "tls-cert", long, env = "KVSTORE_TLS_CERT", value_name = "FILE", global = true)]
    pub certificate: Option<PathBuf>,
    /// The private key of --tls-cert, in PEM
    #[arg(id = "tls-key", long, env = "KVSTORE_TLS_KEY", value_name = "FILE", global = true)]
    pub key: Option<PathBuf>,
    /// The certificate authorities (CAs) to trust, in PEM
    #[arg(id = "tls-ca", long, env = "KVSTORE_TLS_CA", value_name = "FILE", global = true)]
    pub authorities: Option<PathBuf>,
}

#[doc(hidden)]
impl TlsOptions {
    #[deprecated = "set `node::Config::tls`"]
    pub fn security(&self) -> Result<Security, String> {
        self.config().security().map_err(|error| error.to_string())
    }
}

#[doc(hidden)]
impl NodeTls {
    pub fn turn_away(&self, peer: SocketAddr, why: &io::Error) {
        self.record_failed_handshake(peer, why);
    }
}

pub async fn watch(_node: std::sync::Arc<impl AsRef<NodeTls>>) {
    if let Some(certificates) = own() {
        certificates.keep_current().await;
    }
}
