//! `kvstore status`: the health of a cluster and the state of each node.

use std::{cmp::Reverse, collections::BTreeSet, io::IsTerminal, time::Duration};

use futures_util::future::join_all;
use serde_json::json;

use super::{
    failure::{Exit, Failure, Result, explain},
    options::{ClientOptions, OutputFormat},
    terminal::{Table, print, reader_is_gone, stop_blocking, wrap},
};
use crate::{
    admin::{FullReport, GroupReport, Report, Verdict},
    net::{CallError, Client, ErrorCode, from_json, redact, with_host, without_default_login},
};

/// The width to which sentences are wrapped. The default tables fit into it too.
const WIDTH: usize = 100;

/// An endpoint, without its login, and its report.
pub(super) type Answer = (String, Result<FullReport, CallError>);

/// The `STATE` of an endpoint that sent no report.
fn error_state(error: &CallError) -> &'static str {
    match error.code() {
        None => "unreachable",
        Some(ErrorCode::NoAuth) => "password required",
        Some(ErrorCode::WrongPass) => "wrong password",
        Some(ErrorCode::NoPerm) => "permission denied",
        Some(_) => "error",
    }
}

async fn ask(endpoint: &str, timeout: Duration) -> Result<FullReport, CallError> {
    from_json(Client::connect(endpoint, timeout).await?.call(&[b"KV.STATUS"]).await?)
}

/// Asks all endpoints concurrently.
pub(super) async fn ask_all(endpoints: &[String], timeout: Duration) -> Vec<Answer> {
    let answers = endpoints.iter().map(|endpoint| async move {
        let report = match ask(endpoint, timeout).await {
            // Before 0.2.2, a node that started without a majority reports only without a login.
            Err(error) => ask(&without_default_login(&redact(endpoint)), timeout / 5).await.or(Err(error)),
            report => report,
        };
        (redact(endpoint), report)
    });
    join_all(answers).await
}

pub(super) fn reports(answers: &[Answer]) -> impl Iterator<Item = &Report> {
    answers.iter().filter_map(|(_, full)| Some(&full.as_ref().ok()?.report))
}

/// A line for each group's last handover that any node knows of. Only `wide` shows routine balancing.
fn handovers(answers: &[Answer], wide: bool) -> impl Iterator<Item = String> {
    let known = answers.iter().filter_map(|(_, full)| full.as_ref().ok()).flat_map(|full| &full.handovers);
    let mut known: Vec<_> = known.collect();
    known.sort_by_key(|it| (it.group, Reverse((it.to.round, it.to.node))));
    known.dedup_by_key(|it| it.group);
    let shown = known.into_iter().filter(move |it| wide || it.reason != "balance");
    shown.map(|it| format!("group {}, ballot {}.{}: {}", it.group, it.to.round, it.to.node, it.description))
}

/// Asks `endpoints`, and then the other members that they report.
async fn ask_cluster(endpoints: &[String], timeout: Duration) -> Vec<Answer> {
    let mut answers = ask_all(endpoints, timeout).await;
    let known: BTreeSet<u64> = reports(&answers).map(|report| report.node_id).collect();
    let members = reports(&answers).flat_map(|report| &report.groups).flat_map(|group| &group.members);
    let others: BTreeSet<String> = members
        .filter(|member| !known.contains(&member.id))
        .filter_map(|member| Some(with_host(endpoints.first()?, member.resp.as_ref()?)))
        .filter(|address| !endpoints.contains(address))
        .collect();
    answers.extend(ask_all(&Vec::from_iter(others), timeout).await);
    answers
}

/// If no endpoint sent a report, the most informative error: a reply rather than a failed connection.
fn failure(answers: &[Answer]) -> Option<String> {
    let errors: Option<Vec<&CallError>> = answers.iter().map(|(_, report)| report.as_ref().err()).collect();
    let error = errors?.into_iter().min_by_key(|error| error.code().is_none())?;
    Some(if error.code().is_none() {
        format!("no node can be reached ({error}); see --endpoints")
    } else {
        format!("{}: {}", error_state(error), explain(error))
    })
}

/// A table of nodes, a table of their replicas, and a line for each problem and handover.
pub(super) fn tables(answers: &[Answer], wide: bool) -> String {
    let mut nodes = Table::new(&["NODE", "ENDPOINT", "STATE", "VERSION", "STORAGE", "UPTIME"]);
    let titles = [
        "NODE", "GROUP", "ROLE", "LEADER", "BALLOT", "CHOSEN", "APPLIED", "LAG", "SNAPSHOT", "IN SYNC",
        "LOG", "HASH", "DIGEST",
    ];
    let columns = if wide { titles.len() } else { titles.len() - 3 };
    let mut replicas = Table::new(&titles[..columns]);
    let mut notes = Vec::new();
    for (endpoint, report) in answers {
        let report = match report {
            Ok(full) => &full.report,
            Err(error) => {
                nodes.row(["-", endpoint, error_state(error)]);
                continue;
            }
        };
        let (node, uptime) = (report.node_id.to_string(), format!("{} s", report.uptime_seconds));
        let state = match (report.stopping, report.ready) {
            (true, _) => "stopping",
            (false, true) => "ready",
            (false, false) => "not ready",
        };
        nodes.row([&node, endpoint, state, &report.version, &report.storage, &uptime]);
        let obstacle = report.level_obstacle.iter();
        notes.extend(obstacle.map(|why| format!("node {node}: new commands are not enabled yet: {why}")));
        for group in &report.groups {
            replicas.row(replica_row(&node, group).into_iter().take(columns));
            let id = group.group;
            notes.extend(group.out_of_sync.iter().map(|why| format!("node {node}, group {id}: {why}")));
        }
        notes.extend(report.alarms.iter().map(|alarm| format!("alarm: node {node}: {alarm}")));
    }
    if reports(answers).next().is_none() {
        return nodes.to_string();
    }
    notes.extend(handovers(answers, wide));
    let notes: String = notes.iter().flat_map(|note| wrap(note, WIDTH)).map(|line| line + "\n").collect();
    format!("{nodes}\n{replicas}{notes}")
}

fn replica_row(node: &str, group: &GroupReport) -> [String; 13] {
    let role = match group.standing.as_str() {
        _ if group.halted => "halted",
        "voter" if group.is_leader => "leader",
        "voter" => "follower",
        other => other,
    };
    let snapshot = match group.fetch {
        Some(fetch) if fetch.total_bytes > 0 => {
            format!("fetching {}%", fetch.done_bytes * 100 / fetch.total_bytes)
        }
        Some(_) => "fetching".to_owned(),
        None if group.snapshot == 0 => "-".to_owned(),
        None => group.snapshot.to_string(),
    };
    [
        node.to_owned(),
        group.group.to_string(),
        role.to_owned(),
        group.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
        format!("{}.{}", group.ballot.round, group.ballot.node),
        group.chosen.to_string(),
        group.applied.to_string(),
        group.lag.to_string(),
        snapshot,
        if group.in_sync { "yes" } else { "no" }.to_owned(),
        format!("{}-{}", group.first_slot, group.last_slot),
        group.hash.as_ref().map_or_else(|| "-".to_owned(), |hash| format!("{}:{}", hash.slot, hash.value)),
        group.digest.clone().unwrap_or_else(|| "-".to_owned()),
    ]
}

fn to_json((endpoint, report): &Answer) -> serde_json::Value {
    match report {
        Ok(report) => json!({"endpoint": endpoint, "status": report}),
        Err(error) => json!({"endpoint": endpoint, "error": explain(error)}),
    }
}

pub(super) async fn run(options: &ClientOptions, watch: bool, wide: bool) -> Result {
    if watch {
        stop_blocking();
    }
    loop {
        let answers = ask_cluster(&options.endpoints, options.timeout).await;
        let (reports, failure) = (reports(&answers).collect::<Vec<_>>(), failure(&answers));
        let text = match options.output {
            OutputFormat::Table => {
                let verdict = failure.clone().unwrap_or_else(|| Verdict::of(&reports).text);
                format!("{}\n\n{}", wrap(&verdict, WIDTH).join("\n"), tables(&answers, wide))
            }
            OutputFormat::Json => format!("{}\n", answers.iter().map(to_json).collect::<serde_json::Value>()),
        };
        let clear = if watch && std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        print(format_args!("{clear}{text}"));
        if !watch {
            let has_leaders =
                reports.iter().any(|report| report.groups.iter().all(|group| group.leader.is_some()));
            let exit = if has_leaders { Exit::Ok } else { Exit::NoQuorum };
            return failure.map_or(Ok(exit), |failure| Err(Failure::error(failure)));
        }
        if reader_is_gone() {
            return Ok(Exit::Ok);
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
            _ = tokio::signal::ctrl_c() => return Ok(Exit::Ok),
        }
    }
}
