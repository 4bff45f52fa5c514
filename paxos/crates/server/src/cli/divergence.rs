//! `member diff`, `member adopt` and `member dismiss`.

use std::time::Duration;

use paxos::{NodeId, internal::SmallMap, node::Differences};
use serde_json::json;

use super::options::OutputFormat;
use crate::{
    admin::{Action, Outcome, client::Client},
    failure::{Exit, Failure, Result},
    terminal::{eprint_line, print_json, print_line},
};

/// Each request reads or copies a whole state, so `--timeout` can only lengthen this.
const TIMEOUT: Duration = Duration::from_hours(6);

const SEVERAL_EXECUTABLES: &str = "the nodes run different executables, which may compute or serialize differently: give all the right one first";

/// A client of each node that answers and has a replica of one group, those that are in sync first.
struct Replicas(Vec<(NodeId, Client)>);

impl Replicas {
    /// Those of each selected group.
    async fn find(client: &Client) -> Result<SmallMap<u32, Self>> {
        let cluster = client.whole_cluster().await;
        let mut groups = SmallMap::new();
        let mut failure = None;
        for ((endpoint, node), (_, answer)) in cluster.each_node().zip(cluster.ask_all().await) {
            let Ok(report) = answer.map_err(|why| failure = Some(format!("{endpoint}: {why}"))) else {
                continue;
            };
            // A shard is an error, not an omission, if none of its nodes answers.
            for placed in report.placement.iter().flat_map(|placement| &placement.groups) {
                groups.entry(placed.group).or_insert(Self(Vec::new()));
            }
            for replica in &report.groups {
                let Self(nodes) = groups.entry(replica.group).or_insert(Self(Vec::new()));
                let node =
                    Client { group: Some(replica.group), timeout: node.timeout.max(TIMEOUT), ..node.clone() };
                nodes.insert(if replica.in_sync { 0 } else { nodes.len() }, (NodeId(report.node_id), node));
            }
        }
        groups.retain(|group, _| client.group.is_none_or(|wanted| wanted == *group));
        if groups.is_empty() {
            return Err(Failure::error(failure.unwrap_or_else(|| "no node runs such a group".into())));
        }
        Ok(groups)
    }

    fn at(&self, wanted: NodeId) -> Result<&Client> {
        let found = self.0.iter().find(|(node, _)| *node == wanted).map(|(_, client)| client);
        found.ok_or_else(|| {
            Failure::error(format!("node {wanted} does not answer, or has no replica of the group"))
        })
    }

    async fn compare(&self) -> Result<Differences> {
        let (_, first) = self.0.first().ok_or_else(|| Failure::error("none of its nodes answers"))?;
        first.call(Action::Diff).await
    }

    async fn keep(&self, donor: NodeId) -> Result<Vec<Outcome>> {
        Client { force: true, ..self.at(donor)?.clone() }.call(Action::Adopt { donor }).await
    }

    /// Replaces one replica at a time, so that the others keep voting. Returns those that it has replaced.
    async fn adopt(&self, donor: NodeId, force: bool) -> Result<Vec<NodeId>> {
        if force && self.at(donor).is_ok() {
            self.keep(donor).await?;
        }
        let mut replaced = Vec::new();
        let mut retries = 0..30;
        let mut first_repairs = None;
        loop {
            let found = self.compare().await?;
            let repairs = found.repairs.iter().find(|(node, _)| *node == donor).copied();
            if repairs.is_some_and(|repairs| *first_repairs.get_or_insert(repairs) != repairs) {
                return Err(Failure::error(format!(
                    "the majority has outvoted node {donor} and replaced its state, which 'backup save --replaced' recovers"
                )));
            }
            // A replica that is being repaired cannot be compared meanwhile.
            if found.missing.iter().any(|(node, _)| self.at(*node).is_ok())
                && !replaced.is_empty()
                && retries.next().is_some()
            {
                continue;
            }
            let is_donor = found.sets.concat().contains(&donor) && !found.withheld.contains(&donor);
            // Without a majority, only this makes the donor serve.
            if is_donor && replaced.is_empty() && (found.sets.len() > 1 || !found.missing.is_empty()) {
                self.keep(donor).await?;
            }
            if found.sets.len() == 1 && replaced.is_empty() && repairs.is_some_and(|(_, count)| count > 0) {
                return Err(Failure::error(format!(
                    "the replicas are equal, but a repair has replaced the state that node {donor} had; 'backup save --replaced' recovers it"
                )));
            }
            if found.sets.len() == 1 {
                // Equal states do not confirm each other if a replay has rewritten all of them.
                let is_compared = found.missing.iter().all(|(node, _)| *node != donor);
                for &node in found.withheld.iter().filter(|_| is_compared) {
                    eprint_line!("node {node} keeps its state, which was withheld");
                    self.keep(node).await?;
                }
                let partly = |failure| {
                    Failure::error(format!(
                        "the state of node {donor} is chosen, but {failure}; repeat this when it is back"
                    ))
                };
                let checked = check_complete(&found).map(|()| replaced);
                return if is_donor || found.withheld.contains(&donor) {
                    checked.map_err(partly)
                } else {
                    checked
                };
            }
            if found.withheld.contains(&donor) {
                // A replica on standby needs a moment to be confirmed.
                if force && retries.next().is_some() {
                    continue;
                }
                return Err(Failure::error(format!(
                    "node {donor} withholds its state or is on standby; choose another node, or add --force if that state is right"
                )));
            }
            if !found.sets.concat().contains(&donor) {
                return Err(Failure::error(format!(
                    "node {donor} has no replica of it that serves; choose another node, or select a --group"
                )));
            }
            let mut others = found.sets.iter().filter(|set| !set.contains(&donor)).flatten();
            let Some(&next) = others.find(|node| !replaced.contains(*node)) else {
                let advice =
                    if found.has_several_executables { SEVERAL_EXECUTABLES } else { "fix the cause first" };
                return Err(Failure::error(format!("the replicas already differ again; {advice}")));
            };
            // A leader can be replaced too, but that takes an election.
            let _ = self.at(donor)?.call::<Vec<Outcome>>(Action::Transfer { to: donor }).await;
            eprint_line!("node {next} is taking the state of node {donor}");
            self.at(next)?.call::<Vec<Outcome>>(Action::Adopt { donor }).await?;
            replaced.push(next);
        }
    }
}

fn check_complete(found: &Differences) -> Result<()> {
    found
        .missing
        .first()
        .map_or(Ok(()), |(node, why)| Err(Failure::error(format!("node {node} was not compared: {why}"))))
}

fn report(failures: &[(u32, Failure)]) -> Result {
    let lines: Vec<_> = failures.iter().map(|(group, failure)| format!("group {group}: {failure}")).collect();
    failures.first().map_or(Ok(Exit::Ok), |(_, first)| Err(Failure::new(first.exit, lines.join("\n"))))
}

fn names(nodes: &[NodeId]) -> String {
    let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

pub(super) async fn diff(client: &Client, output: OutputFormat) -> Result {
    let mut failures = Vec::new();
    let mut list = Vec::new();
    for (group, replicas) in Replicas::find(client).await? {
        let checked = replicas.compare().await.and_then(|found| {
            match output {
                OutputFormat::Table => show(group, &found),
                OutputFormat::Json => list.push(json!({"group": group, "differences": found})),
            }
            if found.sets.len() > 1 {
                Err(Failure::error("the replicas differ"))
            } else {
                check_complete(&found)
            }
        });
        failures.extend(checked.err().map(|failure| (group, failure)));
    }
    if output == OutputFormat::Json {
        print_json(&list);
    }
    report(&failures)
}

fn show(group: u32, Differences { slot, sets, places, missing, has_several_executables, .. }: &Differences) {
    let sets: Vec<_> = sets.iter().map(|set| names(set)).collect();
    let states = if sets.len() == 1 { "state" } else { "states" };
    print_line!("group {group} has {} {states} at slot {slot}: {}", sets.len(), sets.join("; "));
    for (place, values) in places {
        print_line!("  {place}");
        for (nodes, value) in sets.iter().zip(values) {
            print_line!("    {nodes}: {}", value.as_deref().unwrap_or("absent"));
        }
    }
    if !places.is_empty() {
        print_line!("  these places are a sample; more may differ");
    }
    if *has_several_executables && sets.len() > 1 {
        print_line!("  {SEVERAL_EXECUTABLES}");
    }
    for (node, why) in missing {
        print_line!("  node {node} was not compared: {why}");
    }
}

pub(super) async fn adopt(client: &Client, donor: NodeId, force: bool, output: OutputFormat) -> Result {
    let groups = Replicas::find(client).await?;
    if groups.values().all(|replicas| replicas.at(donor).is_err()) {
        return Err(Failure::error(format!("node {donor} does not answer, or has no such replica")));
    }
    let mut failures = Vec::new();
    let mut list = Vec::new();
    for (group, replicas) in groups {
        let adopted = replicas.adopt(donor, force).await.map(|replaced| match output {
            OutputFormat::Json => list.push(json!({"group": group, "replaced": replaced})),
            OutputFormat::Table if replaced.is_empty() => {
                print_line!("group {group}: the replicas are already equal");
            }
            OutputFormat::Table => print_line!("group {group}: all replicas have the state of node {donor}"),
        });
        failures.extend(adopted.err().map(|failure| (group, failure)));
    }
    if output == OutputFormat::Json {
        print_json(&list);
    }
    report(&failures)
}

pub(super) async fn dismiss(client: &Client, node: NodeId, output: OutputFormat) -> Result {
    let groups = Replicas::find(client).await?;
    let replicas: Vec<_> =
        groups.iter().filter_map(|(group, it)| Some((*group, it.at(node).ok()?))).collect();
    if replicas.is_empty() {
        return Err(Failure::error(format!("node {node} does not answer, or has no such replica")));
    }
    let mut failures = Vec::new();
    let mut dismissed = Vec::new();
    for (group, replica) in replicas {
        match replica.call::<Vec<Outcome>>(Action::Dismiss { node }).await {
            Ok(outcomes) => {
                dismissed.extend(outcomes.iter().any(|it| it.changed == Some(true)).then_some(group));
            }
            Err(failure) => failures.push((group, failure)),
        }
    }
    match output {
        OutputFormat::Json => print_json(&json!({"node": node, "groups": dismissed})),
        OutputFormat::Table if dismissed.is_empty() && failures.is_empty() => {
            print_line!("node {node} reports no replaced state");
        }
        OutputFormat::Table => {
            dismissed
                .iter()
                .for_each(|group| print_line!("group {group}: the report of node {node} is dismissed"));
        }
    }
    report(&failures)
}
