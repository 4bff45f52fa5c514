//! The configuration file of `serve`: what a flag says can stand there under the flag's name. Flags count before the
//! environment, that before the file, and the file before what is built in.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fmt::Write as _,
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, Command, Subcommand, parser::ValueSource};

use super::{Exit, Failure, terminal::print};
use crate::{
    client,
    input::{Secret, decode},
    tls::Certificates,
};

/// What can be done with configuration files.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigVerb {
    /// Write a file with all settings, each with what it means; nothing is overwritten
    Init {
        /// Where to
        #[arg(default_value = "kvstore.toml")]
        file: PathBuf,
    },
    /// Say what is wrong with a file, if anything is
    Check {
        /// Which
        #[arg(default_value = "kvstore.toml")]
        file: PathBuf,
    },
    /// Print what counts with a file and the present environment, and where it comes from
    Show {
        /// Which
        file: Option<PathBuf>,
    },
}

/// The flag that names the file, and the variable that does.
const FLAG: &str = "config";
const VARIABLE: &str = "KVSTORE_CONFIG";

/// The arguments of this process, with what its configuration file says in front of what was given.
pub(super) fn arguments(command: &Command, given: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    let [program, verb, rest @ ..] = &given[..] else { return Ok(given) };
    if verb != "serve" {
        return Ok(given);
    }
    let serve = serve(command);
    name_strange_variables(command);
    let file = flag(&given, FLAG).or_else(|| std::env::var_os(VARIABLE)).filter(|file| !file.is_empty());
    let Some(file) = file else { return Ok(given) };
    let mut arguments = vec![program.clone(), verb.clone()];
    arguments.extend(read(Path::new(&file), serve)?.into_iter().filter_map(|(name, argument)| {
        let argument_of = argument_named(serve, &name)?;
        let is_said = given.iter().any(|given| is_flag(given, &name))
            || argument_of.get_env().is_some_and(|variable| std::env::var_os(variable).is_some());
        argument.filter(|_| !is_said)
    }));
    arguments.extend_from_slice(rest);
    Ok(arguments)
}

fn serve(command: &Command) -> &Command {
    command.find_subcommand("serve").expect("there is a verb `serve`")
}

fn argument_named<'a>(serve: &'a Command, name: &str) -> Option<&'a Arg> {
    settings(serve).find(|argument| argument.get_long() == Some(name))
}

/// The flags that can stand in a file.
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

/// The value of a flag.
fn flag(given: &[OsString], name: &str) -> Option<OsString> {
    let mut rest = given.iter().skip_while(|given| !is_flag(given, name));
    match rest.next()?.to_string_lossy().split_once('=') {
        Some((_, value)) => Some(value.into()),
        None => rest.next().cloned(),
    }
}

/// The settings of a file as arguments, by name; `None` stands for a switch that is off.
fn read(file: &Path, serve: &Command) -> Result<BTreeMap<String, Option<OsString>>, Failure> {
    let shown = file.display();
    let wrong = |why: String| Failure::usage(format!("{shown}: {why}"));
    let bytes = std::fs::read(file).map_err(|error| wrong(error.to_string()))?;
    let text = decode(&bytes).ok_or_else(|| wrong("this is no text in UTF-8 or UTF-16".into()))?;
    let table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| wrong(in_one_line(&error, &text)))?;
    let mut arguments = BTreeMap::new();
    for (key, value) in table {
        let name = key.replace('_', "-");
        let Some(argument) = argument_named(serve, &name) else {
            let known = settings(serve).filter_map(Arg::get_long);
            return Err(wrong(format!("there is no setting '{key}'{}", advice(&name, known))));
        };
        let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
        let text = match &value {
            toml::Value::Boolean(is_on) if is_switch => {
                arguments.insert(name.clone(), is_on.then(|| format!("--{name}").into()));
                continue;
            }
            _ if is_switch => return Err(wrong(format!("'{key}' is true or false, not {value}"))),
            toml::Value::String(text) => text.clone(),
            toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => value.to_string(),
            toml::Value::Array(values) => {
                let texts = values
                    .iter()
                    .map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                texts.collect::<Vec<_>>().join(",")
            }
            _ => {
                return Err(wrong(format!(
                    "'{key}' is a text, a number, or a list of them, as after --{name}"
                )));
            }
        };
        arguments.insert(name.clone(), Some(format!("--{name}={text}").into()));
    }
    Ok(arguments)
}

fn in_one_line(error: &toml::de::Error, text: &str) -> String {
    let at = error.span().map_or(0, |span| span.start);
    let line = text.get(..at).map_or(1, |before| before.matches('\n').count() + 1);
    format!("line {line}: {}", error.message().replace('\n', " "))
}

/// What was meant, as far as that shows.
fn advice<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let near = known.map(|known| (strsim::jaro(name, known), known)).filter(|(likeness, _)| *likeness > 0.8);
    let nearest = near.max_by(|one, other| one.0.total_cmp(&other.0));
    nearest.map_or_else(
        || "; 'kvstore config init' lists all".into(),
        |(_, known)| format!("; did you mean '{known}'?"),
    )
}

/// A variable that looks as if it were meant for this program, and is not.
fn name_strange_variables(command: &Command) {
    let all: Vec<&Command> = [command].into_iter().chain(command.get_subcommands()).collect();
    let inner = all.iter().flat_map(|command| command.get_subcommands());
    let arguments = all.iter().copied().chain(inner).flat_map(Command::get_arguments);
    let known: Vec<String> =
        arguments.filter_map(|argument| Some(argument.get_env()?.to_str()?.to_owned())).collect();
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("KVSTORE_")
            && name != client::VARIABLE
            && !known.iter().any(|known| *known == name)
        {
            let advice = advice(&name, known.iter().map(String::as_str));
            super::complain(format_args!("kvstore: the variable {name} means nothing{advice}"));
        }
    }
}

pub(super) fn run(verb: &ConfigVerb, command: &Command) -> Result<Exit, Failure> {
    match verb {
        ConfigVerb::Init { file } => {
            let failed = |error: std::io::Error| Failure::error(format!("{}: {error}", file.display()));
            let mut options = std::fs::File::options();
            let mut written = options.write(true).create_new(true).open(file).map_err(failed)?;
            std::io::Write::write_all(&mut written, template(serve(command)).as_bytes()).map_err(failed)?;
            print(format_args!(
                "{} is written; start a node with: kvstore serve --config {0}\n",
                file.display()
            ));
        }
        ConfigVerb::Check { file } => {
            let settings = effective(Some(file), command)?;
            print(format_args!("{} is right\n", file.display()));
            for why in unusable_files(&settings) {
                super::complain(format_args!("note: {why}; a node that is started here would not start"));
            }
        }
        ConfigVerb::Show { file } => {
            let mut text = String::new();
            for (name, value, source) in effective(file.as_deref(), command)? {
                let _ = writeln!(text, "{name} = {} # {source}", toml::Value::String(value));
            }
            print(format_args!("{text}"));
        }
    }
    Ok(Exit::Ok)
}

/// What is wrong with the files that the settings name. They may belong on another machine.
fn unusable_files(settings: &[(String, String, String)]) -> Vec<String> {
    let file = |name: &str| {
        settings.iter().find(|(given, ..)| given == name).map(|(_, file, _)| PathBuf::from(file))
    };
    let pair = file("tls-cert").zip(file("tls-key"));
    let authorities = file("tls-ca");
    let certificates = if pair.is_some() || authorities.is_some() {
        Certificates::load(pair, authorities).map(drop)
    } else {
        Ok(())
    };
    let password = file("password-file").map_or(Ok(()), |file| Secret::read(&file).map(drop));
    let password = password.map_err(|why| format!("password-file {why}"));
    [certificates, password].into_iter().filter_map(Result::err).collect()
}

/// Name, value and origin of each setting that has a value.
fn effective(file: Option<&Path>, command: &Command) -> Result<Vec<(String, String, String)>, Failure> {
    let mut given: Vec<OsString> = vec!["kvstore".into(), "serve".into()];
    let in_file = match file {
        Some(file) => {
            given.push(format!("--{FLAG}={}", file.display()).into());
            read(file, serve(command))?
        }
        None => BTreeMap::new(),
    };
    let mut arguments = arguments(command, given)?;
    if !in_file.contains_key("id") && std::env::var_os("KVSTORE_ID").is_none() {
        // A file may be that of all nodes.
        arguments.push("--id=1".into());
    }
    let matches = command.clone().try_get_matches_from(&arguments);
    let matches = matches.map_err(|error| {
        let place = file.map_or_else(String::new, |file| format!("{}: ", file.display()));
        Failure::usage(format!("{place}{}", super::in_one_line(&error)))
    })?;
    let (_, matches) = matches.subcommand().expect("the verb is `serve`");
    let mut found = Vec::new();
    for argument in settings(serve(command)) {
        let (id, name) = (argument.get_id().as_str(), argument.get_long().unwrap_or_default());
        let Some(values) = matches.get_raw(id) else { continue };
        let value: Vec<_> = values.map(OsStr::to_string_lossy).collect();
        let source = match matches.value_source(id) {
            Some(ValueSource::CommandLine) if in_file.contains_key(name) => "from the file".to_owned(),
            Some(ValueSource::EnvVariable) => {
                format!("from {}", argument.get_env().unwrap_or_default().to_string_lossy())
            }
            Some(ValueSource::CommandLine) => continue,
            _ => "built in".to_owned(),
        };
        found.push((name.to_owned(), value.join(","), source));
    }
    Ok(found)
}

/// A file with everything in it, all but a few settings as comments.
fn template(serve: &Command) -> String {
    let mut text = String::from(
        "# A node of a kvstore cluster: kvstore serve --config FILE. Flags and the variables KVSTORE_... count before this\n\
         # file. What begins with '#' is what is built in, or an example.\n",
    );
    for argument in settings(serve) {
        let name = argument.get_long().unwrap_or_default();
        text.push('\n');
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        for line in wrapped(&help, 110) {
            let _ = writeln!(text, "# {line}");
        }
        let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
        let default = argument.get_default_values().first().map(|value| value.to_string_lossy().into_owned());
        let _ = match (name, default) {
            // For new clusters: nobody comes in from outside before there is a user.
            ("protected-mode", _) => writeln!(text, "{name} = true"),
            (_, _) if is_switch => writeln!(text, "#{name} = false"),
            (_, Some(value)) => writeln!(text, "#{name} = {}", toml::Value::String(value)),
            (_, None) => writeln!(text, "#{name} = \"\""),
        };
    }
    text
}

fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is a first line");
        if !line.is_empty() && line.len() + word.len() >= width {
            lines.push(word.to_owned());
        } else {
            line.push_str(if line.is_empty() { "" } else { " " });
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    fn read_text(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let command = super::super::CommandLine::command();
        let read = read(file.path(), serve(&command)).map_err(|failure| failure.to_string())?;
        Ok(read.into_values().flatten().map(|argument| argument.into_string().unwrap()).collect())
    }

    #[test]
    fn files_that_no_node_could_use_here_are_named() {
        let setting = |name: &str, value: &str| (name.to_owned(), value.to_owned(), String::new());
        assert_eq!(unusable_files(&[setting("data-dir", "/nowhere")]), Vec::<String>::new());
        let told =
            unusable_files(&[setting("password-file", "/no/password"), setting("tls-ca", "/no/ca.crt")]);
        assert!(told.len() == 2 && told[1].contains("/no/password"), "{told:?}");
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
        assert!(read_text(&[0xff, 0xfe, 0]).unwrap_err().contains("no text"));
    }

    #[test]
    fn what_is_wrong_is_named_with_what_was_meant() {
        for (text, expected) in [
            ("eleciton-timeout = '1s'", "no setting 'eleciton-timeout'; did you mean 'election-timeout'?"),
            ("id = 1\nid = 2", "line 2: duplicate key"),
            ("lease-reads = 'yes'", "'lease-reads' is true or false"),
            ("[id]\nx = 1", "'id' is a text, a number"),
            ("xyzzy = 1", "config init"),
        ] {
            let told = read_text(text.as_bytes()).unwrap_err();
            assert!(told.contains(expected), "{told}");
        }
    }

    #[test]
    fn the_file_that_is_written_is_right_and_closed_to_strangers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let command = super::super::CommandLine::command();
        std::fs::write(&file, template(serve(&command))).unwrap();
        let found = effective(Some(file.path()), &command).unwrap();
        let of = |name: &str| {
            found.iter().find(|(found, ..)| found == name).map(|(_, value, source)| (&value[..], &source[..]))
        };
        assert_eq!(of("protected-mode"), Some(("true", "from the file")));
        assert_eq!(of("election-timeout"), Some(("500ms", "built in")));
    }
}
