//! `status`: what each node of a cluster says of itself.

use std::{collections::BTreeSet, fmt::Write as _, io::IsTerminal, time::Duration};

use futures_util::future::join_all;
use serde_json::json;

use super::{
    ClientOptions, Exit, Failure, Output,
    terminal::{Table, print, reader_is_gone, run_on},
    with_advice,
};
use crate::{
    client::{beside, shown},
    server::{GroupReport, Report, Verdict},
};

/// What one endpoint answered.
pub(super) type Answer = (String, Result<Report, String>);

/// Asks all nodes at once.
pub(super) async fn ask_all(endpoints: &[String], timeout: Duration) -> Vec<Answer> {
    let ask = |endpoint: &String| {
        let endpoint = endpoint.clone();
        async move {
            let answer = Report::ask(&endpoint, None, timeout).await.map_err(|why| with_advice(&why));
            (shown(&endpoint), answer)
        }
    };
    join_all(endpoints.iter().map(ask)).await
}

/// Asks these nodes, and then the other members of which they tell. Endpoints of which none was meant are left out.
async fn ask_cluster(endpoints: &[String], timeout: Duration) -> Vec<Answer> {
    let mut answers = ask_all(endpoints, timeout).await;
    let reports = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let known: BTreeSet<u64> = reports().map(|report| report.node_id).collect();
    let members = reports().flat_map(|report| &report.groups).flat_map(|group| &group.members);
    let others: BTreeSet<String> = members
        .filter(|member| !known.contains(&member.id))
        .filter_map(|member| Some(beside(endpoints.first()?, member.resp.as_ref()?)))
        .filter(|address| !endpoints.contains(address))
        .collect();
    let others: Vec<String> = others.into_iter().collect();
    answers.extend(ask_all(&others, timeout).await);
    answers
}

/// How the cluster is, and what to do.
fn verdict(answers: &[Answer]) -> String {
    let reports: Vec<&Report> = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).collect();
    match answers.iter().find_map(|(_, answer)| answer.as_ref().err()) {
        // Somebody may be there who does not tell this one.
        Some(why) if reports.is_empty() => format!("no node tells how it is: {why}"),
        _ => Verdict::of(&reports).text,
    }
}

/// One row for each group of each node.
pub(super) fn table(answers: &[Answer]) -> String {
    let mut table = Table::new(&[
        "NODE", "ENDPOINT", "GROUP", "ROLE", "LEADER", "BALLOT", "CHOSEN", "APPLIED", "LAG", "LOG",
        "SNAPSHOT", "HASH", "DIGEST", "STORAGE", "VERSION", "UPTIME", "IN SYNC",
    ]);
    for (endpoint, answer) in answers {
        let Ok(report) = answer else {
            table.row(["-", endpoint, "-", "unreachable"].map(str::to_owned).to_vec());
            continue;
        };
        for group in &report.groups {
            table.row(vec![
                report.node_id.to_string(),
                endpoint.clone(),
                group.group.to_string(),
                role(group),
                group.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
                format!("{}.{}", group.ballot.round, group.ballot.node),
                group.chosen.to_string(),
                group.applied.to_string(),
                group.lag.to_string(),
                format!("{}-{}", group.first_slot, group.last_slot),
                snapshot(group),
                hash(group),
                group.digest.clone().unwrap_or_else(|| "-".to_owned()),
                report.storage.clone(),
                report.version.clone(),
                format!("{} s", report.uptime_seconds),
                if group.in_sync { "yes" } else { "no" }.to_owned(),
            ]);
        }
    }
    let mut text = table.render();
    for report in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
        if let Some(why) = &report.level_obstacle {
            let _ = writeln!(text, "node {}: new commands are not in use yet: {why}", report.node_id);
        }
        if report.stopping {
            let _ = writeln!(text, "node {} was told to stop", report.node_id);
        }
        for group in &report.groups {
            if let Some(why) = &group.out_of_sync {
                let _ = writeln!(text, "node {}, group {}: {why}", report.node_id, group.group);
            }
        }
    }
    for report in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
        for alarm in &report.alarms {
            let _ = writeln!(text, "alarm: node {}: {alarm}", report.node_id);
        }
    }
    text
}

fn role(group: &GroupReport) -> String {
    match group.standing.as_str() {
        _ if group.halted => "halted".to_owned(),
        "voter" if group.is_leader => "leader".to_owned(),
        "voter" => "follower".to_owned(),
        other => other.to_owned(),
    }
}

/// As of which slot, or how far it has come from another node.
fn snapshot(group: &GroupReport) -> String {
    match group.fetch {
        Some(fetch) if fetch.total_bytes > 0 => {
            format!("{} % of {}", fetch.done_bytes * 100 / fetch.total_bytes, fetch.upto)
        }
        Some(_) => "fetching".to_owned(),
        None if group.snapshot == 0 => "-".to_owned(),
        None => group.snapshot.to_string(),
    }
}

/// Up to which slot, and over all that was applied up to there.
fn hash(group: &GroupReport) -> String {
    let told = group.hash.as_ref();
    told.map_or_else(|| "-".to_owned(), |hash| format!("{}:{}", hash.slot, hash.value))
}

fn json_of(answers: &[Answer]) -> serde_json::Value {
    let nodes = answers.iter().map(|(endpoint, answer)| match answer {
        Ok(report) => json!({"endpoint": endpoint, "status": report}),
        Err(error) => json!({"endpoint": endpoint, "error": error}),
    });
    nodes.collect()
}

pub(super) async fn run(options: &ClientOptions, watch: bool) -> Result<Exit, Failure> {
    if watch {
        run_on();
    }
    loop {
        let answers = ask_cluster(&options.endpoints, options.timeout).await;
        let text = match options.output {
            Output::Table => format!("{}\n\n{}", verdict(&answers), table(&answers)),
            Output::Json => json_of(&answers).to_string() + "\n",
        };
        let clear = if watch && std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        print(format_args!("{clear}{text}"));
        if watch && reader_is_gone() {
            return Ok(Exit::Ok);
        }
        let mut reports = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).peekable();
        if !watch {
            if reports.peek().is_none() {
                let why = answers.into_iter().find_map(|(_, answer)| answer.err()).unwrap_or_default();
                return Err(Failure::error(format!("no node can be reached ({why}); see --endpoints")));
            }
            let has_leader = reports.any(|report| report.groups.iter().all(|group| group.leader.is_some()));
            return Ok(if has_leader { Exit::Ok } else { Exit::NoQuorum });
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
            _ = tokio::signal::ctrl_c() => return Ok(Exit::Ok),
        }
    }
}
