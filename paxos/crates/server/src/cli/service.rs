//! The command line of a program that is administered over HTTP.

use std::{ffi::OsString, path::PathBuf, process::ExitCode, sync::Arc};

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches as _};
use paxos::ApplyCommand;

use super::{
    command_line::CommandLine,
    credentials::{read_monitor_password, read_password},
    demo::{Demo, DemoOptions},
    help::serve_examples,
    main::main,
    node_options::listener,
    parsing::show_only,
};
use crate::{
    admin::{Http, Protocol, commands::describe_matching},
    backup::BackupFormat,
    config::{Config, DEFAULT_CLIENT_MEMORY_MIB, DEFAULT_HTTP, DEFAULT_LISTEN, NodeConfig},
    failure::{Failure, Result},
    net::{Certificates, PeerTls},
    program::Program,
    server::{Contents, Server},
    service::Backups,
    terminal::print_line,
};

/// The flags that a first cluster needs. `-h` shows only these.
const BASIC_FLAGS: &str = "config id cluster cluster-id join peer listen http data-dir import log";

const ENDPOINTS_HELP: &str = "The --http or --tls-http addresses of one or more nodes: host:port, which uses TLS if \
    --tls-ca is set, http://host:port or https://host:port";

impl<R: Clone + Send + Sync + 'static> Server<R> {
    /// Runs the program with the process's arguments. It starts its own tokio runtime, and logs to standard error
    /// unless a `tracing` subscriber is installed.
    pub fn main(self) -> ExitCode {
        self.main_with(std::env::args_os())
    }

    /// Like [`main`](Self::main), with these arguments, of which the first is ignored. `demo` needs the
    /// executable itself to accept `serve`.
    pub fn main_with(self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
        main(Standard { http: Http::new(self.program, None, None), server: self }, arguments)
    }
}

struct Standard<R> {
    server: Server<R>,
    http: Http,
}

#[derive(Debug, Args)]
pub(super) struct Login {
    /// A file or pipe whose only line is the administrator's password, the same on all nodes
    #[arg(long, env = "PROGRAM_PASSWORD_FILE", value_name = "FILE", global = true)]
    password_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ServeFlags {
    /// Bootstrap the cluster from this unreplicated database, which is not changed
    ///
    /// Pass the flag to every node in --cluster. Only the one with the lowest id needs the file, and the others
    /// replicate from that node
    #[arg(long, env = "PROGRAM_IMPORT", value_name = "FILE", conflicts_with_all = ["join", "restore", "witness"])]
    import: Option<PathBuf>,
    /// The key-value engine for the service's state. An existing state is converted [default: that of the data directory, or
    /// the first of the plug-ins, redb, leveldb and memory that is built in]
    #[arg(long, env = "PROGRAM_STATE_ENGINE", value_name = "NAME")]
    state_engine: Option<String>,
    /// The listener for the service's own routes, or off [default: 127.0.0.1:7001, or off with --tls-listen]
    #[arg(long, env = "PROGRAM_LISTEN", value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The memory for the requests and responses of those routes. Beyond it, calls are refused. The node needs
    /// about five times as much
    #[arg(long, env = "PROGRAM_CLIENT_MEMORY_MIB", value_name = "MIB", default_value_t = DEFAULT_CLIENT_MEMORY_MIB)]
    client_memory_mib: u32,
    /// The listener for administration, the web page, /metrics, /livez, /readyz and /trafficz [default: 127.0.0.1:7201, or
    /// off with --tls-http]
    ///
    /// Any other address than a loopback one needs --password-file. Nodes that join must be able to reach it
    #[arg(long, env = "PROGRAM_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,
    /// A file whose only line is a password that gives access only to the web page, the status and /metrics
    #[arg(long, env = "PROGRAM_MONITOR_PASSWORD_FILE", value_name = "FILE")]
    monitor_password_file: Option<PathBuf>,
    /// Start although other machines can reach --peer or --http without a password or a certificate. Anyone who
    /// reaches those ports can read and change all data
    #[arg(long, env = "PROGRAM_ALLOW_UNAUTHENTICATED_ACCESS")]
    allow_unauthenticated_access: bool,
    /// Admit nodes and remote handles that have no password, as while a cluster is getting its first one.
    /// Anyone who reaches --peer can then read and change all data, unless --tls-peers is require
    #[arg(long, env = "PROGRAM_ALLOW_UNAUTHENTICATED_PEERS")]
    allow_unauthenticated_peers: bool,
    /// Keep rollback to the previous release possible: while any node runs with this flag, the cluster
    /// version is not raised, and features that need a newer one stay off
    #[arg(long, env = "PROGRAM_HOLD_LEVEL")]
    hold_level: bool,
    /// The address for administration [default: --tls-http or --http, with the peer address's host instead of
    /// 0.0.0.0]
    #[arg(
        long,
        env = "PROGRAM_ADVERTISE_HTTP",
        value_name = "HOST:PORT",
        help_heading = "Advertised addresses"
    )]
    advertise_http: Option<String>,
    /// Like --listen, with TLS
    #[arg(long, env = "PROGRAM_TLS_LISTEN", value_name = "HOST:PORT", help_heading = "TLS")]
    tls_listen: Option<String>,
    /// Like --http, with TLS
    #[arg(long, env = "PROGRAM_TLS_HTTP", value_name = "HOST:PORT", help_heading = "TLS")]
    tls_http: Option<String>,
    /// Mutual TLS between nodes. To enable it in a running cluster, restart each node with prefer, then each node
    /// with require [default: require if there are certificates]
    #[arg(long, env = "PROGRAM_TLS_PEERS", value_name = "MODE", value_enum, help_heading = "TLS")]
    tls_peers: Option<PeerTls>,
    /// A name that every node's certificate must be valid for. Other certificates from --tls-ca can then call the
    /// service, but cannot act as nodes [default: {program}-node]
    #[arg(long, env = "PROGRAM_TLS_PEER_NAME", value_name = "NAME", help_heading = "TLS")]
    tls_peer_name: Option<String>,
    #[arg(long, hide = true, default_value_t = 0)]
    demo_port_offset: u16,
}

#[derive(Debug, Args)]
struct DemoFlags {
    /// More flags for each node's 'serve'
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Debug, Args)]
struct Filter {
    /// Only commands whose text contains this
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
}

impl<R: Clone + Send + Sync + 'static> CommandLine for Standard<R> {
    type Replica = R;

    fn program(&self) -> Program {
        self.server.program
    }

    fn add_flags(&self, command: Command) -> Command {
        match command.get_name() {
            // The program may have the name of a subcommand, but only it has a certificate yet.
            _ if command.get_arguments().any(Arg::is_global_set) => Login::augment_args(command),
            "serve" => ServeFlags::augment_args(command),
            "demo" => DemoFlags::augment_args(command),
            "log" => Filter::augment_args(command),
            _ => command,
        }
    }

    fn finish(&self, command: Command) -> Command {
        let extensions = &self.server.extensions;
        let own = extensions.subcommands.iter().flat_map(|it| it.command.get_subcommands());
        let flags = || extensions.flags.iter().map(|it| &it.command);
        let is_sharded = !matches!(&self.server.contents, Contents::Service(state) if state.shards() == 0);
        let examples = serve_examples(&command);
        command
            .subcommands(own.map(|it| it.clone().display_order(0)))
            .mut_subcommand("placement", |it| {
                it.about("Show where the shards are, or change the policy").hide(!is_sharded)
            })
            .mut_subcommand("serve", |serve| {
                serve
                    .after_help(format!("{examples}\n\n'--help' lists all flags."))
                    .after_long_help(examples)
                    .mut_args(|flag| show_only(BASIC_FLAGS, flag))
                    .next_help_heading("Service")
                    .args(flags().flat_map(Command::get_arguments))
                    .groups(flags().flat_map(Command::get_groups))
            })
    }

    fn adjust(&self, flag: Arg) -> Arg {
        match flag.get_long() {
            Some("endpoints") => {
                flag.help(ENDPOINTS_HELP).default_value("127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203")
            }
            Some(name) if is_useless(name, &self.server) => flag.hide(true),
            _ => flag,
        }
    }

    fn log_in(
        &mut self,
        certificates: Option<Certificates>,
        flags: &ArgMatches,
    ) -> Result<Arc<dyn Protocol>> {
        self.http = log_in(self.program(), certificates, flags)?;
        let own = if let Contents::Application(it) = &self.server.contents { it.protocol() } else { None };
        Ok(own.unwrap_or_else(|| Arc::new(self.http.clone())))
    }

    fn run(&mut self, matches: &ArgMatches) -> Option<Result> {
        let name = matches.subcommand_name()?;
        let subcommands = &mut self.server.extensions.subcommands;
        let own = subcommands.iter().position(|it| it.command.find_subcommand(name).is_some())?;
        Some((subcommands.remove(own).run)(matches, self.http.clone()))
    }

    fn server(self, node: NodeConfig, flags: &ArgMatches) -> Result<(Server<R>, Config)> {
        let config = config(node, self.http, flags)?;
        if config.mounted_at().is_some() {
            return Err(Failure::usage("--http off needs --tls-http host:port, for administration"));
        }
        Ok((self.server, config))
    }

    fn demo(&self, flags: &ArgMatches) -> Result<Box<dyn Demo>> {
        let DemoFlags { flags } = DemoFlags::from_arg_matches(flags).map_err(Failure::usage)?;
        let has_routes = !self.server.extras.routes.is_empty();
        // The flags of `serve` may add either.
        let has_flags = !self.server.extensions.flags.is_empty();
        let has_listeners = !self.server.extras.listeners.is_empty() || (has_flags && !has_routes);
        Ok(Box::new(ServiceDemo {
            program: self.program(),
            flags,
            has_routes: has_routes || has_flags,
            has_listeners,
        }))
    }

    fn backups(&self, _: &ArgMatches) -> Arc<dyn BackupFormat> {
        match &self.server.contents {
            Contents::Service(state) => Arc::new(Backups::new(state, self.http.clone())),
            Contents::Application(application) => application.backups(),
        }
    }

    fn search(&self, flags: &ArgMatches) -> Result<impl Fn(&ApplyCommand) -> Vec<String>> {
        let part = Filter::from_arg_matches(flags).map_err(Failure::usage)?.contains.unwrap_or_default();
        Ok(move |command: &ApplyCommand| describe_matching(command, &part).into_iter().collect())
    }

    fn tls_advice(&self) -> (&'static str, String) {
        let clients = format!(
            "  curl --cacert DIR/ca.crt https://HOST:PORT/\n  {} status --endpoints HOST:PORT --tls-ca DIR/ca.crt\n\
             A handle in another process also needs client.crt and client.key.",
            self.program()
        );
        ("--tls-listen HOST:PORT --tls-http HOST:PORT", clients)
    }
}

pub(super) fn log_in(
    program: Program,
    certificates: Option<Certificates>,
    flags: &ArgMatches,
) -> Result<Http> {
    let Login { password_file } = Login::from_arg_matches(flags).map_err(Failure::usage)?;
    Ok(Http::new(program, read_password(program, password_file.as_deref())?, certificates))
}

pub(super) fn config(node: NodeConfig, login: Http, flags: &ArgMatches) -> Result<Config> {
    let ServeFlags {
        import,
        state_engine,
        listen,
        http,
        monitor_password_file,
        allow_unauthenticated_access,
        allow_unauthenticated_peers,
        hold_level,
        advertise_http,
        client_memory_mib,
        tls_listen,
        tls_http,
        tls_peers,
        tls_peer_name,
        demo_port_offset,
    } = ServeFlags::from_arg_matches(flags).map_err(Failure::usage)?;
    let plaintext = |given: Option<String>, tls: &Option<String>, default| {
        given.as_deref().or(tls.is_none().then_some(default)).and_then(listener)
    };
    let listen = plaintext(listen, &tls_listen, DEFAULT_LISTEN);
    let http = plaintext(http, &tls_http, DEFAULT_HTTP);
    let Http { password, certificates, .. } = login;
    Ok(Config {
        node,
        import,
        state_engine,
        listen,
        tls_listen,
        client_memory_mib,
        http,
        tls_http,
        advertise_http,
        password,
        monitor_password: read_monitor_password(monitor_password_file.as_deref())?,
        allow_unauthenticated_access,
        allow_unauthenticated_peers,
        holds_rollback: hold_level,
        certificates,
        tls_peers,
        tls_peer_name,
        platform: None,
        port_offset: demo_port_offset,
    })
}

struct ServiceDemo {
    program: Program,
    flags: Vec<String>,
    has_routes: bool,
    has_listeners: bool,
}

impl Demo for ServiceDemo {
    fn flags(&self, options: &DemoOptions, node: u16) -> Vec<String> {
        let own = ["--listen".into(), options.clients(node), format!("--demo-port-offset={}", node - 1)];
        [&own, &self.flags[..]].concat()
    }

    fn endpoint(&self, options: &DemoOptions, node: u16) -> String {
        options.http(node)
    }

    fn print_examples(&self, options: &DemoOptions) {
        let urls: Vec<_> =
            (1..=options.nodes).map(|node| format!("http://{}", options.clients(node))).collect();
        if self.has_routes {
            print_line!("routes  {}", urls.join("  "));
        }
        if self.has_listeners {
            print_line!(
                "ports   a listener of the service's own has its usual port on node 1, and the next ones on the others"
            );
        }
        print_line!("\ntry     {} status --endpoints {}", self.program, options.http(1));
    }
}

/// Whether the flag does not apply to this kind of service.
pub(super) fn is_useless<R: 'static>(flag: &str, server: &Server<R>) -> bool {
    (flag == "state-engine" && server.find_engine.is_none())
        || matches!(&server.contents, Contents::Service(state) if flag == "sharded" || (flag == "import" && !state.can_import()))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{config_file, main::command, node_options::NodeOptions, parsing},
        *,
    };

    fn standard() -> Standard<()> {
        let server = Server::new("test", Arc::new(|_| Err(std::io::ErrorKind::Unsupported.into())));
        Standard { http: Http::new(server.program, None, None), server }
    }

    fn read_text(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let own = standard();
        std::fs::write(&file, bytes).unwrap();
        let read = config_file::read(&own, file.path(), config_file::serve(&command(&own)))
            .map_err(|it| it.to_string())?;
        Ok(read.into_values().flatten().map(|argument| argument.into_string().unwrap()).collect())
    }

    #[test]
    fn the_help_has_a_group_for_every_standard_subcommand() {
        let help = command(&standard()).render_help().to_string();
        for text in ["Start a cluster:\n  serve ", "Operate a cluster:\n", "Examples:\n  test demo "] {
            assert!(help.contains(text), "{help}");
        }
        assert!(!help.contains("Work with the data") && !help.contains("placement"), "{help}");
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
            ("hold-level = 1", "'hold-level' must be true or false"),
            ("lease-reads = 'yes'", "'lease-reads' must be true or false"),
            ("[id]\nx = 1", "'id' must be a string, a number"),
            ("lease-reads = true\nlease_reads = false", "'lease-reads' is set twice"),
            ("xyzzy = 1", "config init"),
        ] {
            let error = read_text(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_flags_have_the_same_defaults_as_an_embedded_node() {
        let matches = command(&standard()).get_matches_from(["test", "serve", "--id=1"]);
        let flags = matches.subcommand().unwrap().1;
        let own = standard();
        let node = NodeOptions::from_arg_matches(flags).unwrap().config(own.program()).unwrap();
        let config = own.server(node, flags).unwrap().1;
        assert_eq!(format!("{config:#?}"), format!("{:#?}", Config::new(1, "test-data")));
    }

    #[test]
    fn a_usage_error_is_one_line() {
        let message = |line: &str| {
            let parsed = command(&standard()).try_get_matches_from(line.split(' '));
            parsing::in_one_line(&parsed.expect_err("a mistake"))
        };
        assert_eq!(
            message("test serve --idd 1"),
            "unexpected argument '--idd' found; tip: a similar argument exists: '--id'"
        );
        assert_eq!(
            message("test statsu"),
            "unrecognized subcommand 'statsu'; tip: a similar subcommand exists: 'status'"
        );
        assert_eq!(
            message("test serve --nothing-like-this"),
            "unexpected argument '--nothing-like-this' found"
        );
        assert_eq!(
            message("test serve --id x"),
            "invalid value 'x' for '--id <ID>': invalid digit found in string"
        );
        assert_eq!(message("test serve --id"), "a value is required for '--id <ID>' but none was supplied");
    }
}
