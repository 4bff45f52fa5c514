//! Derives the health of a cluster from its nodes' reports.

use std::cmp::Reverse;

use paxos::{
    alarm::{AlarmKind, Severity},
    internal::SmallMap,
    node::Condition,
};
use serde::{Deserialize, Serialize};

use super::{
    alarms::BOOTSTRAP_ALARMS,
    diagnosis::Diagnosis,
    report::{GroupReport, MemberReport, Report},
    sentences::{self, EXPORT},
    witnesses,
};
use crate::program::Program;

/// The health of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// The cluster works, with its full fault tolerance.
    Good,
    /// The cluster works, but needs attention.
    Warning,
    /// Some data can be neither read nor written, or the nodes give different answers.
    Down,
}

/// The health of a cluster, with an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The overall state.
    pub health: Health,
    /// The state and, after a colon, what to do.
    pub text: String,
}

impl Verdict {
    /// Derives the health from the reports of the nodes that answered.
    pub fn of(program: Program, reports: &[&Report]) -> Self {
        let reports: Vec<_> = reports.iter().copied().map(Diagnosis::of).collect();
        Self::of_nodes(program, &reports)
    }

    pub(crate) fn of_nodes(program: Program, reports: &[Diagnosis<'_>]) -> Self {
        Self::with_refusals(program, reports, &[])
    }

    /// The nodes in `refusing` have sent no report because of their limit on clients.
    pub(crate) fn with_refusals(program: Program, reports: &[Diagnosis<'_>], refusing: &[u64]) -> Self {
        let has_members = reports.iter().any(|report| report.groups.iter().any(is_member));
        if let Some(removed) = reports.first().filter(|it| !has_members && !it.groups.is_empty()) {
            let text = format!(
                "node {} was removed from the cluster, and can be shut down; ask a member",
                removed.node_id
            );
            return Self { health: Health::Warning, text };
        }
        let first = |kind| {
            reports
                .iter()
                .find_map(|it| Some((it.node_id, sentences::write(program, it.alarms_of(kind).next()?))))
        };
        let link_fault = [
            AlarmKind::CertificateRejected,
            AlarmKind::HandshakeFails,
            AlarmKind::PasswordDiffers,
            AlarmKind::PeerTooOld,
        ]
        .into_iter()
        .find_map(&first);
        let groups = replicas_by_group(reports);
        let voters: Vec<_> = groups.values().filter_map(|replicas| Voters::of(reports, replicas)).collect();
        // The cluster tolerates no more failures than any of its groups.
        let spare = voters.iter().map(Voters::spare).min().unwrap_or_default();
        let assess = |group: &Voters<'_>| group.assess(program, spare, refusing, link_fault.is_some());
        let assessed = voters.iter().map(|group| (assess(group), Reverse(group.spare())));
        let worst = assessed.max_by_key(|((health, _), spare)| (*health, *spare)).map(|(worst, _)| worst);
        if let Some(text) = groups.values().find_map(|replicas| lost_majority(program, reports, replicas)) {
            return Self { health: Health::Down, text };
        }
        let most_severe = [Severity::Critical, Severity::Warning].into_iter().find_map(|severity| {
            reports
                .iter()
                .find_map(|it| Some((it.node_id, sentences::write(program, it.first_of(severity)?))))
        });
        let any = most_severe
            .or_else(|| reports.iter().find_map(|it| Some((it.node_id, it.alarms.first()?.clone()))));
        let poison = first(AlarmKind::PoisonCommand);
        let lost = first(AlarmKind::NoMajority).map(|(_, sentence)| (Health::Down, sentence));
        let disputed = first(AlarmKind::StateDisputed).map(|(node, _)| {
            if groups.values().all(|replicas| !is_undecided(reports, replicas)) {
                let advice = format!("see '{program} member diff'");
                return (
                    Health::Down,
                    format!("the replicas differ: node {node} does not serve, but others do; {advice}"),
                );
            }
            let advice = format!(
                "see where with '{program} member diff', and choose a state with '{program} member adopt ID'"
            );
            (Health::Down, format!("the replicas differ, and no majority confirms a state: {advice}"))
        });
        // Also if a majority agrees, which may be the one that runs a faulty release.
        let differing = first(AlarmKind::StateDiffers)
            .map(|(node, alarm)| (Health::Down, format!("the replicas differ: on node {node}, {alarm}")));
        let worst = disputed
            .or_else(|| differing.into_iter().chain(lost).chain(worst).max_by_key(|(health, _)| *health));
        let (health, text) = match (worst, any, poison) {
            (None, ..) => (Health::Down, "no node answers: start the nodes, or check --endpoints".into()),
            (Some((Health::Good, text)), Some((node, alarm)), _) => {
                (Health::Warning, format!("{text}; but node {node}: {alarm}"))
            }
            // Paused nodes count as down, but they are running and their data is intact.
            (Some((Health::Down, _)), _, Some((node, alarm))) => {
                (Health::Down, format!("on node {node}, {alarm}"))
            }
            // A node that TLS cuts off only seems to be behind or without a leader.
            (Some((health, text)), ..) => match link_fault {
                Some((node, alarm)) => (health, format!("{text}; on node {node}, {alarm}")),
                None => (health, text),
            },
        };
        Self { health, text }
    }
}

/// A replica that was removed has an outdated view.
fn is_member(group: &GroupReport) -> bool {
    group.standing != "removed"
}

/// For each group, the ID and the report of each member that answers.
fn replicas_by_group<'a>(reports: &'a [Diagnosis<'_>]) -> SmallMap<u32, Vec<(u64, &'a GroupReport)>> {
    let mut groups = SmallMap::<_, Vec<_>>::new();
    for report in reports {
        for group in report.groups.iter().filter(|it| is_member(it)) {
            groups.entry(group.group).or_default().push((report.node_id, group));
        }
    }
    groups
}

fn condition(reports: &[Diagnosis<'_>], node: u64, group: &GroupReport) -> Condition {
    reports.iter().find(|it| it.node_id == node).map_or(Condition::Serving, |it| it.condition(group))
}

/// Whether a replica is disputed, and no other serves. One that has missed the decision still reports a dispute.
fn is_undecided(reports: &[Diagnosis<'_>], replicas: &[(u64, &GroupReport)]) -> bool {
    let is_disputed = |(node, group): &(u64, &GroupReport)| {
        let mut alarms = reports
            .iter()
            .filter(|it| it.node_id == *node)
            .flat_map(|it| it.alarms_of(AlarmKind::StateDisputed));
        alarms.any(|alarm| alarm.group == Some(group.group))
    };
    let serves = |replica @ (node, group): &(u64, &GroupReport)| {
        let has_data = group.members.iter().any(|it| it.id == *node && it.role == "voter");
        has_data && !is_disputed(replica) && condition(reports, *node, group).serves()
    };
    replicas.iter().any(is_disputed) && !replicas.iter().any(serves)
}

/// Whether rebuilding a quarantined node cannot help.
pub(crate) fn is_majority_lost(program: Program, reports: &[Diagnosis<'_>]) -> bool {
    replicas_by_group(reports).values().any(|replicas| lost_majority(program, reports, replicas).is_some())
}

/// What to do if too many of a group's voters need a majority to get their votes back.
fn lost_majority(
    program: Program,
    reports: &[Diagnosis<'_>],
    replicas: &[(u64, &GroupReport)],
) -> Option<String> {
    let (_, newest) = replicas.iter().max_by_key(|(_, group)| group.membership_version)?;
    let has_lost_vote = |node: u64, group: &GroupReport| {
        (group.standing == "not admitted" && group.membership_version == newest.membership_version)
            || condition(reports, node, group) == Condition::Quarantined
    };
    let voters = newest.members.iter().filter(|member| member.votes()).map(|member| member.id);
    let (lost, others): (Vec<u64>, Vec<u64>) = voters
        .partition(|voter| replicas.iter().any(|(node, group)| node == voter && has_lost_vote(*node, group)));
    if lost.len() < others.len().max(1) || replicas.iter().any(|(_, it)| it.leader.is_some() && !it.halted) {
        return None;
    }
    let (ahead, _) =
        replicas.iter().max_by_key(|(node, it)| (it.chosen, it.last_slot, !lost.contains(node)))?;
    Some(format!(
        "no majority can return in group {}, because of the quarantine or the new disk of {}: stop all nodes, and keep their \
         data. Of those that answer, node {ahead} is furthest ahead; there, run '{program} {EXPORT}' (if \
         sharded, with the directories of all nodes). Then start all nodes on empty directories with --restore FILE",
        newest.group,
        list(&lost, "and")
    ))
}

/// The voters of one group, and which of them cannot help.
struct Voters<'a> {
    /// Each answering node's ID and report.
    replicas: &'a [(u64, &'a GroupReport)],
    /// The condition of each of them.
    conditions: SmallMap<u64, Condition>,
    newest: &'a GroupReport,
    all: usize,
    down: Vec<u64>,
    unreachable: Vec<u64>,
    behind: Vec<u64>,
    /// The others that are on standby.
    standbys: usize,
    /// If no replica is ready for clients: the node of the first one, and the reason.
    unserved: Option<(u64, &'a str)>,
    /// An empty node that holds no first election, and its alarm's text.
    unbootstrapped: Option<(u64, &'a str)>,
}

impl<'a> Voters<'a> {
    fn of(reports: &'a [Diagnosis<'a>], replicas: &'a [(u64, &'a GroupReport)]) -> Option<Self> {
        let (_, newest) = replicas.iter().max_by_key(|(_, group)| group.membership_version)?;
        let voters: Vec<u64> = newest.members.iter().filter(|it| it.votes()).map(|it| it.id).collect();
        let is_witness = |node: u64| newest.members.iter().any(|it| it.id == node && it.is_witness());
        let takes_part = |node, group: &GroupReport| !group.halted && condition(reports, node, group).votes();
        let mut down = Vec::new();
        let mut unreachable = Vec::new();
        for voter in &voters {
            let mut members = replicas.iter().flat_map(|(_, group)| &group.members);
            match replicas.iter().find(|(node, _)| node == voter) {
                Some((_, group)) if takes_part(*voter, group) => {}
                // The voter's client port did not answer, but its peers still get its heartbeats.
                None if members.any(|member| member.id == *voter && member.alive == Some(true)) => {
                    unreachable.extend(Some(*voter).filter(|voter| !is_witness(*voter)));
                }
                _ => down.push(*voter),
            }
        }
        // A voter without the data, or without a vote, cannot stand in for one that fails.
        let behind: Vec<u64> = replicas
            .iter()
            .filter(|(node, group)| voters.contains(node) && !group.in_sync && takes_part(*node, group))
            .map(|(node, _)| *node)
            .chain(
                voters
                    .iter()
                    .copied()
                    .filter(|voter| !down.contains(voter) && witnesses::is_behind(reports, *voter)),
            )
            .collect();
        let obstacles = replicas.iter().map(|(node, group)| Some((*node, obstacle(reports, *node, group)?)));
        let obstacles: Option<Vec<_>> = obstacles.collect();
        let unserved = obstacles.filter(|_| unreachable.is_empty()).and_then(|all| all.first().copied());
        let conditions: SmallMap<_, _> =
            replicas.iter().map(|(node, group)| (*node, condition(reports, *node, group))).collect();
        let in_sync = conditions.iter().filter(|(node, _)| voters.contains(node) && !behind.contains(node));
        let standbys = in_sync.filter(|(_, it)| matches!(it, Condition::Standby { .. })).count();
        let raised =
            |kind| reports.iter().find_map(|it| Some((it.node_id, it.alarms_of(kind).next()?.text.as_str())));
        let unbootstrapped = BOOTSTRAP_ALARMS.into_iter().find_map(raised);
        Some(Self {
            unbootstrapped,
            replicas,
            conditions,
            newest,
            standbys,
            all: voters.len(),
            down,
            unreachable,
            behind,
            unserved,
        })
    }

    /// How many more of them may fail.
    fn spare(&self) -> usize {
        self.all.saturating_sub(self.down.len() + self.behind.len() + (self.all / 2).max(self.standbys) + 1)
    }

    /// What to do about those that are down. One that answers is running, and its condition has the advice.
    fn remedy(&self, conjunction: &str) -> String {
        let mut steps = SmallMap::<_, Vec<_>>::new();
        for voter in &self.down {
            steps.entry(self.advice(*voter)).or_default().push(*voter);
        }
        let describe = |(step, nodes): (Option<_>, Vec<_>)| {
            format!("{} {}", step.unwrap_or("start"), list(&nodes, conjunction))
        };
        let needed: Vec<_> = steps.into_iter().map(describe).collect();
        needed.join(&format!(", {conjunction} "))
    }

    fn advice(&self, node: u64) -> Option<&'static str> {
        self.conditions.get(&node)?.advice()
    }

    /// `spare` is that of the whole cluster.
    fn assess(
        &self,
        program: Program,
        spare: usize,
        refusing: &[u64],
        has_link_fault: bool,
    ) -> (Health, String) {
        let Self { replicas, newest, all, down, unreachable, behind, unserved, .. } = self;
        let (all, needed, up) = (*all, all / 2 + 1, all - down.len());
        let status = format!("{up} of {all} voters {} up", if up == 1 { "is" } else { "are" });
        let tolerance = match spare {
            0 => "no failure is tolerated".to_owned(),
            1 => "1 failure is tolerated".to_owned(),
            spare => format!("{spare} failures are tolerated"),
        };
        let refusing: Vec<_> = unreachable.iter().copied().filter(|node| refusing.contains(node)).collect();
        if all == 0 {
            (Health::Warning, "the nodes know no voters yet: they are joining a cluster".into())
        } else if up < needed && self.conditions.values().any(|it| it.forbids_restart()) {
            let advice =
                format!("stop no node before '{program} backup save FILE --rescue ENDPOINT' has succeeded");
            (Health::Down, format!("{status}, {needed} are needed: {}; {advice}", self.remedy("or")))
        } else if up < needed && has_link_fault {
            // They may be acknowledging writes, which a new cluster from a survivor would lose.
            let advice = "they may also be running, but unable to connect";
            (Health::Down, format!("{status}, {needed} are needed: {}; {advice}", self.remedy("or")))
        } else if up < needed {
            let advice = format!(
                "or, if they are permanently lost, bootstrap a new cluster from a survivor: {program} backup save \
                      FILE --data-dir DIR, then {program} serve --restore FILE"
            );
            (Health::Down, format!("{status}, {needed} are needed: {}; {advice}", self.remedy("or")))
        } else if replicas.iter().all(|(_, group)| group.leader.is_none()) {
            let lags = replicas.iter().all(|(_, group)| group.lag > 0);
            let advice = if lags && !down.is_empty() && newest.members.iter().any(MemberReport::is_witness) {
                &format!(
                    "no running node has the latest data; unless one catches up from the witness, {}",
                    self.remedy("or")
                )
            } else if let Some((node, text)) = self.unbootstrapped {
                &format!("node {node} {text}")
            } else {
                "an election takes a moment; if this persists, check that the nodes can reach each other"
            };
            (Health::Down, format!("group {} has no leader: {advice}", newest.group))
        } else if let Some((node, why)) = unserved {
            (
                Health::Down,
                format!("{status}, but no node is ready to serve group {}; node {node}: {why}", newest.group),
            )
        } else if !down.is_empty() {
            let tolerance = if spare == 0 { "one more failure stops writes" } else { &tolerance };
            let wait = if behind.is_empty() {
                String::new()
            } else {
                format!(", and wait for {}", list(behind, "and"))
            };
            (Health::Warning, format!("degraded, {status} and {tolerance}: {}{wait}", self.remedy("and")))
        } else if !refusing.is_empty() {
            let nodes = list(&refusing, "and");
            let advice = "check the number of clients there, and close some or raise --max-clients";
            (Health::Warning, format!("{status}, but new connections are refused by {nodes}: {advice}"))
        } else if !unreachable.is_empty() {
            let nodes = list(unreachable, "and");
            let advice = format!(
                "if this persists, check --advertise-{}, firewalls and the password",
                program.admin_flag
            );
            (Health::Warning, format!("{status}, but clients cannot reach {nodes} from here: {advice}"))
        } else if let Some((node, group)) = replicas.iter().find(|(_, group)| !group.in_sync) {
            let why = group.out_of_sync.as_deref().unwrap_or("it is catching up");
            let advice = self.advice(*node).map_or_default(|step| format!("; {step} node {node}"));
            (
                Health::Warning,
                format!("{status}, but node {node} is behind: {why}; meanwhile {tolerance}{advice}"),
            )
        } else {
            (Health::Good, format!("{status}, {tolerance}"))
        }
    }
}

/// Why clients should not use this replica.
fn obstacle<'a>(reports: &'a [Diagnosis<'_>], node: u64, group: &'a GroupReport) -> Option<&'a str> {
    let report = reports.iter().find(|report| report.node_id == node)?;
    let of_node = report.alarms_of(AlarmKind::NotReady).next().map(|alarm| &*alarm.text);
    group.out_of_sync.as_deref().or(of_node).or(report.stopping.then_some("it is shutting down"))
}

/// Formats a list such as "node 2", "node 2 or 3" or "nodes 1, 2 and 3".
fn list(nodes: &[u64], conjunction: &str) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match &ids[..] {
        [first @ .., last] if !first.is_empty() => {
            let noun = if conjunction == "and" { "nodes" } else { "node" };
            format!("{noun} {} {conjunction} {last}", first.join(", "))
        }
        _ => format!("node {}", ids.concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::report::{AlarmReport, Report};

    const PROGRAM: Program = Program::new("test");

    fn report(node: u64, voters: u64, leader: Option<u64>) -> Report {
        let member = |id| serde_json::json!({"id": id, "address": "", "role": "voter", "matched": null, "alive": null});
        let members: Vec<_> = (1..=voters).map(member).collect();
        serde_json::from_value(serde_json::json!({
            "node_id": node, "cluster_id": "c", "version": "", "storage": "wal", "uptime_seconds": 1, "ready": true,
            "alarms": [], "alarm_details": [], "groups": [{
                "group": 0, "is_leader": leader == Some(node), "leader": leader, "ballot": {"round": 1, "node": 1},
                "in_sync": true, "chosen": 1, "applied": 1, "first_slot": 1, "last_slot": 1, "digest": null,
                "membership_version": 1, "members": members,
            }],
        }))
        .unwrap()
    }

    fn three(leader: Option<u64>) -> Vec<Report> {
        (1..=3).map(|node| report(node, 3, leader)).collect()
    }

    /// Returns the alarm's sentence.
    fn raise(report: &mut Report, kind: AlarmKind) -> String {
        let group = (kind <= AlarmKind::IdempotencyKeys).then_some(0);
        let alarm =
            AlarmReport { kind: kind.name().into(), group, peer: None, text: "it is reworded".into() };
        let sentence = sentences::write(PROGRAM, &alarm);
        report.alarms.push(sentence.clone());
        report.alarm_details.push(alarm);
        sentence
    }

    fn enter(report: &mut Report, condition: Condition, kind: AlarmKind) {
        raise(report, kind);
        report.conditions.insert("0".into(), serde_json::json!(condition));
        report.groups[0].halted = !condition.is_running() || condition == Condition::Paused;
        report.groups[0].in_sync = condition.may_be_ready();
    }

    fn diagnose(all: &[Report]) -> Vec<Diagnosis<'_>> {
        all.iter().map(Diagnosis::of).collect()
    }

    #[track_caller]
    fn check(all: &[Report], health: Health, start: &str) -> String {
        let verdict = Verdict::of_nodes(PROGRAM, &diagnose(all));
        assert!(verdict.health == health && verdict.text.starts_with(start), "{verdict:?}");
        verdict.text
    }

    #[test]
    fn only_a_difference_and_a_lost_majority_take_a_working_cluster_down() {
        for &kind in AlarmKind::ALL {
            let mut all = three(Some(1));
            raise(&mut all[1], kind);
            let is_down =
                matches!(kind, AlarmKind::StateDisputed | AlarmKind::StateDiffers | AlarmKind::NoMajority);
            check(&all, if is_down { Health::Down } else { Health::Warning }, "");
        }
    }

    #[test]
    fn the_headline_asks_for_a_choice_only_while_no_voter_serves() {
        let mut all = three(Some(1));
        enter(&mut all[2], Condition::Disputed, AlarmKind::StateDisputed);
        check(&all, Health::Down, "the replicas differ: node 3 does not serve, but others do");
        enter(&mut all[0], Condition::Disputed, AlarmKind::StateDisputed);
        enter(&mut all[1], Condition::Disputed, AlarmKind::StateDisputed);
        check(&all, Health::Down, "the replicas differ, and no majority confirms a state");
    }

    #[test]
    fn the_headline_has_the_most_severe_alarm() {
        let mut all = three(Some(1));
        for (node, kind) in
            [AlarmKind::Standby, AlarmKind::Repaired, AlarmKind::HandshakeFails].into_iter().enumerate()
        {
            let alarm = raise(&mut all[node], kind);
            let text = check(&all, Health::Warning, "");
            assert!(text.ends_with(&format!("but node {}: {alarm}", node + 1)), "{text}");
        }
    }

    #[test]
    fn a_refused_old_node_is_named_as_the_cause_of_an_outage() {
        let mut all = three(None);
        let alarm = raise(&mut all[0], AlarmKind::PeerTooOld);
        assert!(check(&all[..1], Health::Down, "").ends_with(&format!("; on node 1, {alarm}")));
        all[0].groups[0].members[1..].iter_mut().for_each(|member| member.alive = Some(false));
        let text = check(&all[..1], Health::Down, "");
        assert!(text.contains("may also be running") && !text.contains("bootstrap"), "{text}");
    }

    #[test]
    fn the_kinds_and_conditions_of_a_later_release_are_tolerated() {
        let mut all = three(Some(1));
        let alarm = AlarmReport { kind: "later".into(), group: None, peer: None, text: "new".into() };
        all[1].alarm_details = vec![alarm];
        all[1].alarms.push("new".into());
        all[1].conditions.insert("0".into(), serde_json::json!({"name": "later"}));
        let read: Vec<Report> = serde_json::from_value(serde_json::json!(all)).unwrap();
        check(&read, Health::Warning, "3 of 3 voters are up, 1 failure is tolerated; but node 2: new");
    }

    #[test]
    fn no_failure_is_tolerated_while_all_voters_but_one_are_on_standby() {
        let mut all = three(Some(3));
        for (node, tolerance) in ["1 failure", "no failure"].into_iter().enumerate() {
            enter(&mut all[node], Condition::Standby { awaits_upgrade: true }, AlarmKind::Standby);
            check(&all, Health::Warning, &format!("3 of 3 voters are up, {tolerance}"));
        }
    }

    #[test]
    fn quarantined_and_emptied_voters_cannot_form_a_majority() {
        let mut all = three(None);
        let is_lost = |all: &[Report]| is_majority_lost(PROGRAM, &diagnose(all));
        enter(&mut all[0], Condition::Quarantined, AlarmKind::Quarantined);
        assert!(!is_lost(&all));
        all[2].groups[0].standing = "not admitted".into();
        let lost =
            "no majority can return in group 0, because of the quarantine or the new disk of nodes 1 and 3";
        assert!(check(&all, Health::Down, lost).contains("node 2 is furthest ahead"));
        assert!(is_lost(&all));
    }

    #[test]
    fn the_cluster_tolerates_no_more_failures_than_its_weakest_group() {
        let mut all = three(Some(1));
        for (node, own) in (1..=2).zip(&mut all) {
            own.groups[0].group = 1;
            own.groups.extend(report(node, 2, Some(1)).groups);
        }
        all[2].groups[0].group = 1;
        check(&all, Health::Good, "2 of 2 voters are up, no failure is tolerated");
    }

    #[test]
    fn a_group_that_no_node_is_ready_to_serve_is_down() {
        let obstacles: [fn(&mut Report); 3] = [
            |it| _ = raise(it, AlarmKind::NotReady),
            |it| it.groups[0].out_of_sync = Some("it is behind".into()),
            |it| it.stopping = true,
        ];
        for obstacle in obstacles {
            let mut all = three(Some(1));
            all[..2].iter_mut().for_each(obstacle);
            assert_ne!(Verdict::of_nodes(PROGRAM, &diagnose(&all)).health, Health::Down);
            obstacle(&mut all[2]);
            check(
                &all,
                Health::Down,
                "3 of 3 voters are up, but no node is ready to serve group 0; node 1: it is",
            );
            all[0].groups[0].members[2].alive = Some(true);
            check(&all[..2], Health::Warning, "3 of 3 voters are up, but clients cannot reach node 3");
        }
    }

    #[test]
    fn a_verdict_names_the_tls_fault_that_cuts_nodes_off() {
        for (leader, health) in [(None, Health::Down), (Some(1), Health::Warning)] {
            let mut all = three(leader);
            all[2].groups[0].in_sync = false;
            for (node, kind) in [(1, AlarmKind::HandshakeFails), (3, AlarmKind::CertificateRejected)] {
                raise(&mut all[node - 1], AlarmKind::Application);
                let alarm = raise(&mut all[node - 1], kind);
                let text = check(&all, health, "");
                assert!(text.ends_with(&format!("; on node {node}, {alarm}")), "{text}");
            }
        }
    }

    #[test]
    fn the_advice_for_a_node_that_answers_follows_from_its_condition() {
        for (condition, kind, advice) in [
            (Condition::Waiting, AlarmKind::Waiting, "check the disk and the file locks of node 2"),
            (Condition::Paused, AlarmKind::Paused, "skip the command that has paused node 2"),
            (Condition::Halted { awaits_operator: false }, AlarmKind::Halted, "fix what has halted node 2"),
            (Condition::Quarantined, AlarmKind::Quarantined, "end the quarantine of node 2"),
        ] {
            let mut all = three(Some(1));
            enter(&mut all[1], condition, kind);
            let text = check(&all, Health::Warning, "");
            assert!(text.ends_with(advice), "{text}");
            if condition != Condition::Waiting {
                check(
                    &all[..2],
                    Health::Down,
                    &format!("1 of 3 voters is up, 2 are needed: start node 3, or {advice};"),
                );
            }
        }
    }

    #[test]
    fn a_verdict_gives_the_state_and_what_to_do() {
        let mut all = three(Some(1));
        let degraded = "degraded, 2 of 3 voters are up and one more failure stops writes: start node 3";
        check(&all, Health::Good, "3 of 3 voters are up, 1 failure is tolerated");
        check(&all[..2], Health::Warning, degraded);
        check(&all[..1], Health::Down, "1 of 3 voters is up, 2 are needed: start node 2 or 3; or, if");
        check(&[], Health::Down, "no node answers");
        check(&[report(1, 1, None)], Health::Down, "group 0 has no leader");
        check(&[report(1, 1, Some(1))], Health::Good, "1 of 1 voters is up, no failure is tolerated");

        let mut only = [report(1, 3, Some(1))];
        only[0].groups[0].members[1].alive = Some(true);
        check(&only, Health::Warning, degraded);
        only[0].groups[0].members[2].alive = Some(true);
        check(&only, Health::Warning, "3 of 3 voters are up, but clients cannot reach nodes 2 and 3");

        all[1].alarms.push("full".into());
        check(&all, Health::Warning, "3 of 3 voters are up, 1 failure is tolerated; but node 2: full");
        all[2].groups[0].in_sync = false;
        all[2].groups[0].out_of_sync = Some("slow".into());
        check(
            &all,
            Health::Warning,
            "3 of 3 voters are up, but node 3 is behind: slow; meanwhile no failure is",
        );

        let mut four: Vec<_> = (1..=4).map(|node| report(node, 5, Some(1))).collect();
        check(&four, Health::Warning, "degraded, 4 of 5 voters are up and 1 failure is tolerated");
        four[3].groups[0].in_sync = false;
        let stops = "degraded, 4 of 5 voters are up and one more failure stops writes: start node 5, and wait for node 4";
        check(&four, Health::Warning, stops);
    }
}
