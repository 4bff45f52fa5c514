//! TLS: for Redis' clients, for HTTP and for the nodes among themselves.
//!
//! A process has one set of [`Certificates`], whatever it does with them: what it shows to others, and whom it trusts. A node
//! reads them again when their files change.

#[cfg(feature = "tls")]
mod certificates;
#[cfg(not(feature = "tls"))]
#[path = "absent.rs"]
mod certificates;
mod doors;
mod watch;

use std::{path::PathBuf, sync::OnceLock};

use clap::{Args, ValueEnum};
use paxos_transports::tcp::Security;

pub use self::{
    certificates::Certificates,
    doors::{Door, Doors, Guest},
    watch::{NodeTls, watch},
};

/// What begins the address of a server that speaks TLS.
pub const SCHEME: &str = "rediss://";

/// Where a process has its certificates.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificates and login")]
pub struct CertificateOptions {
    /// TLS: the certificate that this program shows to others, in PEM, with those between it and its authority. A node reads
    /// it again when it changes
    #[arg(id = "tls-cert", long = "tls-cert", env = "KVSTORE_TLS_CERT", value_name = "FILE", global = true)]
    pub certificate: Option<PathBuf>,
    /// TLS: the private key of --tls-cert, in PEM
    #[arg(id = "tls-key", long = "tls-key", env = "KVSTORE_TLS_KEY", value_name = "FILE", global = true)]
    pub key: Option<PathBuf>,
    /// TLS: the authorities whose certificates this program accepts from others, in PEM
    #[arg(id = "tls-ca", long = "tls-ca", env = "KVSTORE_TLS_CA", value_name = "FILE", global = true)]
    pub authorities: Option<PathBuf>,
}

static OWN: OnceLock<Certificates> = OnceLock::new();

/// This process's certificates, if it was given some.
pub fn own() -> Option<&'static Certificates> {
    OWN.get()
}

/// Whether this process knows which authorities to trust.
pub(crate) fn can_check_others() -> bool {
    own().is_some_and(Certificates::can_check_clients)
}

/// Gives this process its certificates, once; nothing if there are none.
///
/// # Errors
///
/// They cannot be used; the text says what to do.
pub fn install(options: &CertificateOptions) -> Result<(), String> {
    let pair = match (&options.certificate, &options.key) {
        (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
        (None, None) if options.authorities.is_none() => return Ok(()),
        (None, None) => None,
        (Some(_), None) => return Err("--tls-cert needs --tls-key, the certificate's private key".into()),
        (None, Some(_)) => return Err("--tls-key needs --tls-cert, the key's certificate".into()),
    };
    let certificates = Certificates::load(pair, options.authorities.clone())?;
    let _ = OWN.set(certificates);
    Ok(())
}

/// What a node does with its certificates.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsOptions {
    /// Where to serve Redis clients with TLS, host:port, beside --resp or in its place (--resp off)
    #[arg(id = "tls-resp", long = "tls-resp", env = "KVSTORE_TLS_RESP", value_name = "HOST:PORT")]
    pub resp: Option<String>,
    /// Where to serve HTTP with TLS, host:port, beside --http or in its place (--http off)
    #[arg(id = "tls-http", long = "tls-http", env = "KVSTORE_TLS_HTTP", value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Redis clients at --tls-resp must show a certificate from --tls-ca
    #[arg(id = "tls-client-auth", long = "tls-client-auth", env = "KVSTORE_TLS_CLIENT_AUTH")]
    pub client_auth: bool,
    /// TLS among the nodes, where both sides show a certificate from --tls-ca. prefer: where the other node speaks it. A
    /// running cluster is changed over in two rounds, one node after the other: all to prefer, then all to require
    #[arg(id = "tls-peers", long = "tls-peers", env = "KVSTORE_TLS_PEERS", value_enum, default_value_t)]
    pub peers: Peers,
    /// The name that every node's certificate is for: then no other certificate from --tls-ca makes a node [default: that of a
    /// node which is called is for its host, and whoever calls may have any]
    #[arg(id = "tls-peer-name", long = "tls-peer-name", env = "KVSTORE_TLS_PEER_NAME", value_name = "NAME")]
    pub peer_name: Option<String>,
}

/// How nodes talk to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Peers {
    /// In the clear.
    #[default]
    Off,
    /// With TLS where the other node speaks it.
    Prefer,
    /// With TLS only.
    Require,
}

impl TlsOptions {
    /// How this node reaches the others, and they reach it.
    ///
    /// # Errors
    ///
    /// A flag needs another one that is missing.
    pub fn security(&self) -> Result<Security, String> {
        let own = own();
        let needs = |flag: &str| {
            format!("{flag} needs --tls-cert and --tls-key; 'kvstore certs' makes some for trying out")
        };
        for (flag, is_given) in [("--tls-resp", self.resp.is_some()), ("--tls-http", self.http.is_some())] {
            if is_given && !own.is_some_and(Certificates::can_serve) {
                return Err(needs(flag));
            }
        }
        if self.client_auth && !can_check_others() {
            return Err(
                "--tls-client-auth needs --tls-ca, the authorities that clients' certificates are from"
                    .into(),
            );
        }
        if self.client_auth && self.resp.is_none() {
            return Err("--tls-client-auth needs --tls-resp: clients at --resp show no certificate".into());
        }
        if self.peer_name.is_some() && self.peers == Peers::Off {
            return Err("--tls-peer-name needs --tls-peers prefer or require".into());
        }
        if self.peers == Peers::Off {
            return Ok(Security::default());
        }
        let own = own.ok_or_else(|| needs("--tls-peers"))?;
        own.security(self.peer_name.clone(), self.peers == Peers::Require)
            .map_err(|why| format!("--tls-peers needs --tls-cert, --tls-key and --tls-ca: {why}"))
    }
}
