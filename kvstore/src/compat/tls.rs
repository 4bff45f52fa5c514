use std::{io, net::SocketAddr, path::PathBuf};

use paxos_transports::tcp::{Security, Stream};

pub use crate::{
    cli::credentials::{CertificateOptions, TlsOptions},
    net::{
        Certificates, PeerTls as Peers, address::TLS_SCHEME as SCHEME, node_tls::NodeTls,
        socket::ListenerKind as Door, tls::certificates as own,
    },
};

pub type Doors = crate::net::listener::Listeners;
pub type Guest = crate::net::listener::Incoming;

#[deprecated = "use `kvstore::net`"]
pub fn install(options: &CertificateOptions) -> Result<(), String> {
    options.install().map_err(|error| error.to_string())
}

#[doc(hidden)]
impl Certificates {
    #[deprecated = "use `from_files`"]
    pub fn load(pair: Option<(PathBuf, PathBuf)>, authorities: Option<PathBuf>) -> Result<Self, String> {
        Self::from_files(pair, authorities).map_err(|error| error.to_string())
    }
}

#[doc(hidden)]
impl TlsOptions {
    #[deprecated = "set `node::Config::tls`"]
    pub fn security(&self) -> Result<Security, String> {
        self.config().security().map_err(|error| error.to_string())
    }
}

#[doc(hidden)]
impl Guest {
    pub fn door(&self) -> Door {
        self.kind()
    }

    pub fn turn_away(&self, why: &[u8]) {
        self.reject(why);
    }

    pub async fn enter(self) -> io::Result<Stream> {
        self.handshake().await
    }
}

#[doc(hidden)]
impl NodeTls {
    pub fn turn_away(&self, peer: SocketAddr, why: &io::Error) {
        self.record_failed_handshake(peer, why);
    }
}

pub async fn watch(node: std::sync::Arc<impl AsRef<NodeTls>>) {
    crate::net::reload_certificates((*node).as_ref()).await;
}
