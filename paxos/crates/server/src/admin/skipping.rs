//! Finds the nodes that are stuck at a poison command, and skips it through one of them.

use paxos::internal::tasks::join_all;

use super::{client::Client, outcome::Outcome, poison::PoisonReport, request::Action};
use crate::failure::{Exit, Failure, Result};

/// What each node reports, or why it does not.
pub(crate) type Reports = Vec<((String, Client), Result<Vec<PoisonReport>>)>;

/// Asks the endpoints. In a sharded cluster it asks all nodes, because the endpoints may lack the group.
pub(crate) async fn survey(client: &Client) -> Reports {
    let client = &if client.is_sharded().await { client.whole_cluster().await } else { client.clone() };
    let ask = |(endpoint, node): (String, Client)| async move {
        let reports = node.call::<Vec<PoisonReport>>(Action::Poison).await;
        let is_selected = |report: &PoisonReport| client.group.is_none_or(|group| group == report.group);
        ((endpoint, node), reports.map(|reports| reports.into_iter().filter(is_selected).collect()))
    };
    join_all(client.each_node().map(ask)).await
}

/// Prefers a node that knows exactly which command it is. Also returns the endpoints that need a restart.
pub(crate) async fn skip(
    client: &Client,
    slot: u64,
    command: Option<String>,
) -> Result<(Vec<Outcome>, Vec<String>)> {
    let program = client.protocol.program();
    let reports = survey(client).await;
    let is_at_slot =
        |report: &&PoisonReport| report.slot == slot || report.suspects.iter().any(|it| it.slot == slot);
    let stuck: Vec<(&(String, Client), &PoisonReport)> = reports
        .iter()
        .flat_map(|(node, reports)| {
            reports.iter().flatten().filter(is_at_slot).map(move |report| (node, report))
        })
        .collect();
    let Some((node, report)) = stuck.iter().min_by_key(|(_, it)| (it.suspects.is_empty(), it.suspects.len()))
    else {
        let unasked =
            reports.iter().find_map(|(node, it)| Some(format!("{}: {}", node.0, it.as_ref().err()?)));
        let why = format!(
            "no node that answered is stuck at slot {slot}; run '{program} skip' to see where they are"
        );
        return Err(
            unasked.map_or(Failure::new(Exit::NotFound, &why), |it| Failure::error(format!("{why} ({it})")))
        );
    };
    if stuck.iter().any(|(_, other)| other.group != report.group) {
        return Err(Failure::usage(format!(
            "several groups are stuck at slot {slot}; select one with --group"
        )));
    }
    let halted =
        stuck.iter().filter(|(_, report)| report.state != "paused").map(|(node, _)| node.0.clone()).collect();
    let node = Client { group: Some(report.group), ..node.1.clone() };
    Ok((node.execute(Action::Skip { slot, command }).await?, halted))
}
