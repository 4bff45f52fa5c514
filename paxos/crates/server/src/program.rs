//! A program's plug-ins, and the names by which it appears in messages, files and the environment.

use std::fmt;

use paxos::plugins::{Plugins, TransportPlugin};

/// What a server program is called, and what it was built with. Displays as the name.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Program {
    /// The name of the executable. It also determines the names of its files and environment variables, so it
    /// cannot change once a cluster exists.
    pub name: &'static str,
    /// The release that `--version`, `status` and the metrics show.
    pub version: &'static str,
    /// Part of every cluster id, so that the nodes of two programs reject each other. The default is the name.
    pub namespace: &'static str,
    /// For messages: the flag of the listener that accepts administrative requests, without its dashes.
    pub admin_flag: &'static str,
    /// For messages: what precedes a backend's name in `cargo build --features`.
    pub feature_prefix: &'static str,
    /// See [`Server::plugins`](crate::Server::plugins).
    pub plugins: Plugins,
    /// The key-value engine that the operator has selected.
    pub(crate) state_engine: Option<&'static str>,
}

impl Program {
    /// The name that `certs` gives to the certificates of nodes, and to no other: the default of `--tls-peer-name`.
    pub(crate) fn peer_name(self) -> String {
        format!("{}-node", self.name)
    }

    /// A program that is administered over HTTP, and has no plug-ins.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            version: "unversioned",
            namespace: name,
            admin_flag: "http",
            feature_prefix: "paxos-server/",
            plugins: Plugins::new(&[]),
            state_engine: None,
        }
    }

    /// The transport that replaces TCP.
    pub(crate) fn transport(&self) -> Option<&'static TransportPlugin> {
        self.plugins.of().next()
    }

    /// The environment variable for a setting, such as `KVSTORE_DATA_DIR` for `data-dir`.
    pub(crate) fn variable(&self, setting: &str) -> String {
        format!("{}_{setting}", self.name).to_uppercase().replace('-', "_")
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
