use std::time::Duration;

use clap::Args;
pub use paxos_server::cli::OutputFormat as Output;

/// The flags of every subcommand that connects to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ClientOptions {
    /// The Redis addresses of one or more nodes: host:port, redis://user:password@host:port, or
    /// rediss://host:port for TLS (with --tls-ca)
    #[arg(
        long,
        env = "KVSTORE_ENDPOINTS",
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    pub endpoints: Vec<String>,
    /// The output format
    #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
    pub output: Output,
    /// How long to wait for a connection or a reply (500ms, 5s, 1m)
    #[arg(long, env = "KVSTORE_TIMEOUT", value_parser = paxos_server::cli::duration, default_value = "5s")]
    pub timeout: Duration,
}
