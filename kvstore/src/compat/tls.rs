use std::{io, net::SocketAddr, path::PathBuf};

use clap::Args;
pub use paxos_server::net::ListenerKind as Door;
use paxos_transports::tcp::Security;

use crate::net::TlsConfig;
pub use crate::net::{
    Certificates, PeerTls as Peers, address::TLS_SCHEME as SCHEME, node_tls::NodeTls,
    tls::certificates as own,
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

/// The TLS flags of `serve`.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsOptions {
    /// The TLS listener for Redis clients, in addition to --resp or instead of it (--resp off)
    #[arg(id = "tls-resp", long, env = "KVSTORE_TLS_RESP", value_name = "HOST:PORT")]
    pub resp: Option<String>,
    /// The HTTPS listener, in addition to --http or instead of it (--http off)
    #[arg(id = "tls-http", long, env = "KVSTORE_TLS_HTTP", value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Require clients of --tls-resp to present a certificate issued by --tls-ca
    #[arg(id = "tls-client-auth", long, env = "KVSTORE_TLS_CLIENT_AUTH")]
    pub client_auth: bool,
    /// Mutual TLS between nodes, with certificates issued by --tls-ca. To enable it in a running cluster,
    /// restart each node with prefer, then each node with require
    #[arg(
        id = "tls-peers",
        long,
        env = "KVSTORE_TLS_PEERS",
        value_name = "MODE",
        value_enum,
        default_value_t
    )]
    pub peers: Peers,
    /// A name that every node's certificate must be valid for, so that other certificates from --tls-ca
    /// cannot act as nodes [default: check the host name on outgoing connections only]
    #[arg(id = "tls-peer-name", long, env = "KVSTORE_TLS_PEER_NAME", value_name = "NAME")]
    pub peer_name: Option<String>,
}

#[doc(hidden)]
impl TlsOptions {
    #[deprecated = "set `node::Config::tls`"]
    pub fn security(&self) -> Result<Security, String> {
        let Self { resp, http, client_auth, peers, peer_name } = self.clone();
        TlsConfig { resp, http, client_auth, peers, peer_name }.security().map_err(|error| error.to_string())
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
