//! How `paxos-server` refers to this program.

use paxos::plugins::Plugins;
use paxos_server::common::Program;

/// For messages and file names. Whatever opens a store or a peer port needs [`with_plugins`].
pub(crate) const KVSTORE: Program = with_plugins(Plugins::new(&[]));

pub(crate) const fn with_plugins(plugins: Plugins) -> Program {
    Program { name: "kvstore", namespace: "", admin_flag: "resp", feature_prefix: "", plugins }
}
