//! `skip`: lists and skips poison commands.

use std::sync::Arc;

use clap::Args;
use serde_json::json;

use super::options::{GroupOptions, OutputFormat};
use crate::{
    admin::{
        PoisonReport, Protocol,
        client::{Client, exit_status},
        skipping,
        skipping::Reports,
    },
    failure::{Exit, Failure, Result},
    terminal::{Table, print, print_json},
};

/// The arguments of `skip`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value("20s")))]
#[command(mut_arg("group", |group| group.help("The command's group, if several are stuck at SLOT")))]
pub(crate) struct SkipOptions {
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

pub(super) async fn run(skip: &SkipOptions, protocol: Arc<dyn Protocol>) -> Result {
    let client = Client { force: skip.force, ..skip.options.client(protocol) };
    let output = skip.options.client.output;
    let Some(slot) = skip.slot else { return list(skipping::survey(&client).await, output) };
    let (outcomes, halted) = skipping::skip(&client, slot, skip.command.clone()).await?;
    if output == OutputFormat::Json {
        print_json(&outcomes);
    } else if let [outcome] = &outcomes[..]
        && outcome.ok
    {
        print(format!("Skipped the command in slot {slot} of group {}.\n", outcome.group));
        for endpoint in halted {
            print(format!("Restart the node at {endpoint}, on which the group has halted.\n"));
        }
    }
    exit_status(&outcomes)
}

fn list(reports: Reports, output: OutputFormat) -> Result {
    let mut table = Table::new(&["ENDPOINT", "STATE", "GROUP", "SLOT", "ID", "COMMAND"]);
    let mut list = Vec::new();
    let mut exit = Ok(Exit::Ok);
    for ((endpoint, _), reports) in reports {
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
