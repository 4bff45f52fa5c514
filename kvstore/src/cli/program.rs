//! What `kvstore` adds to the standard command line of a server.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::{Arg, ArgMatches, Args as _, Command, FromArgMatches, Subcommand};
use kvstore_blobs::{BlobPlugin, Engine};
use paxos::{ApplyCommand, plugins::Plugins};
use paxos_server::{
    Certificates, Failure, NodeConfig, Program, Secret, Server,
    admin::Protocol,
    backup::BackupFormat,
    cli::{self, CommandLine, Demo, Settings},
    internal::{block_on, unless_interrupted},
};

use super::{
    archive::{Filter, ReplayOptions},
    bench,
    credentials::LoginOptions,
    demo, export, import, keys, redis_conf,
    serve::{self, ServeOptions, THREADS_DETAILS, THREADS_HELP},
    unlock, values,
};
use crate::{
    admin::{backup::Backups, protocol},
    net,
    node::Serving,
    program::{Result, with_plugins},
};

const ENDPOINTS_HELP: &str = "The Redis addresses of one or more nodes: host:port, which uses TLS if --tls-ca is set, \
    redis://user:password@host:port for plaintext, or rediss://host:port for TLS";

const TLS_CLIENTS: &str = "  redis-cli --tls --cacert DIR/ca.crt -h HOST -p PORT
  kvstore get KEY --endpoints HOST:PORT --tls-ca DIR/ca.crt
With --tls-client-auth, clients also need client.crt and client.key.";

/// Follows the standard examples in the help.
const EXAMPLES: &str = "  kvstore put greeting hello    # write a key to the demo
  redis-cli -p 7002 get greeting";

/// The order of the subcommands within each group of the help.
const SUBCOMMANDS: &str = "serve demo get put del incr cas bootstrap status member snapshot skip unlock leader placement archive backup export \
    import values bench config certs completions man version";

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Key(keys::KeyCommand),
    /// Export all keys as RESP commands or JSON lines
    Export(Box<export::ExportOptions>),
    /// Import the keys of a running Redis, Valkey or Redis Cluster, or of a file
    Import(Box<import::ImportOptions>),
    /// Give a user all permissions and a new password, by the right to read a node's data directory
    Unlock(unlock::UnlockOptions),
    /// Manage the value store of a stopped node
    #[command(subcommand)]
    Values(values::ValuesCommand),
    /// Benchmark a running cluster or a Redis server
    #[command(args_conflicts_with_subcommands = true)]
    Bench(Box<bench::BenchCommand>),
}

#[derive(Debug, Subcommand)]
enum ConfigAction {
    /// Convert a redis.conf or an ACL file, and list what does not carry over; never overwrites a file
    Convert {
        /// The file of Redis or Valkey. Its 'include' and 'aclfile' directives are followed
        file: PathBuf,
        /// Where to write kvstore.toml and, if they are needed, the password file and setup.redis
        #[arg(long, value_name = "DIR", default_value = ".")]
        output_dir: PathBuf,
    },
}

/// Runs the program with the process's arguments.
pub fn main() -> ExitCode {
    main_with(Plugins::default())
}

/// Like [`main`], with plug-ins. `--storage` and `--value-storage` accept their names. The first snapshot store and
/// the first transport replace the built-in ones; see `paxos/book/plugins/overview.md`.
pub fn main_with(plugins: Plugins) -> ExitCode {
    cli::main(KvStore { plugins, ..KvStore::default() }, std::env::args_os())
}

#[derive(Default)]
pub(super) struct KvStore {
    plugins: Plugins,
    /// Set by `log_in`.
    user: Option<String>,
    /// Set by `log_in`.
    password: Option<Secret>,
}

impl CommandLine for KvStore {
    type Replica = Arc<Serving>;

    fn program(&self) -> Program {
        with_plugins(self.plugins)
    }

    fn add_flags(&self, command: Command) -> Command {
        match command.get_name() {
            "kvstore" => LoginOptions::augment_args(command),
            "serve" => ServeOptions::augment_args(command),
            "demo" => demo::Store::augment_args(command),
            "verify" => ReplayOptions::augment_args(command),
            "log" => Filter::augment_args(command),
            _ => command,
        }
    }

    fn finish(&self, command: Command) -> Command {
        let examples = command.get_after_help().cloned().unwrap_or_default();
        let command = Action::augment_subcommands(command)
            .after_help(format!("{}\n{EXAMPLES}", examples.ansi()))
            .about("A replicated key-value store that ordinary Redis clients use unchanged")
            .long_about(None)
            .mut_args(|flag| flag.hide_short_help(true))
            .mut_arg("password_file", |flag| flag.hide_short_help(false))
            .mut_subcommand("serve", serve::finish)
            .mut_subcommand("config", |config| {
                ConfigAction::augment_subcommands(config)
                    .about("Write, check, show and convert configuration files")
            });
        command.mut_subcommands(|subcommand| {
            let position = SUBCOMMANDS.split_whitespace().position(|name| name == subcommand.get_name());
            subcommand.display_order(position.unwrap_or_default())
        })
    }

    fn adjust(&self, flag: Arg) -> Arg {
        let plugins = self.plugins;
        match flag.get_long() {
            Some("endpoints") => {
                flag.help(ENDPOINTS_HELP).default_value("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003")
            }
            Some("value-storage") => {
                let own: String = plugins.of::<BlobPlugin>().flat_map(|plugin| [plugin.name, ", "]).collect();
                flag.value_parser(move |name: &str| Engine::named(name, plugins)).help(format!(
                "The storage engine for --value-cache: {own}fjall or redb [default: that of the data directory, or \
                 else fjall]"
            ))
            }
            Some("threads") if flag.get_help_heading() == Some("Process") => flag
                .default_value("1")
                .help(THREADS_HELP)
                .long_help(format!("{THREADS_HELP}\n\n{THREADS_DETAILS}")),
            _ => flag,
        }
    }

    fn veto_default(&self, name: &str, settings: &Settings) -> Option<&'static str> {
        (name == "resp" && settings.is_set("tls-client-auth"))
            .then_some("that port would bypass --tls-client-auth")
    }

    fn recognize(&self, file: &Path, contents: &[u8]) -> Option<String> {
        let format = redis_conf::Format::of(contents)?;
        Some(format!(
            "this is {format}, not TOML; convert it with: kvstore config convert {}",
            file.display()
        ))
    }

    fn log_in(
        &mut self,
        certificates: Option<Certificates>,
        flags: &ArgMatches,
    ) -> Result<Arc<dyn Protocol>> {
        certificates.into_iter().for_each(net::install_certificates);
        let login: LoginOptions = parse(flags)?;
        self.password = login.read_password(self.program())?;
        self.user = login.user;
        Ok(protocol::system(self.plugins))
    }

    fn run(&mut self, matches: &ArgMatches) -> Option<Result> {
        let is_node = matches.subcommand_name() == Some("serve");
        if !is_node {
            net::use_tls_by_default();
        }
        if let Some(secret) = self.password.clone() {
            let usual = if is_node { net::NODE_USER } else { "default" };
            net::install_login(net::Login { user: self.user.take().unwrap_or_else(|| usual.into()), secret });
        }
        match matches.subcommand()? {
            (name, _) if Action::has_subcommand(name) => {
                Some(parse(matches).and_then(|action| run(action, self.plugins)))
            }
            ("config", config) if ConfigAction::has_subcommand(config.subcommand_name()?) => {
                let mut command = cli::command(self);
                command.build();
                let serve = command.find_subcommand("serve")?;
                Some(parse(config).and_then(|ConfigAction::Convert { file, output_dir }| {
                    redis_conf::run(&file, &output_dir, serve)
                }))
            }
            _ => None,
        }
    }

    fn server(
        self,
        node: NodeConfig,
        flags: &ArgMatches,
    ) -> Result<(Server<Arc<Serving>>, paxos_server::Config)> {
        let options: ServeOptions = parse(flags)?;
        Ok(serve::server(options.node_config(node, self.plugins, self.password)?, flags.get_flag("witness")))
    }

    fn demo(&self, flags: &ArgMatches) -> Result<Box<dyn Demo>> {
        Ok(Box::new(parse::<demo::Store>(flags)?))
    }

    fn backups(&self, flags: &ArgMatches) -> Arc<dyn BackupFormat> {
        let value_cache = flags.try_get_one("value_cache").ok().flatten().copied().unwrap_or_default();
        Arc::new(Backups { plugins: self.plugins, value_cache })
    }

    fn search(&self, flags: &ArgMatches) -> Result<impl Fn(&ApplyCommand) -> Vec<String>> {
        let filter: Filter = parse(flags)?;
        Ok(move |command: &ApplyCommand| filter.describe(command))
    }

    fn tls_advice(&self) -> (&'static str, String) {
        ("--tls-resp HOST:PORT", TLS_CLIENTS.into())
    }
}

fn run(action: Action, plugins: Plugins) -> Result {
    match action {
        Action::Key(command) => block_on(keys::run(&command)),
        Action::Export(options) => block_on(unless_interrupted(export::run(&options))),
        Action::Import(options) => block_on(import::run(&options, plugins)),
        Action::Unlock(options) => block_on(unlock::run(options)),
        Action::Values(action) => values::run(&action),
        Action::Bench(command) => block_on(bench::run(*command)),
    }
}

fn parse<T: FromArgMatches>(matches: &ArgMatches) -> Result<T> {
    T::from_arg_matches(matches).map_err(Failure::usage)
}

#[cfg(test)]
mod tests {
    use paxos_server::internal::listener;

    use super::*;
    use crate::node::{Config, DEFAULT_RESP};

    #[test]
    fn the_command_line_is_consistent() {
        cli::command(&KvStore::default()).debug_assert();
    }

    #[test]
    fn keywords_may_have_any_case() {
        let line = "kvstore serve --id 1 --route Redirect --max-memory AUTO --max-memory-policy AllKeys-LRU";
        cli::command(&KvStore::default()).try_get_matches_from(line.split(' ')).unwrap();
        assert_eq!("LevelDB".parse(), Ok(paxos_backends::Backend::LevelDb));
    }

    #[test]
    fn the_flags_have_the_same_defaults_as_an_embedded_node() {
        let matches = cli::command(&KvStore::default()).get_matches_from(["kvstore", "serve", "--id=1"]);
        let options: ServeOptions = parse(matches.subcommand().unwrap().1).unwrap();
        let config =
            options.node_config(NodeConfig::new(1, "kvstore-data"), Plugins::default(), None).unwrap();
        // An embedded node shares its container with the rest of the program.
        let embedded = Config { derives_max_memory: true, ..Config::new(1, "kvstore-data") };
        assert_eq!(format!("{config:#?}"), format!("{:#?}", embedded.resolved()));
    }

    #[test]
    fn flags_and_embedding_programs_get_the_same_plaintext_listener() {
        for (client_auth, given, expected) in [
            (false, None, Some(DEFAULT_RESP)),
            (true, None, None),
            (true, Some(DEFAULT_RESP), Some(DEFAULT_RESP)),
            (true, Some("host:1"), Some("host:1")),
            (false, Some("off"), None),
        ] {
            let mut embedded = Config::new(1, "data");
            let mut words = vec!["kvstore", "serve", "--id", "1"];
            embedded.tls.client_auth = client_auth;
            words.extend(client_auth.then_some("--tls-client-auth"));
            if let Some(given) = given {
                embedded.resp = listener(given);
                words.extend(["--resp", given]);
            }
            let matches = cli::command(&KvStore::default()).get_matches_from(words);
            let flags: ServeOptions = parse(matches.subcommand().unwrap().1).unwrap();
            let served = flags.node_config(embedded.node.clone(), Plugins::default(), None).unwrap();
            for config in [embedded, served] {
                assert_eq!(config.resolved().resp.as_deref(), expected, "{client_auth} {given:?}");
            }
        }
    }
}
