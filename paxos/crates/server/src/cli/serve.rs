//! `serve`: runs one node until it is stopped.

use std::{num::NonZero, path::PathBuf, sync::Arc};

use clap::{ArgMatches, Args, FromArgMatches as _};

use super::credentials::Credentials;
use crate::{
    admin::Http,
    common::{
        Program,
        cli::{
            command_line, config,
            node_options::{NodeOptions, listener},
            serve::{ProcessOptions, Stop, Supervised},
        },
        failure::{Failure, Result},
        net::PeerTls,
        witness::{Witness, WitnessConfig},
    },
    config::{Config, DEFAULT_HTTP, DEFAULT_LISTEN},
    definition::Definition,
    node::{Layout, Node},
    state::GROUP,
};

/// The flags that a first cluster needs. `-h` shows only these.
const BASIC_FLAGS: &str = "config id cluster cluster-id join peer listen http data-dir import log";

#[derive(Clone, Debug, Args)]
#[command(after_help = "'--help' lists all flags.", after_long_help = "")]
#[command(mut_args(|flag| command_line::show_only(BASIC_FLAGS, flag)))]
pub(super) struct ServeOptions {
    #[command(flatten)]
    node: NodeOptions,
    /// Bootstrap the cluster from this unreplicated database, which is not changed
    ///
    /// Pass the flag to every node in --cluster. Only the one with the lowest id needs the file, and the others
    /// replicate from that node
    #[arg(long, env = "PROGRAM_IMPORT", value_name = "FILE", conflicts_with_all = ["join", "restore", "witness"])]
    import: Option<PathBuf>,
    /// The listener for the service's own routes, or off [default: 127.0.0.1:7001, or off with --tls-listen]
    #[arg(long, env = "PROGRAM_LISTEN", value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The listener for administration, the web page, /metrics, /livez and /readyz [default: 127.0.0.1:7201, or
    /// off with --tls-http]
    ///
    /// Any other address than a loopback one needs --password-file. Nodes that join must be able to reach it
    #[arg(long, env = "PROGRAM_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,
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
    /// service, but cannot act as nodes
    #[arg(long, env = "PROGRAM_TLS_PEER_NAME", value_name = "NAME", help_heading = "TLS")]
    tls_peer_name: Option<String>,
    #[command(flatten)]
    process: ProcessOptions,
    /// The number of threads that run routes and tasks [default: the number of cores]
    #[arg(long, env = "PROGRAM_THREADS", help_heading = "Process", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
}

impl ServeOptions {
    fn config(&self, Http { program, password, certificates }: Http) -> Result<Config> {
        let Self {
            node,
            import,
            listen,
            http,
            advertise_http,
            tls_listen,
            tls_http,
            tls_peers,
            tls_peer_name,
            ..
        } = self.clone();
        let plaintext = |given: Option<String>, tls: &Option<String>, default| {
            given.as_deref().or(tls.is_none().then_some(default)).and_then(listener)
        };
        let (listen, http) =
            (plaintext(listen, &tls_listen, DEFAULT_LISTEN), plaintext(http, &tls_http, DEFAULT_HTTP));
        Ok(Config {
            node: node.config(program)?,
            import,
            listen,
            tls_listen,
            http,
            tls_http,
            advertise_http,
            password,
            certificates,
            tls_peers,
            tls_peer_name,
        })
    }
}

pub(super) fn run<R: Clone + Send + Sync + 'static>(
    definition: Definition<R>,
    options: &ServeOptions,
    http: Http,
    warnings: &[String],
) -> Result {
    options.process.start_logging(warnings)?;
    if options.node.witness {
        let config = options.config(http.clone())?;
        let witness = WitnessConfig {
            setup: Layout::of(&definition).witness_setup(&config)?,
            version: definition.version,
            first_group: GROUP,
            protocol: Arc::new(http),
            http: config.http,
            tls_http: config.tls_http,
            password: config.password,
            certificates: config.certificates,
        };
        return options.process.run(definition.program, 1, Box::pin(Witness::start(witness)));
    }
    let threads = options
        .threads
        .map_or_else(|| std::thread::available_parallelism().map_or(1, NonZero::get), usize::from);
    options.process.run(definition.program, threads, Box::pin(Node::start(definition, options.config(http)?)))
}

impl<R: Clone + Send + Sync + 'static> Supervised for Node<R> {
    async fn is_ready(&self) -> bool {
        self.status().await.ready
    }

    fn is_alive(&self) -> bool {
        !self.has_halted()
    }

    async fn stop_requested(&self) -> Stop {
        let failure = self.failed().await;
        if self.needs_restart() { Stop::Repair(failure) } else { Stop::Failed(failure) }
    }

    async fn shutdown(self) {
        Self::shutdown(self).await;
    }
}

pub(super) struct Rules(Layout);

impl Rules {
    pub(super) const fn of<R: 'static>(definition: &Definition<R>) -> Self {
        Self(Layout::of(definition))
    }
}

impl config::Rules for Rules {
    fn program(&self) -> Program {
        self.0.program
    }

    fn check(&self, matches: &ArgMatches, has_id: bool) -> Result<()> {
        let options = ServeOptions::from_arg_matches(matches).map_err(Failure::usage)?;
        options.process.log_filter()?;
        let mut config = options
            .config(Credentials::from_arg_matches(matches).map_err(Failure::usage)?.load(self.0.program)?)?;
        if has_id && options.node.witness {
            return self.0.witness_setup(&config).map(drop);
        }
        if has_id {
            return self.0.check(&config);
        }
        config.node.id = config.node.cluster.iter().flatten().next().map_or(config.node.id, |(id, _)| *id);
        self.0.check_settings(&config)
    }
}
