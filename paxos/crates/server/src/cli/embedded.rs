//! The flags of a node within another program's command line.
//!
//! That program gets copies which only collect the values. They are then parsed as for `serve`.

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _, parser::ValueSource};

use super::{
    credentials::{CertificateOptions, certificates},
    node_options::NodeOptions,
    parsing,
    service::{self, Login, ServeFlags},
};
use crate::{config::Config, failure::Failure, program::Program, server::Server};

/// These concern the process or the service's routes, which belong to the other program.
const OMITTED: [&str; 5] = ["config", "witness", "listen", "tls-listen", "client-memory-mib"];

impl<R: 'static> Server<R> {
    /// Adds the flags of a node to a program's own `command`. If a name is taken, the node's flag gets the prefix `node-`.
    pub fn add_flags(&self, mut command: Command) -> Command {
        for (name, flag) in offered(&node_command(self.program)) {
            let is_taken = command.get_arguments().any(|own| own.get_long() == Some(name));
            let copy = Arg::new(id(name))
                .long(if is_taken { format!("node-{name}") } else { name.into() })
                .help(flag.get_help().cloned().unwrap_or_default())
                .long_help(flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default())
                .hide(flag.is_hide_set() || service::is_useless(name, self))
                .hide_short_help(flag.get_help_heading().is_some())
                .help_heading("Node");
            command = command.arg(if flag.get_action().takes_values() {
                copy.action(ArgAction::Append)
                    .value_parser(clap::value_parser!(OsString))
                    .value_names(flag.get_value_names().unwrap_or_default())
                    .default_values(flag.get_default_values())
            } else {
                copy.action(ArgAction::SetTrue)
            });
        }
        command
    }

    /// The settings that the [added flags](Self::add_flags) and the environment variables of `serve` select.
    ///
    /// # Panics
    ///
    /// In a debug build, if `matches` is not from a command with those flags.
    pub fn config(&self, matches: &ArgMatches) -> Result<Config, Failure> {
        let command = node_command(self.program);
        let mut arguments = Vec::<OsString>::new();
        let is_given = |name| matches.value_source(&id(name)) == Some(ValueSource::CommandLine);
        for (name, flag) in offered(&command).filter(|(name, _)| is_given(name)) {
            for value in matches.get_raw(&id(name)).into_iter().flatten() {
                arguments.push(format!("--{name}").into());
                arguments.extend(flag.get_action().takes_values().then(|| value.into()));
            }
        }
        let invalid = |error| Failure::usage(parsing::in_one_line(&error));
        let flags = command.try_get_matches_from(arguments).map_err(invalid)?;
        let node = NodeOptions::from_arg_matches(&flags).map_err(invalid)?.config(self.program)?;
        service::config(node, service::log_in(self.program, certificates(&flags)?, &flags)?, &flags)
    }
}

fn node_command(program: Program) -> Command {
    let parts = [
        NodeOptions::augment_args,
        ServeFlags::augment_args,
        Login::augment_args,
        CertificateOptions::augment_args,
    ];
    let command = parts
        .into_iter()
        .fold(Command::new(program.name), |command, add| add(command.next_help_heading(None)));
    parsing::adapt(command.no_binary_name(true), program, &|flag| flag)
}

fn offered(command: &Command) -> impl Iterator<Item = (&str, &Arg)> {
    command
        .get_arguments()
        .filter_map(|flag| Some((flag.get_long().filter(|name| !OMITTED.contains(name))?, flag)))
}

fn id(name: &str) -> String {
    format!("paxos:{name}")
}
