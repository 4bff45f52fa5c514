//! The subcommands `leader` and `snapshot`.

use std::sync::Arc;

use clap::{Args, Subcommand};
use paxos::NodeId;
use serde_json::json;

use super::options::{GroupOptions, OutputFormat};
use crate::{
    admin::{Action, Outcome, Protocol, client::exit_status},
    failure::{Exit, Failure, Result},
    terminal::{Table, or_dash, print, print_json},
};

/// The arguments of `leader`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct LeaderOptions {
    #[command(subcommand)]
    action: Option<LeaderCommand>,
    #[command(flatten)]
    options: GroupOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum LeaderCommand {
    /// Transfer leadership to another node. It keeps leading regardless of priorities and distance, until it
    /// fails or becomes much slower, or the voters or their priorities change
    Transfer {
        /// The id of the new leader
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        #[command(flatten)]
        options: GroupOptions,
    },
}

pub(super) async fn leader(leader: &LeaderOptions, protocol: Arc<dyn Protocol>) -> Result {
    let (options, action) = match &leader.action {
        None => (&leader.options, Action::Leader),
        Some(LeaderCommand::Transfer { id, options }) => (options, Action::Transfer { to: NodeId(*id) }),
    };
    let outcomes: Vec<Outcome> = options.client(protocol).execute(action).await?;
    options.show(&outcomes, |outcomes| {
        let mut table = Table::new(&["GROUP", "LEADER"]);
        for outcome in outcomes {
            table.row(vec![outcome.group.to_string(), or_dash(outcome.leader)]);
        }
        table
    })
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot and trim the log on every node in --endpoints
    #[command(mut_arg("timeout", |timeout| timeout.default_value("1h")))]
    Save(GroupOptions),
}

pub(super) async fn snapshot(action: &SnapshotCommand, protocol: Arc<dyn Protocol>) -> Result {
    let SnapshotCommand::Save(options) = action;
    let mut table = Table::new(&["ENDPOINT", "GROUP", "SNAPSHOT"]);
    let mut list = Vec::new();
    let mut exit = Ok(Exit::Ok);
    for (endpoint, node) in options.client(protocol).each_node() {
        let status = match node.execute(Action::Snapshot).await {
            Ok(outcomes) => {
                for outcome in &outcomes {
                    table.row([endpoint.clone(), outcome.group.to_string(), or_dash(outcome.snapshot)]);
                }
                list.push(json!({"endpoint": endpoint, "groups": outcomes}));
                exit_status(&outcomes)
            }
            Err(failure) => {
                list.push(json!({"endpoint": endpoint, "error": failure.text}));
                Err(failure)
            }
        };
        exit = exit.and(status.map_err(|failure| Failure::error(format!("{endpoint}: {failure}"))));
    }
    match options.client.output {
        OutputFormat::Table => print(table),
        OutputFormat::Json => print_json(&list),
    }
    exit
}
