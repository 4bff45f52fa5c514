//! The flags for certificates, TLS and logging in.

use std::path::PathBuf;

use clap::Args;
use paxos_server::{Failure, Program, cli::read_password};

use crate::{
    net::{PeerTls, Secret, TlsConfig},
    program::Result,
};

/// The login of a client. A node uses it to log in to other nodes.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificates and login")]
pub(crate) struct LoginOptions {
    /// The user to log in as, with the password in --password-file or KVSTORE_PASSWORD [default: default]
    #[arg(id = "login_user", long = "user", env = "KVSTORE_USER", value_name = "NAME", global = true)]
    pub user: Option<String>,
    /// A file or pipe whose only line is the user's password
    #[arg(long, env = "KVSTORE_PASSWORD_FILE", value_name = "FILE", global = true)]
    pub password_file: Option<PathBuf>,
}

impl LoginOptions {
    /// Reads the password, if there is one.
    pub(crate) fn read_password(&self, program: Program) -> Result<Option<Secret>> {
        match (read_password(program, self.password_file.as_deref())?, &self.user) {
            (None, Some(user)) => Err(Failure::usage(format!(
                "--user {user} needs a password, in --password-file or KVSTORE_PASSWORD"
            ))),
            (password, _) => Ok(password),
        }
    }
}

/// The TLS flags of `serve`.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct TlsOptions {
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
    /// restart each node with prefer, then each node with require [default: require if there are certificates]
    #[arg(id = "tls-peers", long, env = "KVSTORE_TLS_PEERS", value_name = "MODE", value_enum)]
    pub peers: Option<PeerTls>,
    /// A name that every node's certificate must be valid for, so that other certificates from --tls-ca
    /// cannot act as nodes [default: kvstore-node]
    #[arg(id = "tls-peer-name", long, env = "KVSTORE_TLS_PEER_NAME", value_name = "NAME")]
    pub peer_name: Option<String>,
}

impl TlsOptions {
    pub(super) fn config(&self) -> TlsConfig {
        let Self { resp, http, client_auth, peers, peer_name } = self.clone();
        TlsConfig { resp, http, client_auth, peers, peer_name }
    }
}
