//! `status`: the health of a cluster and the state of each node.

use std::{cmp::Reverse, io::IsTerminal, sync::Arc, time::Duration};

use paxos::{
    alarm::AlarmKind,
    internal::{SmallMap, SmallSet},
    node::Condition,
};
use serde_json::json;

use super::options::{ClientOptions, OutputFormat};
use crate::{
    admin::{
        CallFailure, Diagnosis, FailureKind, GroupReport, Health, Protocol, Report, Verdict,
        client::{Answer, Client, reports},
        is_majority_lost, sentences, witnesses,
    },
    failure::{Exit, Failure, Result},
    program::Program,
    terminal::{Table, print, reader_is_gone, stop_blocking, utc_millis, wrap},
};

/// The width to which sentences are wrapped. The default tables fit into it too.
const WIDTH: usize = 100;

/// The `STATE` of an endpoint that sent no report.
fn error_state(error: &CallFailure) -> &'static str {
    match error.kind {
        FailureKind::PasswordRequired => "password required",
        FailureKind::WrongPassword => "wrong password",
        FailureKind::PermissionDenied => "permission denied",
        FailureKind::Unavailable => "not ready",
        FailureKind::ClientLimit => "refuses clients",
        _ if error.is_reply() => "error",
        _ => "unreachable",
    }
}

/// A line for each group's last handover that any node knows of. Only `wide` shows routine balancing.
fn handovers(answers: &[Answer], wide: bool) -> impl Iterator<Item = String> {
    let known =
        answers.iter().filter_map(|(_, report)| report.as_ref().ok()).flat_map(|report| &report.handovers);
    let mut known: Vec<_> = known.collect();
    known.sort_by_key(|it| (it.group, Reverse((it.to.round, it.to.node))));
    known.dedup_by_key(|it| it.group);
    let shown = known.into_iter().filter(move |it| wide || it.reason != "balance");
    shown.map(|it| format!("group {}, ballot {}.{}: {}", it.group, it.to.round, it.to.node, it.description))
}

/// If no endpoint sent a report, the most informative error: a reply rather than a failed connection.
fn failure(answers: &[Answer]) -> Option<String> {
    let errors: Option<Vec<&CallFailure>> = answers.iter().map(|(_, report)| report.as_ref().err()).collect();
    let error = errors?.into_iter().min_by_key(|error| !error.is_reply())?;
    Some(if error.is_reply() {
        format!("{}: {error}", error_state(error))
    } else {
        format!("no node can be reached ({error}); see --endpoints")
    })
}

/// Two clusters may each look healthy, and accept writes that the other never sees.
fn second_cluster(answers: &[Answer]) -> Option<String> {
    let nodes = || answers.iter().flat_map(|(_, answer)| answer);
    let identities: SmallSet<_> = nodes().flat_map(|node| &node.identity).collect();
    let advice = "check --endpoints, and see 'Accidental bootstrap' in the recovery manual";
    (identities.len() > 1 || nodes().any(|node| node.has_rival))
        .then(|| format!("there is a second cluster, with its own data: {advice}"))
}

/// A table of nodes, and a line for each problem. The replicas have a table if there is one group, or with `wide`.
pub(super) fn tables(program: Program, answers: &[Answer], wide: bool) -> String {
    let is_short = !wide && reports(answers).any(|report| report.groups.len() > 1);
    let titles = ["NODE", "ENDPOINT", "STATE", "VERSION", "STORAGE", "UPTIME", "GROUPS", "LEADS", "IN SYNC"];
    let node_columns = if is_short { titles.len() } else { titles.len() - 3 };
    let mut nodes = Table::new(&titles[..node_columns]);
    let mut notes = Vec::new();
    let diagnoses = diagnose(answers);
    let can_rebuild = !is_majority_lost(program, &diagnoses);
    for (endpoint, report) in answers {
        match report {
            Ok(report) => {
                nodes.row(node_row(endpoint, report).into_iter().take(node_columns));
                let diagnosis = Diagnosis::of(report);
                let shown =
                    if can_rebuild { report.clone() } else { without_rebuild_advice(program, &diagnosis) };
                notes.extend(problems(&shown));
            }
            Err(error) => {
                let node = member_at(answers, endpoint).map_or("-".into(), |node| node.to_string());
                nodes.row([&node, endpoint, error_state(error)]);
            }
        }
    }
    for (node, state) in witnesses::states(&diagnoses) {
        nodes.row([&node.to_string(), "(witness)", state]);
    }
    if reports(answers).next().is_none() {
        return nodes.to_string();
    }
    let answered: Vec<_> = answers.iter().filter_map(|(_, report)| report.as_ref().ok()).collect();
    notes.extend(library_version(&answered));
    notes.extend(archive_summary(&answered));
    let current =
        answered.iter().filter(|report| report.placement.is_some()).max_by_key(|report| report.ready);
    notes.extend(
        current.and_then(|report| report.placement.as_ref()).map(|it| format!("placement: {}", it.summary())),
    );
    let maintenance: SmallMap<_, _> =
        answered.iter().flat_map(|report| &report.maintenance).flatten().collect();
    notes.extend(
        maintenance.iter().map(|(node, left)| format!("node {node} is in maintenance for {left} s more")),
    );
    for report in answered {
        notes.extend(report.automatic_membership.iter().map(|line| format!("automatic membership: {line}")));
    }
    notes.extend(handovers(answers, wide).filter(|_| !is_short));
    let notes: String = notes.iter().flat_map(|note| wrap(note, WIDTH)).map(|line| line + "\n").collect();
    match (is_short, notes.is_empty()) {
        (true, true) => nodes.to_string(),
        (true, false) => format!("{nodes}\n{notes}"),
        (false, _) => format!("{nodes}\n{}{notes}", replicas(&diagnoses, wide)),
    }
}

/// Why a group does not use the newest library version. Its leader's view counts.
fn library_version(nodes: &[&Report]) -> Option<String> {
    let mut led = nodes.iter().flat_map(|node| &node.groups).filter(|group| group.is_leader);
    let (version, why) = led.find_map(|group| group.library_version.zip(group.library_obstacle.as_ref()))?;
    Some(format!("the library version stays at {version}: {why}"))
}

fn diagnose(answers: &[Answer]) -> Vec<Diagnosis<'_>> {
    answers.iter().flat_map(|(_, answer)| answer).map(Diagnosis::of).collect()
}

/// Starting a quarantined node empty would only lose another copy, once no majority can return.
fn without_rebuild_advice(program: Program, diagnosis: &Diagnosis<'_>) -> Report {
    let mut report = Report::clone(diagnosis);
    for group in report.groups.iter_mut().filter(|it| diagnosis.condition(it) == Condition::Quarantined) {
        group.out_of_sync = Some("it is quarantined".into());
    }
    for alarm in diagnosis.alarms_of(AlarmKind::Quarantined) {
        let sentence = sentences::write(program, alarm);
        report
            .alarms
            .iter_mut()
            .filter(|it| **it == sentence)
            .for_each(|it| *it = alarm.subject() + &alarm.text);
    }
    report
}

/// The ID of the member that the other nodes know at `endpoint`.
fn member_at(answers: &[Answer], endpoint: &str) -> Option<u64> {
    let address = endpoint.trim_end_matches('/').rsplit(['/', '@']).next();
    let mut members = reports(answers).flat_map(|report| &report.groups).flat_map(|group| &group.members);
    members.find(|member| member.resp.as_deref() == address).map(|member| member.id)
}

/// The members that are at their limit on clients.
fn refusing(answers: &[Answer]) -> Vec<u64> {
    let refused = answers
        .iter()
        .filter(|(_, answer)| answer.as_ref().is_err_and(|it| it.kind == FailureKind::ClientLimit));
    refused.filter_map(|(endpoint, _)| member_at(answers, endpoint)).collect()
}

fn node_row(endpoint: &str, report: &Report) -> [String; 9] {
    let count =
        |holds: fn(&GroupReport) -> bool| report.groups.iter().filter(|it| holds(it)).count().to_string();
    let state = match (report.stopping, report.ready) {
        (true, _) => "stopping",
        _ if is_removed(report) => "removed",
        (false, true) => "ready",
        (false, false) => "not ready",
    };
    [
        report.node_id.to_string(),
        endpoint.into(),
        state.into(),
        report.version.clone(),
        report.storage.clone(),
        format!("{} s", report.uptime_seconds),
        count(|_| true),
        count(|group| group.is_leader),
        count(|group| group.in_sync),
    ]
}

fn is_removed(report: &Report) -> bool {
    !report.groups.is_empty() && report.groups.iter().all(|group| group.standing == "removed")
}

/// Groups that are behind for the same reason share a line.
fn problems(report: &Report) -> impl Iterator<Item = String> {
    let node = report.node_id;
    let mut behind = SmallMap::<_, Vec<_>>::new();
    for group in &report.groups {
        group.out_of_sync.iter().for_each(|why| behind.entry(why).or_default().push(group.group.to_string()));
    }
    let behind = behind.into_iter().map(move |(why, groups)| {
        format!("node {node}, group{} {}: {why}", if groups.len() > 1 { "s" } else { "" }, groups.join(", "))
    });
    let obstacle = report.level_obstacle.iter();
    let obstacle = obstacle.map(move |why| format!("node {node}: new commands are not enabled yet: {why}"));
    obstacle
        .chain(behind)
        .chain(report.alarms.iter().map(move |alarm| format!("alarm: node {node}: {alarm}")))
}

fn replicas(reports: &[Diagnosis<'_>], wide: bool) -> Table {
    let titles = [
        "NODE", "GROUP", "ROLE", "LEADER", "BALLOT", "CHOSEN", "APPLIED", "LAG", "SNAPSHOT", "IN SYNC",
        "LOG", "HASH", "DIGEST",
    ];
    let columns = if wide { titles.len() } else { titles.len() - 3 };
    let mut table = Table::new(&titles[..columns]);
    for report in reports {
        for group in &report.groups {
            table.row(
                replica_row(&report.node_id.to_string(), group, report.condition(group))
                    .into_iter()
                    .take(columns),
            );
        }
    }
    table
}

/// For a sharded cluster, the line that says what the verdict is about.
fn scope(answers: &[Answer]) -> Option<String> {
    let answered = answers.iter().flat_map(|(_, answer)| answer);
    let placement = answered.max_by_key(|report| report.ready)?.placement.as_ref()?;
    let up = placement.nodes.iter().filter(|node| node.alive != Some(false)).count();
    let all = placement.nodes.len();
    let groups = placement.group_count;
    Some(format!(
        "{up} of {all} nodes {} up. The weakest of {groups} groups:\n",
        if up == 1 { "is" } else { "are" }
    ))
}

fn replica_row(node: &str, group: &GroupReport, condition: Condition) -> [String; 13] {
    let role = match group.standing.as_str() {
        _ if condition == Condition::Quarantined => "quarantined",
        _ if condition == Condition::Paused => "paused",
        _ if condition == Condition::Copied => "copied",
        _ if condition == Condition::FilesLost => "files lost",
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

/// Whether every group has a leader.
fn has_leaders(answers: &[Answer]) -> bool {
    let mut answered = answers.iter().filter_map(|(_, report)| report.as_ref().ok());
    let Some(placement) = answered.find_map(|report| report.placement.as_ref()) else {
        return reports(answers).any(|report| report.groups.iter().all(|group| group.leader.is_some()));
    };
    let led = reports(answers).flat_map(|report| &report.groups).filter(|group| group.leader.is_some());
    led.map(|group| group.group).collect::<SmallSet<_>>().len() >= placement.group_count
}

fn to_json((endpoint, report): &Answer) -> serde_json::Value {
    match report {
        Ok(report) => json!({"endpoint": endpoint, "status": report}),
        Err(error) => json!({"endpoint": endpoint, "error": error.to_string()}),
    }
}

pub(super) async fn run(
    options: &ClientOptions,
    watch: bool,
    wide: bool,
    protocol: Arc<dyn Protocol>,
) -> Result {
    let client = Client::new(protocol, options.endpoints.clone(), options.timeout);
    if watch {
        stop_blocking();
    }
    loop {
        let answers = client.ask_cluster().await;
        let failure = failure(&answers).or_else(|| second_cluster(&answers));
        let program = client.protocol.program();
        let verdict = Verdict::with_refusals(program, &diagnose(&answers), &refusing(&answers));
        let text = match options.output {
            OutputFormat::Table => {
                format!(
                    "{}{}\n\n{}",
                    scope(&answers).unwrap_or_default(),
                    wrap(failure.as_ref().unwrap_or(&verdict.text), WIDTH).join("\n"),
                    tables(program, &answers, wide)
                )
            }
            OutputFormat::Json => format!("{}\n", answers.iter().map(to_json).collect::<serde_json::Value>()),
        };
        let clear = if watch && std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        print(format_args!("{clear}{text}"));
        if !watch {
            let nodes: Vec<_> = answers.iter().filter_map(|(_, report)| report.as_ref().ok()).collect();
            let is_available = verdict.health != Health::Down && has_leaders(&answers);
            let exit = match (is_available, has_archive_alarm(&nodes)) {
                (false, _) => Exit::NoQuorum,
                (true, true) => Exit::Error,
                (true, false) => Exit::Ok,
            };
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

fn has_archive_alarm(nodes: &[&Report]) -> bool {
    let mut groups = nodes.iter().filter_map(|node| node.archive.as_ref()).flat_map(|it| &it.groups);
    groups.any(|group| group.alarm.is_some()) || leader_without_archive(nodes).is_some()
}

/// A node that leads a group, but does not archive to the same URL as the first node that does.
fn leader_without_archive(nodes: &[&Report]) -> Option<u64> {
    let url = &nodes.iter().find_map(|node| node.archive.as_ref())?.url;
    let mut leaders = nodes.iter().filter(|node| node.groups.iter().any(|group| group.is_leader));
    leaders.find(|node| node.archive.as_ref().is_none_or(|it| it.url != *url)).map(|node| node.node_id)
}

/// The newest restorable time of a cluster, in one line. `None` if no node archives.
fn archive_summary(nodes: &[&Report]) -> Option<String> {
    let archives = || nodes.iter().filter_map(|node| node.archive.as_ref());
    let url = &archives().next()?.url;
    if let Some(node) = leader_without_archive(nodes) {
        return Some(format!("alarm: node {node} leads, but does not archive to {url}"));
    }
    let mut led: Vec<_> = archives().flat_map(|archive| &archive.groups).filter(|it| it.slot > 0).collect();
    led.sort_by_key(|it| it.slot);
    let led: SmallMap<_, _> = led.into_iter().map(|it| (it.group, it)).collect();
    // The nodes that have answered may lack some groups.
    let all: Vec<_> = match archives().find_map(|archive| archive.covers) {
        Some([first, last]) => (first..=last.min(u16::MAX.into())).collect(),
        None => nodes.iter().flat_map(|it| &it.groups).map(|it| it.group).collect(),
    };
    if let Some(unknown) = all.iter().find(|group| !led.contains_key(group)) {
        return Some(format!(
            "archive: no restorable time is known for group {unknown} in {url}; run 'archive list'"
        ));
    }
    // A group that is up to date does not limit the others.
    let behind = led.values().filter(|it| it.lag_ms > 0).map(|it| it.time).min();
    let time = behind.or(led.values().map(|it| it.time).max())?;
    let lag = match led.values().map(|it| it.lag_ms).max()? {
        0 if has_archive_alarm(nodes) => "when last checked; see the alarm".into(),
        0 => "up to date".into(),
        lag => format!("{:.1} s behind", lag as f64 / 1e3),
    };
    Some(format!("archive: restorable to {} ({lag}) from {url}", utc_millis(time)))
}
