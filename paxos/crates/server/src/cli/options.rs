//! The flags that all client subcommands share.

use std::{sync::Arc, time::Duration};

use clap::{Args, ValueEnum};

use crate::{
    admin::{
        Outcome, Protocol,
        client::{Client, exit_status},
    },
    failure::Result,
    terminal::{Table, eprint_line, print, print_json},
};

/// The flags of every subcommand that connects to a cluster.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The nodes to try, in order
    #[arg(long, env = "PROGRAM_ENDPOINTS", hide_env_values = true, value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// The output format
    #[arg(short, long, env = "PROGRAM_OUTPUT", value_enum, default_value_t)]
    pub output: OutputFormat,
    /// How long to wait for a connection or a reply (500ms, 5s, 1m)
    #[arg(long, env = "PROGRAM_TIMEOUT", value_parser = crate::duration::duration, default_value = "5s")]
    pub timeout: Duration,
}

impl ClientOptions {
    pub(super) fn client(&self, protocol: Arc<dyn Protocol>) -> Client {
        let client = Client::new(protocol, self.endpoints.clone(), self.timeout);
        Client { on_wait: |why| eprint_line!("waiting: {why}"), ..client }
    }
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
    #[default]
    Table,
    /// JSON, for scripts
    Json,
}

/// The flags of subcommands that act on groups.
#[derive(Clone, Debug, Args)]
pub(crate) struct GroupOptions {
    /// Act only on this group [default: all groups]
    #[arg(long)]
    pub(super) group: Option<u32>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

impl GroupOptions {
    pub(super) fn client(&self, protocol: Arc<dyn Protocol>) -> Client {
        Client { group: self.group, ..self.client.client(protocol) }
    }

    pub(super) fn show(&self, outcomes: &[Outcome], table: fn(&[Outcome]) -> Table) -> Result {
        match self.client.output {
            OutputFormat::Table => print(table(outcomes)),
            OutputFormat::Json => print_json(&outcomes),
        }
        exit_status(outcomes)
    }
}
