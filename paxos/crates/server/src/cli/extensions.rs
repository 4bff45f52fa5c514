//! The flags and subcommands that a service adds.

use std::{error::Error, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches as _, Subcommand};
use paxos::service;

use crate::{
    admin::{Admin, Http},
    common::{
        cli::{input::duration, runtime::block_on},
        failure::{Exit, Failure, Result},
    },
    definition::Definition,
};

type Configure<R> = Box<dyn FnOnce(Definition<R>, &ArgMatches) -> Result<Definition<R>> + Send>;
type Run = Box<dyn FnOnce(&ArgMatches, Http) -> Result + Send>;

pub(crate) struct Extensions<R> {
    pub(crate) flags: Vec<Flags<R>>,
    pub(crate) subcommands: Vec<Subcommands>,
}

impl<R> Default for Extensions<R> {
    fn default() -> Self {
        Self { flags: Vec::new(), subcommands: Vec::new() }
    }
}

pub(crate) struct Flags<R> {
    /// Holds the flags.
    pub(super) command: Command,
    pub(super) configure: Configure<R>,
}

impl<R> Flags<R> {
    pub(crate) fn new<A: Args>(
        configure: impl FnOnce(Definition<R>, A) -> Definition<R> + Send + 'static,
    ) -> Self {
        let command = A::augment_args(Command::new("serve")).mut_args(|flag| {
            match flag.get_long().filter(|_| flag.get_env().is_none()).map(|name| format!("PROGRAM_{name}")) {
                Some(variable) => flag.env(variable).hide_env_values(true),
                None => flag,
            }
        });
        let configure: Configure<R> = Box::new(|definition, matches| {
            Ok(configure(definition, A::from_arg_matches(matches).map_err(Failure::usage)?))
        });
        Self { command, configure }
    }
}

pub(crate) struct Subcommands {
    /// Holds the subcommands.
    pub(super) command: Command,
    pub(super) run: Run,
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
            let (action, admin) =
                (C::from_arg_matches(matches).map_err(Failure::usage)?, Admin::over(http, endpoints));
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
