//! A program's plug-ins, and the names by which it appears in messages, files and the environment.

use std::fmt;

use paxos::plugins::{Plugins, TransportPlugin};

/// Displays as the program's name.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    pub name: &'static str,
    /// Part of every cluster id, so that the nodes of two programs reject each other. Empty for `kvstore`.
    pub namespace: &'static str,
    /// The flag of the listener that accepts administrative requests, without its dashes.
    pub admin_flag: &'static str,
    /// Precedes a backend's name in `cargo build --features`.
    pub feature_prefix: &'static str,
    pub plugins: Plugins,
}

impl Program {
    pub(crate) const fn service(name: &'static str) -> Self {
        Self {
            name,
            namespace: name,
            admin_flag: "http",
            feature_prefix: "paxos-server/",
            plugins: Plugins::new(&[]),
        }
    }

    /// The transport that replaces TCP.
    pub fn transport(&self) -> Option<&'static TransportPlugin> {
        self.plugins.of().next()
    }

    /// The environment variable for a setting, such as `KVSTORE_DATA_DIR` for `data-dir`.
    pub fn variable(&self, setting: &str) -> String {
        format!("{}_{setting}", self.name).to_uppercase().replace('-', "_")
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
