//! The configuration of `serve`. Every flag can also be set in a file, under the flag's name.
//!
//! From the highest precedence to the lowest: flags, `PROGRAM_<NAME>`, the file, `PROGRAM_DEFAULT_<NAME>`,
//! and built-in defaults. clap does not read the file or `PROGRAM_DEFAULT_<NAME>`, so their values are passed
//! to it as flags.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::{Arg, ArgAction, ArgMatches, Command, Subcommand, parser::ValueSource};

use super::{
    command_line::CommandLine,
    parsing,
    serve::check,
    settings::{Settings, flag, is_flag, variable},
};
use crate::{
    failure::{Exit, Failure, Result},
    net::decode_text,
    program::Program,
    terminal::{eprint_line, print_line, wrap},
};

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Write a file that lists and explains all settings; never overwrites a file
    Init {
        /// The file to create
        #[arg(default_value = "{program}.toml")]
        file: PathBuf,
    },
    /// Run the startup checks of 'serve' on a file, without opening ports or changing anything
    Check {
        /// The file to validate
        #[arg(default_value = "{program}.toml")]
        file: PathBuf,
    },
    /// Print the effective value and the source of each setting, given a file and the current environment
    Show {
        /// The configuration file
        file: Option<PathBuf>,
    },
}

/// The flag that names the file.
const FLAG: &str = "config";

/// Completes the command line if it runs `serve`.
pub(crate) fn resolve(own: &impl CommandLine, command: &Command, given: Vec<OsString>) -> Result<Settings> {
    let program = own.program();
    let mut resolved =
        Settings { program, arguments: given.clone(), warnings: Vec::new(), sources: BTreeMap::new() };
    // Global flags may precede the subcommand, and required settings may still be missing.
    let matches = command.clone().ignore_errors(true).try_get_matches_from(&given);
    if !matches.is_ok_and(|matches| matches.subcommand_name() == Some("serve")) {
        return Ok(resolved);
    }
    let command = &built(command);
    report_unknown_variables(program, command);
    let serve = serve(command);
    let file = flag(&given, FLAG).or_else(|| variable(program, FLAG)).filter(|file| !file.is_empty());
    let in_file = file.map(|file| read(own, Path::new(&file), serve)).transpose()?.unwrap_or_default();
    let mut unset = Vec::new();
    for setting in settings(serve) {
        let name = setting.get_long().unwrap_or_default();
        match (overriding_source(setting, &given), in_file.get(name)) {
            (Some(source), Some(_)) => {
                resolved.warnings.push(format!("{source} overrides '{name}' in the configuration file"));
            }
            (Some(_), None) => {}
            (None, Some(_)) if name == "cluster" && flag(&given, "join").is_some() => {
                resolved.warnings.push("--join overrides 'cluster' in the configuration file".into());
            }
            (None, Some(argument)) => resolved.append(name, argument.clone(), "the file"),
            (None, None) => unset.push(setting),
        }
    }
    for setting in unset {
        let name = setting.get_long().unwrap_or_default();
        let variable = default_variable(program, setting);
        let Some(value) = std::env::var_os(&variable) else { continue };
        if let Some(why) = own.veto_default(name, &resolved) {
            resolved.warnings.push(format!("{variable} is ignored: {why}"));
        } else {
            resolved.append(name, default_argument(program, setting, &value)?, &variable);
        }
    }
    resolved.warnings.extend(own.warnings(&resolved));
    Ok(resolved)
}

/// The flag or environment variable that sets `setting` with a higher precedence than the file.
fn overriding_source(setting: &Arg, given: &[OsString]) -> Option<String> {
    let name = setting.get_long()?;
    if given.iter().any(|argument| is_flag(argument, name)) {
        return Some(format!("--{name}"));
    }
    let variable = setting.get_env().filter(|variable| std::env::var_os(variable).is_some())?;
    Some(variable.to_string_lossy().into_owned())
}

/// The variable with which a container image or a package replaces the built-in default of `setting`.
fn default_variable(program: Program, setting: &Arg) -> String {
    program.variable(&format!("default-{}", setting.get_long().unwrap_or_default()))
}

/// The value of a default variable as an argument; `None` for a switch that is off.
fn default_argument(program: Program, setting: &Arg, value: &OsStr) -> Result<Option<OsString>> {
    let mut argument = OsString::from(format!("--{}", setting.get_long().unwrap_or_default()));
    if !is_switch(setting) {
        argument.extend([OsStr::new("="), value]);
        return Ok(Some(argument));
    }
    match value.to_ascii_lowercase().to_str() {
        Some("true") => Ok(Some(argument)),
        Some("false") => Ok(None),
        _ => Err(Failure::usage(format!("{} must be true or false", default_variable(program, setting)))),
    }
}

fn is_switch(setting: &Arg) -> bool {
    matches!(setting.get_action(), ArgAction::SetTrue)
}

/// `command` with the global flags copied into each subcommand.
fn built(command: &Command) -> Command {
    let mut command = command.clone();
    command.build();
    command
}

pub(super) fn serve(command: &Command) -> &Command {
    command.find_subcommand("serve").expect("`serve` is a subcommand")
}

/// The flags that a file can set.
fn settings(serve: &Command) -> impl Iterator<Item = &Arg> {
    let is_setting = |argument: &&Arg| {
        !argument.is_hide_set()
            && argument.get_long().is_some_and(|name| ![FLAG, "help", "version"].contains(&name))
    };
    serve.get_arguments().filter(is_setting)
}

/// The settings of a file as arguments, by name; `None` for a switch that is off.
pub(super) fn read(
    own: &impl CommandLine,
    file: &Path,
    serve: &Command,
) -> Result<BTreeMap<String, Option<OsString>>> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| wrong(error.to_string()))?;
    let unreadable = |why| wrong(own.recognize(file, &bytes).unwrap_or(why));
    let text = decode_text(&bytes).ok_or_else(|| unreadable("not valid UTF-8 or UTF-16 text".into()))?;
    let table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| unreadable(in_one_line(&error, &text)))?;
    let mut arguments = BTreeMap::new();
    for (key, value) in table {
        let name = key.replace('_', "-");
        let Some(argument) = settings(serve).find(|setting| setting.get_long() == Some(&name)) else {
            let known = settings(serve).filter_map(Arg::get_long);
            return Err(wrong(format!("there is no setting '{key}'{}", advice(own.program(), &name, known))));
        };
        if arguments.contains_key(&name) {
            return Err(wrong(format!("'{name}' is set twice, with '-' and with '_'; remove one")));
        }
        let text = |value: &toml::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let argument = match &value {
            toml::Value::Boolean(is_on) if is_switch(argument) => is_on.then(|| format!("--{name}")),
            _ if is_switch(argument) => {
                return Err(wrong(format!("'{key}' must be true or false, not {value}")));
            }
            toml::Value::Array(values) => {
                Some(format!("--{name}={}", values.iter().map(text).collect::<Vec<_>>().join(",")))
            }
            toml::Value::Table(_) | toml::Value::Datetime(_) => {
                return Err(wrong(format!("'{key}' must be a string, a number or a list of them")));
            }
            _ => Some(format!("--{name}={}", text(&value))),
        };
        arguments.insert(name, argument.map(OsString::from));
    }
    Ok(arguments)
}

fn in_one_line(error: &toml::de::Error, text: &str) -> String {
    let at = error.span().map_or(0, |span| span.start);
    let line = text.get(..at).map_or(1, |before| before.matches('\n').count() + 1);
    format!("line {line}: {}", error.message().replace('\n', " "))
}

/// Suggests the most similar known name.
fn advice<'a>(program: Program, name: &str, known: impl Iterator<Item = &'a str>) -> String {
    match known.map(|known| (strsim::jaro(name, known), known)).max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((similarity, known)) if similarity > 0.8 => format!("; did you mean '{known}'?"),
        _ => format!("; '{program} config init' lists all settings"),
    }
}

/// Reports `PROGRAM_` variables that nothing reads: they are probably mistyped.
fn report_unknown_variables(program: Program, command: &Command) {
    let children = || command.get_subcommands();
    let all =
        children().chain(children().flat_map(Command::get_subcommands)).flat_map(Command::get_arguments);
    let mut known: Vec<String> = all.filter_map(|flag| Some(flag.get_env()?.to_str()?.into())).collect();
    known.extend(
        settings(serve(command))
            .map(|it| default_variable(program, it))
            .chain([program.variable("password")]),
    );
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with(&program.variable("")) && !known.iter().any(|known| *known == name) {
            let advice = advice(program, &name, known.iter().map(String::as_str));
            eprint_line!("{program}: ignoring the unknown variable {name}{advice}");
        }
    }
}

pub(super) fn run(command_line: impl CommandLine, action: &ConfigCommand, command: &Command) -> Result {
    let own = &command_line;
    let program = command_line.program();
    match action {
        ConfigCommand::Init { file } => {
            let text = template(own, serve(&built(command)));
            let written = std::fs::File::create_new(file).and_then(|mut new| new.write_all(text.as_bytes()));
            written.context(file.display().to_string())?;
            print_line!("wrote {}; start a node with: {program} serve --config {0}", file.display());
        }
        ConfigCommand::Check { file } => {
            let in_file =
                |failure: Failure| Failure::new(failure.exit, format!("{}: {failure}", file.display()));
            let (matches, sources) = parse(own, Some(file), command)?;
            let has_id = sources.contains_key("id") || variable(program, "id").is_some();
            if !has_id {
                eprint_line!(
                    "note: 'id' is not set, so the data directory is not checked; pass --id to each node"
                );
            }
            check(command_line, &matches, has_id).map_err(in_file)?;
            print_line!("{} is valid", file.display());
        }
        ConfigCommand::Show { file } => {
            for (name, value, source) in effective(own, file.as_deref(), command)? {
                print_line!("{name} = {} # {source}", toml::Value::String(value));
            }
        }
    }
    Ok(Exit::Ok)
}

/// Parses `serve --config FILE`, and prints the warnings that a node would log. Also returns the sources of
/// the settings that come from the file or from a default variable.
fn parse(
    own: &impl CommandLine,
    file: Option<&Path>,
    command: &Command,
) -> Result<(ArgMatches, BTreeMap<String, String>)> {
    let mut given: Vec<OsString> = vec![own.program().name.into(), "serve".into()];
    given.extend(file.map(|file| format!("--{FLAG}={}", file.display()).into()));
    let mut resolved = resolve(own, command, given)?;
    if !resolved.is_set("id") {
        // The file need not set an id, because all nodes may share one file.
        resolved.arguments.push("--id=1".into());
    }
    let Settings { arguments, warnings, sources, .. } = resolved;
    for warning in warnings {
        eprint_line!("note: {warning}");
    }
    let matches = command.clone().try_get_matches_from(&arguments);
    let mut matches = matches.map_err(|error| {
        let place = file.map_or_else(String::new, |file| format!("{}: ", file.display()));
        Failure::usage(format!("{place}{}", parsing::in_one_line(&error)))
    })?;
    let (_, matches) = matches.remove_subcommand().expect("the subcommand is `serve`");
    Ok((matches, sources))
}

/// The name, value and source of each setting that has a value.
fn effective(
    own: &impl CommandLine,
    file: Option<&Path>,
    command: &Command,
) -> Result<Vec<(String, String, String)>> {
    let (matches, sources) = parse(own, file, command)?;
    let mut found = Vec::new();
    for argument in settings(serve(&built(command))) {
        let id = argument.get_id().as_str();
        let name = argument.get_long().unwrap_or_default();
        let Some(values) = matches.get_raw(id) else { continue };
        let value: Vec<_> = values.map(OsStr::to_string_lossy).collect();
        let source = match (sources.get(name), matches.value_source(id)) {
            (Some(source), _) => format!("from {source}"),
            (None, Some(ValueSource::EnvVariable)) => {
                format!("from {}", argument.get_env().unwrap_or_default().to_string_lossy())
            }
            (None, Some(ValueSource::CommandLine)) => continue,
            (None, _) => "built in".to_owned(),
        };
        found.push((name.to_owned(), value.join(","), source));
    }
    Ok(found)
}

/// A file with all settings, commented out.
fn template(own: &impl CommandLine, serve: &Command) -> String {
    let program = own.program();
    let mut lines = vec![
        format!(
            "# A node of {program}: {program} serve --config FILE. Flags and {}... variables",
            program.variable("")
        ),
        "# override this file. Settings that are commented out show the built-in default.".to_owned(),
    ];
    for setting in settings(serve) {
        let name = setting.get_long().unwrap_or_default();
        let help = setting.get_long_help().or(setting.get_help()).map_or_default(ToString::to_string);
        lines.push(String::new());
        lines.extend(help.split("\n\n").flat_map(|text| wrap(text, 108)).map(|line| format!("# {line}")));
        let default = setting.get_default_values().first().and_then(|value| value.to_str());
        let value =
            if is_switch(setting) { false.into() } else { toml::Value::from(default.unwrap_or_default()) };
        lines.push(format!("#{name} = {value}"));
    }
    lines.join("\n") + "\n"
}
