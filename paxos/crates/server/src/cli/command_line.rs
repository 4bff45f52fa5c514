//! What a program adds to the standard command line.

use std::{path::Path, sync::Arc};

use clap::{Arg, ArgMatches, Command};
use paxos::ApplyCommand;

use super::{demo::Demo, settings::Settings};
use crate::{
    admin::Protocol,
    backup::BackupFormat,
    config::{Config, NodeConfig},
    failure::Result,
    net::Certificates,
    program::Program,
    server::Server,
};

/// The parts of a command line that depend on the program. [`main`](super::main()) calls the methods in the order in
/// which they are listed. `flags` are always those of the innermost subcommand, and include the global ones.
pub trait CommandLine: Sized {
    /// The type parameter of its [`Server`].
    type Replica: Clone + Send + Sync + 'static;

    /// The program's name, version and plug-ins.
    fn program(&self) -> Program;

    /// Adds flags among the standard ones of `command`: the program itself, for global flags, `serve`, `demo`, or
    /// `verify` or `log` of `archive`.
    fn add_flags(&self, command: Command) -> Command;

    /// Changes the whole command, which may get more subcommands.
    fn finish(&self, command: Command) -> Command;

    /// Changes each flag of each subcommand. `--endpoints` needs a default and a help text.
    fn adjust(&self, flag: Arg) -> Arg;

    /// A better error for a configuration file that is not TOML, such as one of the program that this one replaces.
    fn recognize(&self, _file: &Path, _contents: &[u8]) -> Option<String> {
        None
    }

    /// Why the variable `PROGRAM_DEFAULT_<NAME>` must be ignored, given the other settings.
    fn veto_default(&self, _name: &str, _settings: &Settings) -> Option<&'static str> {
        None
    }

    /// Warnings about the settings of `serve`.
    fn warnings(&self, _settings: &Settings) -> Vec<String> {
        Vec::new()
    }

    /// Reads the login, for a subcommand that may connect to a node. It is called at most once: keep the
    /// result of [`read_password`](super::read_password) for [`server`](Self::server).
    fn log_in(&mut self, certificates: Option<Certificates>, flags: &ArgMatches)
    -> Result<Arc<dyn Protocol>>;

    /// Runs the subcommand in `matches`, which are those of the whole command. `None` if it is a standard one.
    fn run(&mut self, matches: &ArgMatches) -> Option<Result>;

    /// The node for `serve` and `config check`, given the standard settings.
    fn server(self, node: NodeConfig, flags: &ArgMatches) -> Result<(Server<Self::Replica>, Config)>;

    /// For `demo`.
    fn demo(&self, flags: &ArgMatches) -> Result<Box<dyn Demo>>;

    /// For `backup` and `archive verify`.
    fn backups(&self, flags: &ArgMatches) -> Arc<dyn BackupFormat>;

    /// For `archive log`: returns a line for each part of a command that the user is looking for.
    fn search(&self, flags: &ArgMatches) -> Result<impl Fn(&ApplyCommand) -> Vec<String>>;

    /// For `certs`: the flags of the TLS listeners, and advice for clients, in which `DIR` stands for the directory.
    fn tls_advice(&self) -> (&'static str, String);
}
