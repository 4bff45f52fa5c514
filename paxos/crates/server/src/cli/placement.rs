//! `placement`: shards a cluster, and shows where its groups are.

use std::{sync::Arc, time::Duration};

use clap::{ArgGroup, Subcommand, builder::BoolishValueParser};
use indicatif::HumanBytes;

use super::options::{ClientOptions, OutputFormat};
use crate::{
    admin::{PlacementChange, PlacementReport, Protocol},
    failure::{Exit, Result},
    terminal::{Table, or_dash, print, print_line},
};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PlacementCommand {
    /// Change the policy
    #[command(group(ArgGroup::new("change").required(true).multiple(true)))]
    Set {
        /// Keep each group on only its voters; off: keep all groups on every node again
        #[arg(long, group = "change", value_name = "on|off", value_parser = BoolishValueParser::new())]
        #[arg(num_args = 0..=1, default_missing_value = "on", hide_possible_values = true)]
        sharded: Option<bool>,
        /// The replicas of each group: 1, 3, 5 or 7 [default: 3]
        #[arg(long, group = "change")]
        voters: Option<usize>,
        /// How long a node may be down before its replicas are replaced [default: 10m]
        #[arg(long, group = "change", value_parser = crate::duration::duration)]
        replace_after: Option<Duration>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Show each node's share, each group's voters, the moves, and why a move waits
    Show(ClientOptions),
    /// Plan no more moves, not even repairs. Those that have begun are finished
    Pause(ClientOptions),
    /// Plan moves again
    Resume(ClientOptions),
}

impl PlacementCommand {
    pub(crate) async fn run(&self, protocol: Arc<dyn Protocol>) -> Result {
        let none = PlacementChange::default();
        let (options, change) = match *self {
            Self::Set { sharded, voters, replace_after, ref client } => {
                (client, PlacementChange { sharded, voters, replace_after, ..none })
            }
            Self::Show(ref client) => (client, none),
            Self::Pause(ref client) => (client, PlacementChange { paused: Some(true), ..none }),
            Self::Resume(ref client) => (client, PlacementChange { paused: Some(false), ..none }),
        };
        let report = options.client(protocol).place(change).await?;
        Ok(show(&report, options.output, if matches!(self, Self::Show(_)) { everything } else { nodes }))
    }
}

pub(super) fn show(
    report: &PlacementReport,
    output: OutputFormat,
    tables: fn(&PlacementReport) -> String,
) -> Exit {
    match output {
        OutputFormat::Json => print_line!("{}", serde_json::json!(report)),
        OutputFormat::Table if report.nodes.is_empty() => print_line!("{}", report.summary()),
        OutputFormat::Table => print(format_args!("{}\n\n{}", report.summary(), tables(report))),
    }
    Exit::Ok
}

pub(super) fn nodes(report: &PlacementReport) -> String {
    let mut table = Table::new(&["NODE", "ENDPOINT", "ZONE", "STATE", "REPLICAS", "SIZE", "FREE"]);
    for node in &report.nodes {
        let state = match (node.alive, node.draining) {
            (Some(false), true) => "down, draining",
            (Some(false), false) => "down",
            (_, true) => "draining",
            (_, false) => "up",
        };
        table.row([
            node.id.to_string(),
            node.endpoint.clone().unwrap_or_else(|| "-".into()),
            if node.zone.is_empty() { "-".into() } else { node.zone.escape_debug().to_string() },
            state.into(),
            node.replicas.to_string(),
            HumanBytes(node.bytes).to_string(),
            node.free_bytes.map_or_else(|| "-".into(), |free| HumanBytes(free).to_string()),
        ]);
    }
    table.to_string()
}

fn everything(report: &PlacementReport) -> String {
    let mut groups = Table::new(&["GROUP", "VOTERS", "PREFERRED LEADER", "SIZE", "ACTIVITY"]);
    for group in &report.groups {
        groups.row([
            group.group.to_string(),
            group.voters.iter().map(u64::to_string).collect::<Vec<_>>().join(","),
            or_dash(group.preferred_leader),
            HumanBytes(group.bytes).to_string(),
            group.activity.clone().unwrap_or_else(|| "-".into()),
        ]);
    }
    format!(
        "{}\n{groups}\nGroup 0 is on every node. The replicas of a node that is down are replaced after {} s.\n",
        nodes(report),
        report.replace_after_seconds
    )
}
