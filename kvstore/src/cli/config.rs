//! The configuration of `serve`. Every flag can also be set in a file, under the flag's name.
//!
//! From the highest precedence to the lowest: flags, `KVSTORE_<NAME>`, the file, `KVSTORE_DEFAULT_<NAME>`,
//! and built-in defaults. clap does not read the file or `KVSTORE_DEFAULT_<NAME>`, so their values are passed
//! to it as flags.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches as _, Subcommand, parser::ValueSource};

use super::{
    credentials::{CertificateOptions, LoginOptions, PASSWORD_VARIABLE},
    failure::{self, Exit, Failure, Result},
    redis_conf,
    serve::ServeOptions,
    terminal::{eprint_line, print_line, wrap},
};
use crate::{net::decode_text, node};

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Write a file that lists and explains all settings; never overwrites a file
    Init {
        /// The file to create
        #[arg(default_value = "kvstore.toml")]
        file: PathBuf,
    },
    /// Run the startup checks of 'serve' on a file, without opening ports or changing anything
    Check {
        /// The file to validate
        #[arg(default_value = "kvstore.toml")]
        file: PathBuf,
    },
    /// Print the effective value and the source of each setting, given a file and the current environment
    Show {
        /// The configuration file
        file: Option<PathBuf>,
    },
    /// Convert a redis.conf or an ACL file, and list what does not carry over; never overwrites a file
    Convert {
        /// The file of Redis or Valkey. Its 'include' and 'aclfile' directives are followed
        file: PathBuf,
        /// Where to write kvstore.toml and, if they are needed, the password file and setup.redis
        #[arg(long, value_name = "DIR", default_value = ".")]
        output_dir: PathBuf,
    },
}

/// The flag that names the file.
const FLAG: &str = "config";

/// The command line, completed from the configuration file and the `KVSTORE_DEFAULT_` variables.
#[derive(Debug, Default)]
pub(super) struct Resolved {
    pub(super) arguments: Vec<OsString>,
    /// Warnings to log once logging is set up. They name settings but omit values, which may be secret.
    pub(super) warnings: Vec<String>,
    /// Where each appended argument came from, by the setting's name.
    sources: BTreeMap<String, String>,
}

/// Completes the command line if it runs `serve`.
pub(super) fn resolve(command: &Command, given: Vec<OsString>) -> Result<Resolved> {
    let mut resolved = Resolved { arguments: given.clone(), ..Resolved::default() };
    // Global flags may precede the subcommand, and required settings may still be missing.
    let matches = command.clone().ignore_errors(true).try_get_matches_from(&given);
    if !matches.is_ok_and(|matches| matches.subcommand_name() == Some("serve")) {
        return Ok(resolved);
    }
    let command = &built(command);
    report_unknown_variables(command);
    let serve = serve(command);
    let file = flag(&given, FLAG).or_else(|| variable(FLAG)).filter(|file| !file.is_empty());
    let in_file = file.map(|file| read(Path::new(&file), serve)).transpose()?.unwrap_or_default();
    let mut unset = Vec::new();
    for setting in settings(serve) {
        let name = setting.get_long().unwrap_or_default();
        match (overriding_source(setting, &given), in_file.get(name)) {
            (Some(source), Some(_)) => {
                resolved.warnings.push(format!("{source} overrides '{name}' in the configuration file"));
            }
            (Some(_), None) => {}
            (None, Some(argument)) => resolved.append(name, argument.clone(), "the file"),
            (None, None) => unset.push(setting),
        }
    }
    let has_client_auth = resolved.is_set("tls-client-auth");
    for setting in unset {
        let (name, variable) = (setting.get_long().unwrap_or_default(), default_variable(setting));
        let Some(value) = std::env::var_os(&variable) else { continue };
        if name == "resp" && has_client_auth {
            resolved
                .warnings
                .push(format!("{variable} is ignored: that port would bypass --tls-client-auth"));
        } else {
            resolved.append(name, default_argument(setting, &value)?, &variable);
        }
    }
    resolved.warn_of_missing_authentication();
    Ok(resolved)
}

impl Resolved {
    fn append(&mut self, name: &str, argument: Option<OsString>, source: &str) {
        self.arguments.extend(argument);
        self.sources.insert(name.to_owned(), source.to_owned());
    }

    /// Whether the setting has a value; for a switch, whether it is on.
    fn is_set(&self, name: &str) -> bool {
        self.arguments.iter().any(|argument| is_flag(argument, name))
            || variable(name).is_some_and(|value| value != "false")
    }

    /// Warns about settings that appear to secure the node but do not.
    fn warn_of_missing_authentication(&mut self) {
        if std::env::var_os(PASSWORD_VARIABLE).is_some() && !self.is_set("password-file") {
            self.warnings.push(format!(
                "{PASSWORD_VARIABLE} is used to log in to other nodes and does not make this node ask for a \
                 password; use --password-file for that"
            ));
        }
        let resp = flag(&self.arguments, "resp").or_else(|| variable("resp"));
        if self.is_set("tls-client-auth") && resp.is_none_or(|resp| !resp.is_empty() && resp != "off") {
            let warning =
                "the plaintext port accepts clients without a certificate; close it with --resp off";
            self.warnings.push(warning.into());
        }
    }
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

/// The value of `KVSTORE_<NAME>`.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(format!("KVSTORE_{}", name.to_uppercase().replace('-', "_")))
}

/// The variable with which a container image or a package replaces the built-in default of `setting`.
fn default_variable(setting: &Arg) -> String {
    format!("KVSTORE_DEFAULT_{}", setting.get_long().unwrap_or_default().to_uppercase().replace('-', "_"))
}

/// The value of a default variable as an argument; `None` for a switch that is off.
fn default_argument(setting: &Arg, value: &OsStr) -> Result<Option<OsString>> {
    let mut argument = OsString::from(format!("--{}", setting.get_long().unwrap_or_default()));
    if !is_switch(setting) {
        argument.extend([OsStr::new("="), value]);
        return Ok(Some(argument));
    }
    match value.to_str() {
        Some("true") => Ok(Some(argument)),
        Some("false") => Ok(None),
        _ => Err(Failure::usage(format!("{} must be true or false", default_variable(setting)))),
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

fn serve(command: &Command) -> &Command {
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

fn is_flag(given: &OsStr, name: &str) -> bool {
    let given = given.to_string_lossy();
    given.strip_prefix("--").is_some_and(|given| given.split('=').next() == Some(name))
}

fn flag(given: &[OsString], name: &str) -> Option<OsString> {
    let mut rest = given.iter().skip_while(|given| !is_flag(given, name));
    match rest.next()?.to_string_lossy().split_once('=') {
        Some((_, value)) => Some(value.into()),
        None => rest.next().cloned(),
    }
}

/// The settings of a file as arguments, by name; `None` for a switch that is off.
fn read(file: &Path, serve: &Command) -> Result<BTreeMap<String, Option<OsString>>> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| wrong(error.to_string()))?;
    let unreadable = |why| match redis_conf::Format::of(&bytes) {
        Some(format) => wrong(format!(
            "this is {format}, not TOML; convert it with: kvstore config convert {}",
            file.display()
        )),
        None => wrong(why),
    };
    let text = decode_text(&bytes).ok_or_else(|| unreadable("not valid UTF-8 or UTF-16 text".into()))?;
    let table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| unreadable(in_one_line(&error, &text)))?;
    let mut arguments = BTreeMap::new();
    for (key, value) in table {
        let name = key.replace('_', "-");
        let Some(argument) = settings(serve).find(|setting| setting.get_long() == Some(&name)) else {
            let known = settings(serve).filter_map(Arg::get_long);
            return Err(wrong(format!("there is no setting '{key}'{}", advice(&name, known))));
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
fn advice<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    match known.map(|known| (strsim::jaro(name, known), known)).max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((similarity, known)) if similarity > 0.8 => format!("; did you mean '{known}'?"),
        _ => "; 'kvstore config init' lists all settings".into(),
    }
}

/// Reports `KVSTORE_` variables that nothing reads: they are probably mistyped.
fn report_unknown_variables(command: &Command) {
    let children = || command.get_subcommands();
    let all =
        children().chain(children().flat_map(Command::get_subcommands)).flat_map(Command::get_arguments);
    let mut known: Vec<String> = all.filter_map(|flag| Some(flag.get_env()?.to_str()?.into())).collect();
    known.extend(settings(serve(command)).map(default_variable).chain([PASSWORD_VARIABLE.into()]));
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("KVSTORE_") && !known.iter().any(|known| *known == name) {
            let advice = advice(&name, known.iter().map(String::as_str));
            eprint_line!("kvstore: ignoring the unknown variable {name}{advice}");
        }
    }
}

pub(super) fn run(action: &ConfigCommand, command: &Command) -> Result {
    match action {
        ConfigCommand::Init { file } => {
            let text = template(serve(&built(command)));
            let written = std::fs::File::create_new(file).and_then(|mut new| new.write_all(text.as_bytes()));
            written.context(file.display().to_string())?;
            print_line!("wrote {}; start a node with: kvstore serve --config {0}", file.display());
        }
        ConfigCommand::Check { file } => {
            let in_file =
                |failure: Failure| Failure::new(failure.exit, format!("{}: {failure}", file.display()));
            let (matches, sources) = parse(Some(file), command)?;
            check(&matches, sources.contains_key("id") || variable("id").is_some()).map_err(in_file)?;
            print_line!("{} is valid", file.display());
        }
        ConfigCommand::Convert { file, output_dir } => {
            return redis_conf::run(file, output_dir, serve(&built(command)));
        }
        ConfigCommand::Show { file } => {
            for (name, value, source) in effective(file.as_deref(), command)? {
                print_line!("{name} = {} # {source}", toml::Value::String(value));
            }
        }
    }
    Ok(Exit::Ok)
}

/// Parses `serve --config FILE`, and prints the warnings that a node would log. Also returns the sources of
/// the settings that come from the file or from a default variable.
fn parse(file: Option<&Path>, command: &Command) -> Result<(ArgMatches, BTreeMap<String, String>)> {
    let mut given: Vec<OsString> = vec!["kvstore".into(), "serve".into()];
    given.extend(file.map(|file| format!("--{FLAG}={}", file.display()).into()));
    let mut resolved = resolve(command, given)?;
    if !resolved.is_set("id") {
        // The file need not set an id, because all nodes may share one file.
        resolved.arguments.push("--id=1".into());
    }
    let Resolved { arguments, warnings, sources } = resolved;
    for warning in warnings {
        eprint_line!("note: {warning}");
    }
    let matches = command.clone().try_get_matches_from(&arguments);
    let mut matches = matches.map_err(|error| {
        let place = file.map_or_else(String::new, |file| format!("{}: ", file.display()));
        Failure::usage(format!("{place}{}", failure::in_one_line(&error)))
    })?;
    let (_, matches) = matches.remove_subcommand().expect("the subcommand is `serve`");
    Ok((matches, sources))
}

/// Runs the checks that `serve` runs before it opens ports and contacts other nodes.
fn check(matches: &ArgMatches, has_id: bool) -> Result<()> {
    CertificateOptions::from_arg_matches(matches).map_err(Failure::usage)?.install()?;
    LoginOptions::from_arg_matches(matches).map_err(Failure::usage)?.install()?;
    let options = ServeOptions::from_arg_matches(matches).map_err(Failure::usage)?;
    options.log_filter()?;
    let mut config = options.node_config()?;
    for warning in config.warnings() {
        eprint_line!("note: {warning}");
    }
    if has_id {
        config.check()?;
        return Ok(node::check_data_directory(&config)?);
    }
    eprint_line!("note: 'id' is not set, so the data directory is not checked; pass --id to each node");
    config.id = config.cluster.iter().flatten().next().map_or(config.id, |(id, _)| *id);
    Ok(config.check()?)
}

/// The name, value and source of each setting that has a value.
fn effective(file: Option<&Path>, command: &Command) -> Result<Vec<(String, String, String)>> {
    let (matches, sources) = parse(file, command)?;
    let mut found = Vec::new();
    for argument in settings(serve(&built(command))) {
        let (id, name) = (argument.get_id().as_str(), argument.get_long().unwrap_or_default());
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

/// A file with all settings, most of them commented out.
fn template(serve: &Command) -> String {
    let mut lines = vec![
        "# A node of a kvstore cluster: kvstore serve --config FILE. Flags and KVSTORE_... variables"
            .to_owned(),
        "# override this file. Settings that are commented out show the built-in default.".to_owned(),
    ];
    for setting in settings(serve) {
        let name = setting.get_long().unwrap_or_default();
        let help =
            setting.get_long_help().or(setting.get_help()).map(ToString::to_string).unwrap_or_default();
        lines.push(String::new());
        lines.extend(help.split("\n\n").flat_map(|text| wrap(text, 108)).map(|line| format!("# {line}")));
        let default = setting.get_default_values().first().and_then(|value| value.to_str());
        lines.push(match name {
            // A new cluster rejects remote clients until it has a password.
            "protected-mode" => format!("{name} = true"),
            _ if is_switch(setting) => format!("#{name} = false"),
            _ => format!("#{name} = {}", toml::Value::from(default.unwrap_or_default())),
        });
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::{super::program::CommandLine, *};

    fn read_text(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let command = CommandLine::command();
        let read = read(file.path(), serve(&command)).map_err(|failure| failure.to_string())?;
        Ok(read.into_values().flatten().map(|argument| argument.into_string().unwrap()).collect())
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let text =
            "id = 3\r\ncluster = \"1=a:1,2=b:2\"\r\njoin = ['c:3', 'd:4'] # more\r\nlease_reads = true\r\n";
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let expected = ["--cluster=1=a:1,2=b:2", "--id=3", "--join=c:3,d:4", "--lease-reads"];
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [&[0xff, 0xfe], &wide[..]].concat(),
            [&[0xfe, 0xff], &big[..]].concat(),
            text.replace("\r\n", "\n").into_bytes(),
        ] {
            assert_eq!(read_text(&bytes).unwrap(), expected);
        }
        assert!(read_text(&[0xff, 0xfe, 0]).unwrap_err().contains("not valid UTF-8"));
    }

    #[test]
    fn an_error_names_the_setting_and_suggests_a_fix() {
        for (text, expected) in [
            ("eleciton-timeout = '1s'", "no setting 'eleciton-timeout'; did you mean 'election-timeout'?"),
            ("id = 1\nid = 2", "line 2: duplicate key"),
            ("lease-reads = 'yes'", "'lease-reads' must be true or false"),
            ("[id]\nx = 1", "'id' must be a string, a number"),
            ("tls-client-auth = true\ntls_client_auth = false", "'tls-client-auth' is set twice"),
            ("xyzzy = 1", "config init"),
            ("port 6379", "a Redis configuration file, not TOML; convert it with: kvstore config convert"),
            ("user ann on", "a Redis ACL file"),
        ] {
            let error = read_text(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_template_is_valid_and_enables_protected_mode() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let command = CommandLine::command();
        std::fs::write(&file, template(serve(&command))).unwrap();
        let found = effective(Some(file.path()), &command).unwrap();
        let of = |name: &str| {
            found.iter().find(|(found, ..)| found == name).map(|(_, value, source)| (&value[..], &source[..]))
        };
        assert_eq!(of("protected-mode"), Some(("true", "from the file")));
        assert_eq!(of("election-timeout"), Some(("500ms", "built in")));
    }
}
