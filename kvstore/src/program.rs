//! How `paxos-server` refers to this program.

use paxos::plugins::Plugins;
use paxos_server::{Exit, Failure, Program};

/// The outcome of a subcommand, or of a part of one.
pub(crate) type Result<T = Exit, E = Failure> = std::result::Result<T, E>;

pub(crate) const fn with_plugins(plugins: Plugins) -> Program {
    let mut program = Program::new("kvstore");
    program.version = env!("CARGO_PKG_VERSION");
    program.admin_flag = "resp";
    program.feature_prefix = "";
    // The ids of existing clusters depend on it.
    program.namespace = "";
    program.plugins = plugins;
    program
}
