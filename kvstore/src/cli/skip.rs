//! `kvstore skip`.

use clap::Args;
use serde_json::json;

use super::{
    admin::{GroupOptions, exit_status},
    failure::{Exit, Failure, Result},
    options::OutputFormat,
    request,
    terminal::{Table, print, print_json},
};
use crate::{
    admin::poison::PoisonReport,
    net::{from_json, redact},
};

/// The arguments of `skip`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value("20s")))]
#[command(mut_arg("group", |group| group.help("The command's group, if several are stuck at SLOT")))]
pub(super) struct SkipOptions {
    /// The log slot of the command to skip; without it, the commands that nodes are stuck at are listed
    slot: Option<u64>,
    /// The ID of the command, if the slot holds several suspects
    #[arg(long, value_name = "ID", requires = "slot")]
    command: Option<String>,
    /// Skip it although a minority of the voters has not confirmed, or voters applied it before a restart;
    /// this can lose an acknowledged write
    #[arg(long, requires = "slot")]
    force: bool,
    #[command(flatten)]
    options: GroupOptions,
}

/// What each endpoint reports, or why it does not.
type Reports = Vec<(GroupOptions, Result<Vec<PoisonReport>>)>;

pub(super) async fn run(skip: &SkipOptions) -> Result {
    let ask = async |endpoint: &String| {
        let mut node = skip.options.clone();
        node.client.endpoints = vec![endpoint.clone()];
        let reply = request::call(&node.client, &[b"KV.SKIP"]).await;
        let reports = reply.and_then(|reply| from_json::<Vec<PoisonReport>>(reply).map_err(Failure::error));
        let is_selected =
            |report: &PoisonReport| skip.options.group.is_none_or(|group| group == report.group);
        (node, reports.map(|reports| reports.into_iter().filter(is_selected).collect()))
    };
    let reports = futures_util::future::join_all(skip.options.client.endpoints.iter().map(ask)).await;
    match skip.slot {
        None => list(reports, skip.options.client.output),
        Some(slot) => execute(skip, slot, reports).await,
    }
}

fn endpoint(node: &GroupOptions) -> String {
    redact(&node.client.endpoints.concat())
}

fn list(reports: Reports, output: OutputFormat) -> Result {
    let mut table = Table::new(&["ENDPOINT", "STATE", "GROUP", "SLOT", "ID", "COMMAND"]);
    let (mut list, mut exit) = (Vec::new(), Ok(Exit::Ok));
    for (node, reports) in reports {
        let endpoint = endpoint(&node);
        let reports = match reports {
            Ok(reports) => reports,
            Err(failure) => {
                list.push(json!({"endpoint": endpoint, "error": failure.text}));
                table.row([&endpoint, "unknown"]);
                exit = exit.and(Err(Failure::error(format!("{endpoint}: {failure}"))));
                continue;
            }
        };
        if reports.is_empty() {
            table.row([&endpoint, "ok"]);
        }
        for PoisonReport { group, slot, state, suspects, .. } in &reports {
            let group = group.to_string();
            if suspects.is_empty() {
                table.row([&endpoint, state, &group, &slot.to_string()]);
            }
            for suspect in suspects {
                table.row([
                    &endpoint,
                    state,
                    &group,
                    &suspect.slot.to_string(),
                    &suspect.id,
                    &suspect.command,
                ]);
            }
        }
        list.push(json!({"endpoint": endpoint, "groups": reports}));
    }
    match output {
        OutputFormat::Table => print(table),
        OutputFormat::Json => print_json(&list),
    }
    exit
}

/// Skips the command through a node that is stuck at it, preferably one that knows exactly which it is.
async fn execute(skip: &SkipOptions, slot: u64, reports: Reports) -> Result {
    let is_at_slot =
        |report: &&PoisonReport| report.slot == slot || report.suspects.iter().any(|it| it.slot == slot);
    let stuck: Vec<(&GroupOptions, &PoisonReport)> = reports
        .iter()
        .flat_map(|(node, reports)| {
            reports.iter().flatten().filter(is_at_slot).map(move |report| (node, report))
        })
        .collect();
    let Some((node, report)) = stuck.iter().min_by_key(|(_, it)| (it.suspects.is_empty(), it.suspects.len()))
    else {
        let unasked =
            reports.iter().find_map(|(node, it)| Some(format!("{}: {}", endpoint(node), it.as_ref().err()?)));
        let why = format!(
            "no node that answered is stuck at slot {slot}; run 'kvstore skip' to see where they are"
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
    let slot_text = slot.to_string();
    let mut words = vec!["KV.SKIP", &slot_text];
    words.extend(skip.command.iter().flat_map(|id| ["COMMAND", id]));
    words.extend(skip.force.then_some("FORCE"));
    let outcomes = GroupOptions { group: Some(report.group), ..(*node).clone() }.execute(&words).await?;
    let exit = exit_status(&outcomes);
    if skip.options.client.output == OutputFormat::Json {
        print_json(&outcomes);
    } else if exit.is_ok() {
        print(format!("Skipped the command in slot {slot} of group {}.\n", report.group));
        for (node, _) in stuck.iter().filter(|(_, report)| report.state != "paused") {
            print(format!("Restart the node at {}, on which the group has halted.\n", endpoint(node)));
        }
    }
    exit
}
