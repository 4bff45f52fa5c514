//! The responses of the routes that every program has.

use std::{fmt::Write as _, time::Duration};

use axum::{
    http::{StatusCode, header},
    response::{Html, IntoResponse as _, Response},
};
use paxos::{
    GroupId, NodeId,
    alarm::AlarmKind,
    internal::{SmallMap, SmallSet, tasks::join_all},
};
use serde_json::{Value, json};

use crate::{
    admin::{Diagnosis, Report, Verdict, sentences, witnesses},
    program::Program,
};

/// How long to wait for another node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The probes need no login, and the text of an error or a panic may hold anything.
const SEE_STATUS: &str = "see /status or the log";

/// 503 if a group has halted, which a restart usually fixes. It depends on no other node and never waits.
pub(crate) fn livez(halted: impl IntoIterator<Item = GroupId>) -> (StatusCode, String) {
    let mut text = String::new();
    for group in halted {
        let _ = writeln!(text, "group {group} has halted: {SEE_STATUS}");
    }
    if text.is_empty() { (StatusCode::OK, "ok\n".into()) } else { (StatusCode::SERVICE_UNAVAILABLE, text) }
}

pub(crate) fn has_flag(query: Option<&str>, name: &str) -> bool {
    query.is_some_and(|query| query.split('&').any(|part| part.split('=').next() == Some(name)))
}

/// 200 if every group has a leader and keeps up, otherwise 503. `is_verbose` adds the reasons.
pub(crate) fn readyz(program: Program, report: &Report, is_verbose: bool) -> (StatusCode, String) {
    let mut text = String::from(if report.ready { "ready\n" } else { "not ready\n" });
    if is_verbose {
        for group in &report.groups {
            let leader = group.leader.map_or_else(|| "none".to_owned(), |leader| format!("node {leader}"));
            let _ = writeln!(text, "group {}: leader {leader}, {} slots to apply", group.group, group.lag);
        }
        let diagnosis = Diagnosis::of(report);
        let obstacles =
            diagnosis.alarms_of(AlarmKind::NotReady).map(|alarm| sentences::write(program, alarm));
        let mut public = Report { alarms: obstacles.collect(), ..report.clone() };
        let alarms = report.alarms.len().saturating_sub(public.alarms.len());
        for group in public.groups.iter_mut().filter(|group| group.halted) {
            group.out_of_sync = Some(format!("it has halted: {SEE_STATUS}"));
        }
        for problem in public.problems() {
            let _ = writeln!(text, "obstacle: {problem}");
        }
        if alarms > 0 {
            let _ = writeln!(text, "alarms: {alarms}; {SEE_STATUS}");
        }
    }
    (if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, text)
}

pub(crate) fn metrics(text: String) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

/// The web page. `script` defines the functions `usageCards(usage, placement)` and `charts(history, reports)`.
pub(crate) fn page(program: Program, script: &str) -> Html<String> {
    Html(include_str!("page.html").replace("PROGRAM_NAME", program.name).replace("PROGRAM_SCRIPT", script))
}

/// `/cluster`: the cluster's health and each node's report, to which the program adds `usage` and `history`.
pub(crate) async fn overview<F: Future<Output = Result<Report, String>> + Send>(
    program: Program,
    own: Report,
    fetch: impl Fn(NodeId, Duration) -> F + Sync,
) -> Value {
    let asked = own.node_id;
    let members = own.groups.iter().flat_map(|group| &group.members);
    let others: SmallSet<u64> = members
        .filter(|member| !member.is_witness())
        .map(|member| member.id)
        .filter(|id| *id != asked)
        .collect();
    let fetch = &fetch;
    let fetch = |id: u64| async move {
        let status = fetch(NodeId(id), REPORT_TIMEOUT).await?;
        if status.node_id == id {
            Ok(status)
        } else {
            Err(format!("node {} answers at its address", status.node_id))
        }
    };
    let fetched = join_all(others.iter().copied().map(fetch)).await;
    let nodes: SmallMap<u64, Result<Report, String>> =
        others.into_iter().zip(fetched).chain([(asked, Ok(own))]).collect();
    let reports: Vec<_> = nodes.values().flatten().map(Diagnosis::of).collect();
    let verdict = Verdict::of_nodes(program, &reports);
    let witnesses =
        witnesses::states(&reports).into_iter().map(|(id, state)| json!({"id": id, "witness": state}));
    let nodes = nodes.iter().map(|(id, result)| match result {
        Ok(status) => json!({"id": id, "report": status}),
        Err(error) => json!({"id": id, "error": error}),
    });
    json!({"verdict": verdict, "asked": asked, "nodes": nodes.chain(witnesses).collect::<Vec<_>>()})
}
