//! The settings of a node that concern its listeners and its machine.

use std::{path::PathBuf, sync::Arc};

use paxos_transports::tcp::Security;

use super::node::{NodeConfig, require_tcp};
use crate::{
    error::ConfigError,
    failure::{Failure, Result},
    net::{Certificates, PeerTls, Secret, check_advertised, check_listener},
    platform::{Platform, System},
    program::Program,
    restore::Location,
};

pub(crate) const DEFAULT_LISTEN: &str = "127.0.0.1:7001";
pub(crate) const DEFAULT_HTTP: &str = "127.0.0.1:7201";
pub(crate) const DEFAULT_CLIENT_MEMORY_MIB: u32 = 128;
const MIN_CLIENT_MEMORY_MIB: u32 = 16;

/// The settings of a node. Each field corresponds to a flag of `serve`, whose `--help` has the details.
/// Addresses are `host:port`; with port 0, the system picks the port of an HTTP listener.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The node's identity, storage and replication.
    pub node: NodeConfig,
    /// An unreplicated database with which to bootstrap the cluster.
    pub import: Option<PathBuf>,
    /// The engine of a key-value service. By default, a data directory keeps its engine, and a new one gets the program's first.
    pub state_engine: Option<String>,
    /// The plaintext listener for the service's [routes](crate::Server::routes), if it has any.
    pub listen: Option<String>,
    /// The TLS listener for those routes.
    pub tls_listen: Option<String>,
    /// The memory for the requests and responses of those routes, in MiB.
    pub client_memory_mib: u32,
    /// The plaintext listener for administration, probes, metrics and the web page.
    pub http: Option<String>,
    /// The TLS listener for the same.
    pub tls_http: Option<String>,
    /// The address at which others reach `tls_http`, or else `http`, if it differs. Without either listener, it is
    /// the URL of the program's own server with the node's [routes](crate::Node::routes): `http://host:port` or
    /// `https://host:port`.
    pub advertise_http: Option<String>,
    /// The administrator's password, the same on all nodes. It also guards the peer port. It is required
    /// if `http` or `tls_http` is not a loopback address, or if the peer port is neither that nor requires TLS.
    pub password: Option<Secret>,
    /// A second password, which gives access only to the web page, the status and the metrics.
    pub monitor_password: Option<Secret>,
    /// Lets ports that other machines can reach serve without a password or a client certificate. Otherwise the node
    /// refuses to start with such a port. A `password` is still enforced.
    pub allow_unauthenticated_access: bool,
    /// Admits nodes and remote handles that do not prove the `password`.
    pub allow_unauthenticated_peers: bool,
    /// Keeps rollback to the previous release possible, although all members have been upgraded.
    pub(crate) holds_rollback: bool,
    /// This node's certificate, and the CAs to trust.
    pub certificates: Option<Certificates>,
    /// TLS between nodes. By default it is required if there are `certificates`.
    pub tls_peers: Option<PeerTls>,
    /// A name that only the certificates of nodes are valid for. The default is `PROGRAM-node`.
    pub tls_peer_name: Option<String>,
    /// Replaces the operating system, in a simulation. Handles in other processes then cannot connect.
    pub(crate) platform: Option<Arc<dyn Platform>>,
    /// `demo` passes the same flags to all nodes, so each adds this to the ports of the service's own listeners.
    pub(crate) port_offset: u16,
}

impl Config {
    /// The defaults of `serve`. A new node also needs [`NodeConfig::cluster`] or [`NodeConfig::join`].
    pub fn new(id: u64, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            node: NodeConfig::new(id, data_dir),
            import: None,
            state_engine: None,
            listen: Some(DEFAULT_LISTEN.into()),
            tls_listen: None,
            client_memory_mib: DEFAULT_CLIENT_MEMORY_MIB,
            http: Some(DEFAULT_HTTP.into()),
            tls_http: None,
            advertise_http: None,
            password: None,
            monitor_password: None,
            allow_unauthenticated_access: false,
            allow_unauthenticated_peers: false,
            holds_rollback: false,
            certificates: None,
            tls_peers: None,
            tls_peer_name: None,
            platform: None,
            port_offset: 0,
        }
    }

    /// Validates the settings other than [`node`](Self::node).
    pub(crate) fn check(&self, program: Program, has_routes: bool) -> Result<()> {
        let may_bootstrap = self.node.cluster.is_some() || self.node.automatic.discovers();
        if self.import.is_some() && (!may_bootstrap || self.node.restore.is_some()) {
            let needs = "--cluster or --discover, and no --restore";
            return Err(ConfigError::Requires("--import", needs).into());
        }
        if self.password.iter().chain(&self.monitor_password).any(|password| password.0.is_empty()) {
            return Err(Failure::usage("the password is empty"));
        }
        if self.monitor_password.is_some()
            && (self.password.is_none() || self.password == self.monitor_password)
        {
            return Err(ConfigError::Requires(
                "--monitor-password-file",
                "--password-file with another password",
            )
            .into());
        }
        if self.client_memory_mib < MIN_CLIENT_MEMORY_MIB {
            return Err(Failure::usage(format!(
                "--client-memory-mib must be at least {MIN_CLIENT_MEMORY_MIB}"
            )));
        }
        self.check_listeners(program, has_routes)?;
        self.security(program).map(drop)
    }

    fn check_listeners(&self, program: Program, has_routes: bool) -> Result<()> {
        let [listen, tls_listen, http, tls_http] = [
            ("--listen", if has_routes { &self.listen } else { &None }),
            ("--tls-listen", if has_routes { &self.tls_listen } else { &None }),
            ("--http", &self.http),
            ("--tls-http", &self.tls_http),
        ];
        for (flag, address) in [listen, tls_listen, http, tls_http] {
            check_listener(flag, address.as_ref())?;
        }
        let mounted = self.mounted_at().map(str::to_owned);
        check_advertised("--advertise-http", mounted.as_ref().or(self.advertise_http.as_ref()))?;
        if self.http.is_none() && self.tls_http.is_none() && mounted.is_none() {
            return Err(
                ConfigError::Requires("--http off", "--tls-http host:port, for administration").into()
            );
        }
        for (flag, _) in [tls_listen, tls_http].into_iter().filter(|(_, address)| address.is_some()) {
            self.own_certificate(program, flag)?;
        }
        Ok(())
    }

    /// The address of the program's own server, if only that has the node's routes.
    pub(crate) fn mounted_at(&self) -> Option<&str> {
        let url = self.advertise_http.as_ref().filter(|_| self.http.is_none() && self.tls_http.is_none())?;
        url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))
    }

    pub(crate) fn platform(&self, program: Program) -> Arc<dyn Platform> {
        self.platform.clone().unwrap_or_else(|| Arc::new(System(program.plugins)))
    }

    /// An import is a restore from another kind of file.
    pub(crate) fn source(&self) -> Option<Location> {
        let node = &self.node;
        Some(Location {
            name: node.restore.clone().or(self.import.clone())?,
            is_import: self.import.is_some(),
            access: node.archive.access.clone(),
            point: node.restore_to.clone(),
            history: node.restore_history.clone(),
        })
    }

    fn own_certificate(&self, program: Program, flag: &str) -> Result<&Certificates> {
        self.certificates.as_ref().filter(|it| it.can_serve()).ok_or_else(|| {
            Failure::usage(format!(
                "{flag} needs --tls-cert and --tls-key; '{program} certs' creates test certificates"
            ))
        })
    }

    pub(crate) fn peer_tls(&self) -> PeerTls {
        self.tls_peers.unwrap_or(if self.certificates.is_some() { PeerTls::Require } else { PeerTls::Off })
    }

    pub(crate) fn peer_name(&self, program: Program) -> String {
        self.tls_peer_name.clone().unwrap_or_else(|| program.peer_name())
    }

    pub(crate) fn check_transport(&self, program: Program) -> Result<()> {
        if self.peer_tls() != PeerTls::Off {
            require_tcp(program, "TLS between nodes (which --tls-peers off disables)")?;
        }
        Ok(())
    }

    pub(crate) fn security(&self, program: Program) -> Result<Security> {
        match self.peer_tls() {
            PeerTls::Off if self.tls_peer_name.is_some() => {
                Err(ConfigError::Requires("--tls-peer-name", "--tls-peers prefer or require").into())
            }
            PeerTls::Off => Ok(Security::default()),
            mode => {
                let subject = "TLS between nodes (which --tls-peers off disables)";
                let certificates = self.own_certificate(program, subject)?;
                let name = self.peer_name(program);
                let security =
                    certificates.security(Some(name.clone()), mode == PeerTls::Require).map_err(|error| {
                        Failure::usage(format!("{subject} needs --tls-cert, --tls-key and --tls-ca: {error}"))
                    })?;
                // The other nodes' certificates probably lack the name too, and this node would reject them all.
                if self.tls_peer_name.is_none() && !certificates.is_valid_for(&name) {
                    return Err(Failure::usage(format!(
                        "{subject} needs a name that distinguishes nodes from clients, but --tls-cert is not valid for \
                         '{name}'; add that to the subjectAltName of every node's certificate, or set --tls-peer-name \
                         to a name that all of them have, and no client's"
                    )));
                }
                Ok(security)
            }
        }
    }
}
