//! `kvstore leader` and `kvstore snapshot`, and what all administrative subcommands share.

use std::{
    borrow::Borrow,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use super::{
    failure::{Exit, Failure, Result},
    options::{ClientOptions, OutputFormat},
    request,
    terminal::{Table, print, print_json},
};
use crate::{
    admin::{Outcome, Reason},
    net::{from_json, redact},
};

/// The delay before retrying a request that found no leader, or another change in progress.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The flags of subcommands that act on groups.
#[derive(Clone, Debug, Args)]
pub(super) struct GroupOptions {
    /// Act only on this group [default: all groups]
    #[arg(long)]
    pub(super) group: Option<u32>,
    #[command(flatten)]
    pub(super) client: ClientOptions,
}

impl GroupOptions {
    /// Executes a command, and retries it within the timeout while a group has no leader or is busy.
    pub(super) async fn execute(&self, words: &[&str]) -> Result<Vec<Outcome>> {
        self.execute_as(words).await
    }

    /// Like [`Self::execute`], for a command whose results have additional fields.
    pub(super) async fn execute_as<T: DeserializeOwned + Borrow<Outcome>>(
        &self,
        words: &[&str],
    ) -> Result<Vec<T>> {
        let group = self.group.map(|group| group.to_string());
        let words = words.iter().copied().chain(group.iter().flat_map(|group| ["GROUP", group]));
        let args: Vec<&[u8]> = words.map(str::as_bytes).collect();
        let mut client = self.client.clone();
        let deadline = Instant::now() + client.timeout;
        loop {
            let asked = Instant::now();
            let outcomes: Vec<T> = from_json(request::call(&client, &args).await?).map_err(Failure::error)?;
            let took = asked.elapsed();
            let is_retryable =
                |outcome: &T| matches!(outcome.borrow().reason, Some(Reason::NoLeader | Reason::Busy));
            client.timeout = deadline.saturating_duration_since(Instant::now());
            // Retry only if the retry has time to finish: this definite answer is better than a timeout.
            if !outcomes.iter().any(is_retryable) || client.timeout <= RETRY_DELAY + took {
                return Ok(outcomes);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            client.timeout -= RETRY_DELAY;
            // Try the next endpoint, because this one may be partitioned from the others.
            client.endpoints.rotate_left(1);
        }
    }

    pub(super) fn show<T: Serialize + Borrow<Outcome>>(
        &self,
        outcomes: &[T],
        table: fn(&[T]) -> Table,
    ) -> Result {
        match self.client.output {
            OutputFormat::Table => print(table(outcomes)),
            OutputFormat::Json => print_json(&outcomes),
        }
        exit_status(outcomes)
    }
}

/// Success, or a failure that names every group that failed.
pub(super) fn exit_status(outcomes: &[impl Borrow<Outcome>]) -> Result {
    let failed: Vec<&Outcome> = outcomes.iter().map(Borrow::borrow).filter(|outcome| !outcome.ok).collect();
    if failed.is_empty() {
        return Ok(Exit::Ok);
    }
    let all = |reason| failed.iter().all(|outcome| outcome.reason == Some(reason));
    let exit = if all(Reason::NoLeader) {
        Exit::NoQuorum
    } else if all(Reason::NotFound) {
        Exit::NotFound
    } else {
        Exit::Error
    };
    Err(Failure::new(exit, failed.into_iter().map(describe).collect::<Vec<_>>().join("; ")))
}

pub(super) fn describe(failed: &Outcome) -> String {
    format!("group {}: {}", failed.group, failed.error.as_deref().unwrap_or("it failed"))
}

pub(super) fn or_dash(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

/// The arguments of `leader`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct LeaderOptions {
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

pub(super) async fn leader(leader: &LeaderOptions) -> Result {
    let (options, outcomes) = match &leader.action {
        None => (&leader.options, leader.options.execute(&["KV.LEADER"]).await?),
        Some(LeaderCommand::Transfer { id, options }) => {
            let words = ["KV.LEADER", "TRANSFER", &id.to_string()];
            (options, options.execute(&words).await?)
        }
    };
    options.show(&outcomes, |outcomes| {
        let mut table = Table::new(&["GROUP", "LEADER"]);
        for outcome in outcomes {
            table.row(vec![outcome.group.to_string(), or_dash(outcome.leader)]);
        }
        table
    })
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Take a snapshot and trim the log on every node in --endpoints
    #[command(mut_arg("timeout", |timeout| timeout.default_value("1h")))]
    Save(GroupOptions),
}

pub(super) async fn snapshot(action: &SnapshotCommand) -> Result {
    let SnapshotCommand::Save(options) = action;
    let mut table = Table::new(&["ENDPOINT", "GROUP", "SNAPSHOT"]);
    let mut list = Vec::new();
    let mut exit = Ok(Exit::Ok);
    for endpoint in &options.client.endpoints {
        let mut here = options.clone();
        here.client.endpoints = vec![endpoint.clone()];
        let endpoint = redact(endpoint);
        let status = match here.execute(&["KV.SNAPSHOT", "SAVE"]).await {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(group: u32, reason: Reason) -> Outcome {
        Outcome { group, reason: Some(reason), error: Some("why".into()), ..Outcome::default() }
    }

    #[test]
    fn the_exit_code_says_what_all_failures_have_in_common() {
        let done = Outcome { ok: true, ..Outcome::default() };
        let exit = |outcomes: &[Outcome]| exit_status(outcomes).unwrap_or_else(|failure| failure.exit);
        assert_eq!(exit(std::slice::from_ref(&done)), Exit::Ok);
        assert_eq!(exit(&[done, failed(1, Reason::NoLeader)]), Exit::NoQuorum);
        assert_eq!(exit(&[failed(0, Reason::NotFound), failed(1, Reason::NotFound)]), Exit::NotFound);
        assert_eq!(exit(&[failed(0, Reason::NotFound), failed(1, Reason::NoLeader)]), Exit::Error);
        assert_eq!(exit(&[failed(0, Reason::Refused)]), Exit::Error);
    }

    #[test]
    fn every_group_that_failed_is_named() {
        let failure = exit_status(&[failed(0, Reason::Busy), failed(7, Reason::Busy)]).unwrap_err();
        assert_eq!(failure.text, "group 0: why; group 7: why");
    }
}
