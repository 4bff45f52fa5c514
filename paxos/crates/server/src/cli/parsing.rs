//! Adapts the shared flags to a program, parses them, and turns the outcome into an exit status.

use std::{
    ffi::OsString,
    panic::{self, AssertUnwindSafe},
    process::ExitCode,
    time::Duration,
};

use clap::{Arg, ArgMatches, Command, builder::StyledStr, error::ErrorKind};
use paxos_backends::Backend;

use crate::{
    duration::{is_bare, is_doubtful_retention},
    failure::{Exit, Failure, Result},
    program::Program,
    terminal,
    terminal::eprint_line,
};

/// How long the program waits at exit for its output to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the body of `main`, prints its error, and flushes the output.
pub(crate) fn main(program: Program, run: impl FnOnce() -> Result) -> ExitCode {
    terminal::report_panics(program.name);
    let mut outcome = panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        terminal::errors().flush(FLUSH_TIMEOUT);
        panic::resume_unwind(panic)
    });
    if let Some(error) = terminal::finish(FLUSH_TIMEOUT) {
        outcome = outcome.and(Err(Failure::error(format!("cannot write the result: {error}"))));
    }
    let exit = outcome.unwrap_or_else(|failure| {
        eprint_line!("{program}: {failure}");
        failure.exit
    });
    terminal::errors().flush(FLUSH_TIMEOUT);
    exit.into()
}

/// A warning for each duration whose unit the user may have mistaken.
pub(super) fn unit_warnings(flags: &ArgMatches) -> Vec<String> {
    let warning = |id: &str| {
        flags.try_get_one::<Duration>(id).ok()??;
        let text = flags.get_raw(id)?.next()?.to_str()?;
        let flag = id.replace('_', "-");
        if flag == "archive-retention" && is_doubtful_retention(text) {
            return Some(format!(
                "--{flag} {text} is ambiguous, so nothing is deleted; write a unit, as in 7d or 30min"
            ));
        }
        let is_unclear =
            is_bare(text) && flag != "timeout" && text.contains(|digit| ('1'..='9').contains(&digit));
        is_unclear
            .then(|| format!("--{flag} {text} means {text} seconds; write a unit, as in 500ms, 30s or 7d"))
    };
    flags.ids().filter_map(|id| warning(id.as_str())).collect()
}

/// Calls `run` with the parsed arguments, unless they ask for help or are invalid.
pub(crate) fn parse(
    command: Command,
    arguments: Vec<OsString>,
    run: impl FnOnce(ArgMatches) -> Result,
) -> Result {
    let name = subcommand_path(&command, &arguments);
    match command.try_get_matches_from(arguments) {
        Ok(matches) => run(matches),
        Err(help)
            if !help.use_stderr() || help.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =>
        {
            let _ = help.print();
            Ok(if help.use_stderr() { Exit::Usage } else { Exit::Ok })
        }
        Err(error) => Err(Failure::usage(format!("{} (see '{name} --help')", in_one_line(&error)))),
    }
}

/// The program's name, followed by the subcommands that `arguments` select.
fn subcommand_path(mut command: &Command, arguments: &[OsString]) -> String {
    let mut path = command.get_name().to_owned();
    for argument in arguments.iter().skip(1) {
        if let Some(subcommand) = command.find_subcommand(argument) {
            path = format!("{path} {}", subcommand.get_name());
            command = subcommand;
        }
    }
    path
}

/// Puts the program's name in place of `PROGRAM_` in variables, and of `{program}` in help texts and defaults,
/// and those of its backends in place of `{storage}`. Then applies `adjust`. All this applies to every flag of every subcommand.
pub(crate) fn adapt(command: Command, program: Program, adjust: &impl Fn(Arg) -> Arg) -> Command {
    command
        .mut_args(|flag| adjust(adapt_flag(flag, program)))
        .mut_subcommands(|it| adapt(it, program, adjust))
}

fn adapt_flag(mut flag: Arg, program: Program) -> Arg {
    let storage = Backend::available(program.plugins).map(Backend::name).collect::<Vec<_>>().join(", ");
    let named = |text: &str| {
        Some(text.replace("{program}", program.name).replace("{storage}", &storage))
            .filter(|named| named != text)
    };
    let named_help = |help: &StyledStr| named(&help.to_string());
    // Keywords may have any case.
    if flag.get_action().takes_values() {
        flag = flag.ignore_case(true);
    } else if matches!(flag.get_action(), clap::ArgAction::SetTrue) {
        flag = flag.value_parser(|text: &str| text.to_ascii_lowercase().parse::<bool>());
    }
    if let Some(name) = flag.get_env().and_then(|name| name.to_str()?.strip_prefix("PROGRAM_")) {
        let name = program.variable(name);
        flag = flag.env(name);
    }
    if let Some(help) = flag.get_help().and_then(named_help) {
        flag = flag.help(help);
    }
    if let Some(help) = flag.get_long_help().and_then(named_help) {
        flag = flag.long_help(help);
    }
    if let Some(default) = flag.get_default_values().first().and_then(|value| named(value.to_str()?)) {
        flag = flag.default_value(default);
    }
    flag
}

/// Shows `flag` in `-h` only if it is among the space-separated `names`.
pub fn show_only(names: &str, flag: Arg) -> Arg {
    match flag.get_long() {
        Some(name) if names.split(' ').any(|basic| basic == name) => flag.help_heading(None),
        _ => flag.hide_short_help(true),
    }
}

/// clap's message and tips on one line, without the usage.
pub(crate) fn in_one_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let mut joined = String::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with("For more")) {
        if !joined.is_empty() {
            joined.push_str(if line.starts_with("tip:") { "; " } else { " " });
        }
        joined.push_str(line.strip_prefix("error: ").unwrap_or(line));
    }
    joined
}
