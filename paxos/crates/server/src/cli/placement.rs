//! `placement`: shards a cluster, and shows where its groups are.

use std::{sync::Arc, time::Duration};

use clap::{ArgGroup, Subcommand, builder::BoolishValueParser};
use indicatif::HumanBytes;
use paxos::NodeId;

use super::options::{ClientOptions, OutputFormat};
use crate::{
    admin::{GroupPlacement, PlacementChange, PlacementReport, Protocol, client::Client},
    failure::{Exit, Result},
    terminal::{Table, block_on, or_dash, print, print_line},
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
    /// Move a group to some nodes, and keep it there unless one is dead or drained
    #[command(visible_alias = "move")]
    Pin {
        /// The group's number
        group: u32,
        /// The ids of the nodes; the planner chooses any further voters [default: its present voters]
        #[arg(long, value_name = "IDS", value_delimiter = ',')]
        to: Vec<u64>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Let the planner move a pinned group again
    Unpin {
        /// The group's number
        group: u32,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Plan no more moves, not even repairs. Those that have begun are finished
    Pause(ClientOptions),
    /// Plan moves again
    Resume(ClientOptions),
}

impl PlacementCommand {
    pub(crate) fn run(&self, protocol: Arc<dyn Protocol>) -> Result {
        block_on(self.execute(protocol))
    }

    async fn execute(&self, protocol: Arc<dyn Protocol>) -> Result {
        let none = PlacementChange::default();
        let (options, change) = match *self {
            Self::Set { sharded, voters, replace_after, ref client } => {
                (client, PlacementChange { sharded, voters, replace_after, ..none })
            }
            Self::Show(ref client) => (client, none),
            Self::Pin { group, ref to, ref client } => {
                let nodes = pinned_nodes(&client.client(Arc::clone(&protocol)), group, to).await?;
                (client, PlacementChange { pin: Some((group, nodes)), ..none })
            }
            Self::Unpin { group, ref client } => {
                (client, PlacementChange { pin: Some((group, Vec::new())), ..none })
            }
            Self::Pause(ref client) => (client, PlacementChange { paused: Some(true), ..none }),
            Self::Resume(ref client) => (client, PlacementChange { paused: Some(false), ..none }),
        };
        let report = options.client(protocol).place(change).await?;
        let shows_groups = matches!(self, Self::Show(_) | Self::Pin { .. } | Self::Unpin { .. });
        Ok(show(&report, options.output, if shows_groups { everything } else { nodes }))
    }
}

/// `given`, or else the present voters of `group`. The node rejects a group that is not in the map.
async fn pinned_nodes(client: &Client, group: u32, given: &[u64]) -> Result<Vec<NodeId>> {
    let groups = client.place(PlacementChange::default()).await?.groups;
    let present = groups.iter().find(|it| it.group == group).filter(|_| given.is_empty());
    Ok(present.map_or(given, |it| &it.voters).iter().copied().map(NodeId).collect())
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
            (_, false) if node.free_bytes == Some(0) => "up, refusing replicas",
            (_, false) => "up",
        };
        table.row([
            node.id.to_string(),
            node.endpoint.clone().unwrap_or_else(|| "-".into()),
            if node.zone.is_empty() { "-".into() } else { node.zone.escape_debug().to_string() },
            state.into(),
            node.replicas.to_string(),
            HumanBytes(node.bytes).to_string(),
            node.free_bytes
                .filter(|free| *free > 0)
                .map_or_else(|| "-".into(), |free| HumanBytes(free).to_string()),
        ]);
    }
    table.to_string()
}

fn voter(group: &GroupPlacement, node: u64) -> String {
    format!("{node}{}", if group.pinned.contains(&node) { "*" } else { "" })
}

fn pending_pin(group: &GroupPlacement) -> Option<String> {
    let node = group.pinned.iter().find(|node| !group.voters.contains(node))?;
    Some(format!("waiting to move to node {node} (pinned)"))
}

fn everything(report: &PlacementReport) -> String {
    let mut groups = Table::new(&["GROUP", "VOTERS", "PREFERRED LEADER", "SIZE", "ACTIVITY"]);
    for group in &report.groups {
        groups.row([
            group.group.to_string(),
            group.voters.iter().map(|node| voter(group, *node)).collect::<Vec<_>>().join(","),
            or_dash(group.preferred_leader),
            HumanBytes(group.bytes).to_string(),
            group.activity.clone().or_else(|| pending_pin(group)).unwrap_or_else(|| "-".into()),
        ]);
    }
    let pins =
        if report.groups.iter().all(|it| it.pinned.is_empty()) { "" } else { "* marks a pinned replica.\n" };
    format!(
        "{}\n{groups}\n{pins}Group 0 is on every node. The replicas of a node that is down are replaced after {} s.\n",
        nodes(report),
        report.replace_after_seconds
    )
}
