//! What `kvstore` adds to the handling of configuration files.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command, FromArgMatches as _, Subcommand};
use paxos::plugins::Plugins;
use paxos_server::common::{
    Program,
    cli::{
        config::{self, Resolved, built, serve},
        credentials::CertificateOptions,
    },
};

use super::{
    credentials::{LoginOptions, PASSWORD_VARIABLE, install_certificates},
    failure::{Failure, Result},
    redis_conf,
    serve::ServeOptions,
    terminal::eprint_line,
};
use crate::{node, program::with_plugins};

/// The subcommands of `config`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum ConfigCommand {
    #[command(flatten)]
    Common(config::ConfigCommand),
    /// Convert a redis.conf or an ACL file, and list what does not carry over; never overwrites a file
    Convert {
        /// The file of Redis or Valkey. Its 'include' and 'aclfile' directives are followed
        file: PathBuf,
        /// Where to write kvstore.toml and, if they are needed, the password file and setup.redis
        #[arg(long, value_name = "DIR", default_value = ".")]
        output_dir: PathBuf,
    },
}

pub(super) fn run(action: &ConfigCommand, plugins: Plugins, command: &Command) -> Result {
    match action {
        ConfigCommand::Common(action) => config::run(&Rules(plugins), action, command),
        ConfigCommand::Convert { file, output_dir } => {
            redis_conf::run(file, output_dir, serve(&built(command)))
        }
    }
}

pub(super) struct Rules(pub(super) Plugins);

impl config::Rules for Rules {
    fn program(&self) -> Program {
        with_plugins(self.0)
    }

    fn check(&self, matches: &ArgMatches, has_id: bool) -> Result<()> {
        install_certificates(&CertificateOptions::from_arg_matches(matches).map_err(Failure::usage)?)?;
        LoginOptions::from_arg_matches(matches).map_err(Failure::usage)?.install()?;
        let options = ServeOptions::from_arg_matches(matches).map_err(Failure::usage)?;
        options.process.log_filter()?;
        let mut config = options.node_config(self.0)?;
        for warning in config.warnings() {
            eprint_line!("note: {warning}");
        }
        if has_id && options.node.witness {
            return Ok(node::witness::config(config).map(drop)?);
        }
        if has_id {
            config.check()?;
            return Ok(node::check_data_directory(&config)?);
        }
        config.id = config.cluster.iter().flatten().next().map_or(config.id, |(id, _)| *id);
        Ok(config.check()?)
    }

    fn veto_default(&self, name: &str, resolved: &Resolved) -> Option<&'static str> {
        (name == "resp" && resolved.is_set("tls-client-auth"))
            .then_some("that port would bypass --tls-client-auth")
    }

    /// Warns about settings that appear to secure the node but do not.
    fn warnings(&self, resolved: &Resolved) -> Vec<String> {
        let mut warnings = Vec::new();
        if std::env::var_os(PASSWORD_VARIABLE).is_some() && !resolved.is_set("password-file") {
            warnings.push(format!(
                "{PASSWORD_VARIABLE} is used to log in to other nodes and does not make this node ask for a \
                 password; use --password-file for that"
            ));
        }
        let resp = resolved.value("resp");
        if resolved.is_set("tls-client-auth")
            && resp.is_none_or(|resp| !resp.is_empty() && !resp.eq_ignore_ascii_case("off"))
        {
            let warning =
                "the plaintext port accepts clients without a certificate; close it with --resp off";
            warnings.push(warning.into());
        }
        warnings
    }

    fn recognize(&self, file: &Path, contents: &[u8]) -> Option<String> {
        let format = redis_conf::Format::of(contents)?;
        Some(format!(
            "this is {format}, not TOML; convert it with: kvstore config convert {}",
            file.display()
        ))
    }

    /// A new cluster rejects remote clients until it has a password.
    fn recommended(&self) -> &[&str] {
        &["protected-mode"]
    }
}

#[cfg(test)]
mod tests {
    use paxos_server::common::cli::config::{effective, read, template};

    use super::{super::program::command, *};

    const RULES: Rules = Rules(Plugins::new(&[]));

    fn read_text(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let command = command(RULES.0);
        let read = read(&RULES, file.path(), serve(&command)).map_err(|failure| failure.to_string())?;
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
        let command = command(RULES.0);
        std::fs::write(&file, template(&RULES, serve(&command))).unwrap();
        let found = effective(&RULES, Some(file.path()), &command).unwrap();
        let of = |name: &str| {
            found.iter().find(|(found, ..)| found == name).map(|(_, value, source)| (&value[..], &source[..]))
        };
        assert_eq!(of("protected-mode"), Some(("true", "from the file")));
        assert_eq!(of("election-timeout"), Some(("500ms", "built in")));
    }
}
