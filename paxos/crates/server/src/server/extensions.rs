//! The flags and subcommands that a service adds.

use std::{error::Error, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches as _, Subcommand};
use paxos::service;

use crate::{
    admin::{Admin, Http},
    duration::duration,
    failure::{Exit, Failure, Result},
    terminal::block_on,
};

type Configure<S> = Box<dyn FnOnce(S, &ArgMatches) -> Result<S> + Send>;
type Run = Box<dyn FnOnce(&ArgMatches, Http) -> Result + Send>;

/// `S` is the server that the flags configure.
pub(crate) struct Extensions<S> {
    pub(crate) flags: Vec<Flags<S>>,
    pub(crate) subcommands: Vec<Subcommands>,
}

impl<S> Default for Extensions<S> {
    fn default() -> Self {
        Self { flags: Vec::new(), subcommands: Vec::new() }
    }
}

pub(crate) struct Flags<S> {
    /// Holds the flags.
    pub(crate) command: Command,
    pub(crate) configure: Configure<S>,
}

impl<S> Flags<S> {
    pub(crate) fn new<A: Args>(configure: impl FnOnce(S, A) -> S + Send + 'static) -> Self {
        let command = A::augment_args(Command::new("serve")).mut_args(|flag| {
            match flag.get_long().filter(|_| flag.get_env().is_none()).map(|name| format!("PROGRAM_{name}")) {
                Some(variable) => flag.env(variable).hide_env_values(true),
                None => flag,
            }
        });
        let configure: Configure<S> = Box::new(|server, matches| {
            Ok(configure(server, A::from_arg_matches(matches).map_err(Failure::usage)?))
        });
        Self { command, configure }
    }
}

pub(crate) struct Subcommands {
    /// Holds the subcommands.
    pub(crate) command: Command,
    pub(crate) run: Run,
}

#[derive(Debug, Args)]
struct Target {
    #[arg(long, env = "PROGRAM_ENDPOINTS", value_delimiter = ',', global = true)]
    endpoints: Vec<String>,
    /// How long to wait for a connection or a reply (500ms, 5s, 1m)
    #[arg(long, env = "PROGRAM_TIMEOUT", value_parser = duration, default_value = "5s", global = true)]
    timeout: Duration,
}

impl Subcommands {
    pub(crate) fn new<C: Subcommand + 'static>(
        run: impl AsyncFnOnce(C, Admin) -> Result<(), Box<dyn Error>> + Send + 'static,
    ) -> Self {
        let run: Run = Box::new(|matches, http| {
            let flags = matches.subcommand().map_or(matches, |(_, flags)| flags);
            let Target { endpoints, timeout } = Target::from_arg_matches(flags).map_err(Failure::usage)?;
            let action = C::from_arg_matches(matches).map_err(Failure::usage)?;
            let admin = Admin::over(http, endpoints);
            block_on(async {
                run(action, admin.with_timeout(timeout)).await.map(|()| Exit::Ok).map_err(to_failure)
            })
        });
        Self {
            command: C::augment_subcommands(Command::new("program")).mut_subcommands(Target::augment_args),
            run,
        }
    }
}

fn to_failure(error: Box<dyn Error>) -> Failure {
    let exit = match (error.downcast_ref::<Failure>(), error.downcast_ref()) {
        (Some(failure), _) => failure.exit,
        (_, Some(service::Error::Unavailable(_))) => Exit::NoQuorum,
        _ => Exit::Error,
    };
    Failure::new(exit, error)
}
