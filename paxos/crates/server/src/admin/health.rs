//! Derives the health of a cluster from its nodes' reports.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::{
    placement_report::NO_MAJORITY,
    report::{GroupReport, MemberReport, Report},
    witnesses,
};
use crate::{
    net::{HANDSHAKE_FAILS, REJECTED_BY_PEERS},
    program::Program,
};

/// The end of the alarm of a group that has halted at a poison command.
pub(super) fn skip_advice(program: Program) -> String {
    format!("see '{program} skip'")
}

/// The end of the alarm of a quarantined group.
pub(super) const EXPORT_ADVICE: &str = "backup save FILE --data-dir DIR";
/// The start of the alarm of a node that takes no traffic, whatever the state of its replicas.
pub(super) const NOT_READY: &str = "not ready: ";
/// A part of the alarm of a replica that may be giving wrong answers.
pub(super) const DISPUTED: &str = ", and no majority confirms it";
/// Follows "group N " in the alarm of a replica that votes, but does not serve.
pub(super) const ON_STANDBY: &str = "is on standby: ";
const MAJORITY_LOST: &str = "no majority can return";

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
        let mut groups: BTreeMap<u32, Vec<(u64, &GroupReport)>> = BTreeMap::new();
        // A replica that was removed has an outdated view.
        let is_member = |group: &&GroupReport| group.standing != "removed";
        let has_members = reports.iter().any(|report| report.groups.iter().any(|it| is_member(&it)));
        if let Some(removed) = reports.first().filter(|it| !has_members && !it.groups.is_empty()) {
            let text = format!(
                "node {} was removed from the cluster, and can be shut down; ask a member",
                removed.node_id
            );
            return Self { health: Health::Warning, text };
        }
        for report in reports {
            for group in report.groups.iter().filter(is_member) {
                groups.entry(group.group).or_default().push((report.node_id, group));
            }
        }
        let voters: Vec<_> = groups.values().filter_map(|replicas| Voters::of(reports, replicas)).collect();
        // The cluster tolerates no more failures than any of its groups.
        let spare = voters.iter().map(Voters::spare).min().unwrap_or_default();
        let assessed = voters.iter().map(|group| (group.assess(program, spare), Reverse(group.spare())));
        let worst = assessed.max_by_key(|((health, _), spare)| (*health, *spare)).map(|(worst, _)| worst);
        if let Some(text) = groups.values().find_map(|replicas| lost_majority(program, reports, replicas)) {
            return Self { health: Health::Down, text };
        }
        let alarms = || reports.iter().flat_map(|it| it.alarms.iter().map(|alarm| (it.node_id, alarm)));
        let poison = alarms().find(|(_, alarm)| alarm.ends_with(&skip_advice(program)));
        let tls_fault = [REJECTED_BY_PEERS, HANDSHAKE_FAILS]
            .into_iter()
            .find_map(|start| alarms().find(|(_, alarm)| alarm.starts_with(start)));
        let lost = alarms()
            .find(|(_, alarm)| alarm.ends_with(NO_MAJORITY))
            .map(|(_, it)| (Health::Down, it.clone()));
        let disputed = alarms().find(|(_, alarm)| alarm.contains(DISPUTED)).map(|_| {
            let advice = format!(
                "see where with '{program} member diff', and choose a state with '{program} member adopt ID'"
            );
            (Health::Down, format!("the replicas differ, and keep serving: {advice}"))
        });
        let worst = disputed.into_iter().chain(lost).chain(worst).max_by_key(|(health, _)| *health);
        let (health, text) = match (worst, alarms().next(), poison) {
            (None, ..) => (Health::Down, "no node answers: start the nodes, or check --endpoints".into()),
            (Some((Health::Good, text)), Some((node, alarm)), _) => {
                (Health::Warning, format!("{text}; but node {node}: {alarm}"))
            }
            // Paused nodes count as down, but they are running and their data is intact.
            (Some((Health::Down, _)), _, Some((node, alarm))) => {
                (Health::Down, format!("on node {node}, {alarm}"))
            }
            // A node that TLS cuts off only seems to be behind or without a leader.
            (Some((health, text)), ..) => match tls_fault {
                Some((node, alarm)) => (health, format!("{text}; on node {node}, {alarm}")),
                None => (health, text),
            },
        };
        Self { health, text }
    }

    /// A node's note, without the advice to rebuild a quarantined node if that cannot help.
    pub(crate) fn shorten<'a>(&self, note: &'a str) -> &'a str {
        let parts =
            note.split_once("; do not delete its files").filter(|_| self.text.starts_with(MAJORITY_LOST));
        parts.map_or(note, |(cause, _)| cause)
    }
}

/// What to do if too many of a group's voters need a majority to get their votes back.
fn lost_majority(program: Program, reports: &[&Report], replicas: &[(u64, &GroupReport)]) -> Option<String> {
    let (_, newest) = replicas.iter().max_by_key(|(_, group)| group.membership_version)?;
    let halted = format!("group {} has halted", newest.group);
    let has_lost_vote = |node: u64, group: &GroupReport| {
        let mut alarms = reports.iter().filter(|it| it.node_id == node).flat_map(|it| &it.alarms);
        (group.standing == "not admitted" && group.membership_version == newest.membership_version)
            || alarms.any(|alarm| alarm.starts_with(&halted) && alarm.ends_with(EXPORT_ADVICE))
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
        "{MAJORITY_LOST} in group {}, because of the quarantine or the new disk of {}: stop all nodes, and keep their \
         data. Of those that answer, node {ahead} is furthest ahead; there, run '{program} {EXPORT_ADVICE}' (if \
         sharded, with the directories of all nodes). Then start all nodes on empty directories with --restore FILE",
        newest.group,
        list(&lost, "and")
    ))
}

/// The voters of one group, and which of them cannot help.
struct Voters<'a> {
    /// Each answering node's ID and report.
    replicas: &'a [(u64, &'a GroupReport)],
    newest: &'a GroupReport,
    all: usize,
    down: Vec<u64>,
    unreachable: Vec<u64>,
    behind: Vec<u64>,
    /// The others that are on standby.
    standbys: usize,
    /// If no replica is ready for clients: the node of the first one, and the reason.
    unserved: Option<(u64, &'a str)>,
}

impl<'a> Voters<'a> {
    fn of(reports: &[&'a Report], replicas: &'a [(u64, &'a GroupReport)]) -> Option<Self> {
        let (_, newest) = replicas.iter().max_by_key(|(_, group)| group.membership_version)?;
        let voters: Vec<u64> = newest.members.iter().filter(|it| it.votes()).map(|it| it.id).collect();
        let is_witness = |node: u64| newest.members.iter().any(|it| it.id == node && it.is_witness());
        let mut down = Vec::new();
        let mut unreachable = Vec::new();
        for voter in &voters {
            let mut members = replicas.iter().flat_map(|(_, group)| &group.members);
            match replicas.iter().find(|(node, _)| node == voter) {
                Some((_, group)) if !group.halted => {}
                // The voter's client port did not answer, but its peers still get its heartbeats.
                None if members.any(|member| member.id == *voter && member.alive == Some(true)) => {
                    unreachable.extend(Some(*voter).filter(|voter| !is_witness(*voter)));
                }
                _ => down.push(*voter),
            }
        }
        // A voter without the data, or without a vote, cannot stand in for one that fails.
        let is_behind = |group: &GroupReport| !group.in_sync && !group.halted;
        let behind: Vec<u64> = replicas
            .iter()
            .filter(|(node, group)| voters.contains(node) && is_behind(group))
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
        let alarm = format!("group {} {ON_STANDBY}", newest.group);
        let in_sync =
            reports.iter().filter(|it| voters.contains(&it.node_id) && !behind.contains(&it.node_id));
        let standbys = in_sync.filter(|it| it.alarms.iter().any(|it| it.starts_with(&alarm))).count();
        Some(Self { replicas, newest, standbys, all: voters.len(), down, unreachable, behind, unserved })
    }

    /// How many more of them may fail.
    fn spare(&self) -> usize {
        self.all.saturating_sub(self.down.len() + self.behind.len() + (self.all / 2).max(self.standbys) + 1)
    }

    /// What to do about those that are down. One that answers is running, and has halted.
    fn remedy(&self, conjunction: &str) -> String {
        let (halted, stopped): (Vec<u64>, Vec<u64>) =
            self.down.iter().partition(|voter| self.replicas.iter().any(|(node, _)| node == *voter));
        let steps = [("start", stopped), ("fix what has halted", halted)];
        let needed = steps.iter().filter(|(_, nodes)| !nodes.is_empty());
        let needed: Vec<_> =
            needed.map(|(step, nodes)| format!("{step} {}", list(nodes, conjunction))).collect();
        needed.join(&format!(", {conjunction} "))
    }

    /// `spare` is that of the whole cluster.
    fn assess(&self, program: Program, spare: usize) -> (Health, String) {
        let Self { replicas, newest, all, down, unreachable, behind, unserved, .. } = self;
        let (all, needed, up) = (*all, all / 2 + 1, all - down.len());
        let status = format!("{up} of {all} voters {} up", if up == 1 { "is" } else { "are" });
        let tolerance = match spare {
            0 => "no failure is tolerated".to_owned(),
            1 => "1 failure is tolerated".to_owned(),
            spare => format!("{spare} failures are tolerated"),
        };
        if all == 0 {
            (Health::Warning, "the nodes know no voters yet: they are joining a cluster".into())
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
        } else if !unreachable.is_empty() {
            let nodes = list(unreachable, "and");
            let advice = format!(
                "if this persists, check --advertise-{}, firewalls and the password",
                program.admin_flag
            );
            (Health::Warning, format!("{status}, but clients cannot reach {nodes} from here: {advice}"))
        } else if let Some((node, group)) = replicas.iter().find(|(_, group)| !group.in_sync) {
            let why = group.out_of_sync.as_deref().unwrap_or("it is catching up");
            (Health::Warning, format!("{status}, but node {node} is behind: {why}; meanwhile {tolerance}"))
        } else {
            (Health::Good, format!("{status}, {tolerance}"))
        }
    }
}

/// Why clients should not use this replica.
fn obstacle<'a>(reports: &[&'a Report], node: u64, group: &'a GroupReport) -> Option<&'a str> {
    let report = reports.iter().find(|report| report.node_id == node)?;
    let of_node = report.alarms.iter().find_map(|alarm| alarm.strip_prefix(NOT_READY));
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

    fn report(node: u64, voters: u64, leader: Option<u64>) -> Report {
        let member = |id| serde_json::json!({"id": id, "address": "", "role": "voter", "matched": null, "alive": null});
        let members: Vec<_> = (1..=voters).map(member).collect();
        serde_json::from_value(serde_json::json!({
            "node_id": node, "cluster_id": "c", "version": "", "storage": "wal", "uptime_seconds": 1, "ready": true,
            "alarms": [], "groups": [{
                "group": 0, "is_leader": leader == Some(node), "leader": leader, "ballot": {"round": 1, "node": 1},
                "in_sync": true, "chosen": 1, "applied": 1, "first_slot": 1, "last_slot": 1, "digest": null,
                "membership_version": 1, "members": members,
            }],
        }))
        .unwrap()
    }

    #[track_caller]
    fn check(reports: &[Report], health: Health, start: &str) {
        let verdict = Verdict::of(Program::new("test"), &reports.iter().collect::<Vec<_>>());
        assert!(verdict.health == health && verdict.text.starts_with(start), "{verdict:?}");
    }

    #[test]
    fn no_failure_is_tolerated_while_all_voters_but_one_are_on_standby() {
        let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(3))).collect();
        for (node, tolerance) in ["1 failure", "no failure"].into_iter().enumerate() {
            all[node].alarms.push(format!("group 0 {ON_STANDBY}why"));
            check(&all, Health::Warning, &format!("3 of 3 voters are up, {tolerance}"));
        }
    }

    #[test]
    fn quarantined_and_emptied_voters_cannot_form_a_majority() {
        let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, None)).collect();
        let alarm = format!(
            "group 0 has halted: {}. {EXPORT_ADVICE}",
            paxos::Quarantine::Diverged { slot: paxos::Slot(1) }
        );
        all[0].alarms.push(alarm.clone());
        let verdict = |all: &[Report]| Verdict::of(Program::new("test"), &all.iter().collect::<Vec<_>>());
        assert!(verdict(&all).shorten(&alarm).contains("start it empty"));
        all[2].groups[0].standing = "not admitted".into();
        check(
            &all,
            Health::Down,
            "no majority can return in group 0, because of the quarantine or the new disk of nodes 1 and 3",
        );
        assert!(verdict(&all).text.contains("node 2 is furthest ahead"));
        assert!(!verdict(&all).shorten(&alarm).contains("start it empty"));
    }

    #[test]
    fn the_cluster_tolerates_no_more_failures_than_its_weakest_group() {
        let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(1))).collect();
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
            |it| it.alarms.push(format!("{NOT_READY}it is restoring")),
            |it| it.groups[0].out_of_sync = Some("it is behind".into()),
            |it| it.stopping = true,
        ];
        for obstacle in obstacles {
            let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(1))).collect();
            all[..2].iter_mut().for_each(obstacle);
            assert_ne!(Verdict::of(Program::new("test"), &Vec::from_iter(&all)).health, Health::Down);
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
        for leader in [None, Some(1)] {
            let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, leader)).collect();
            all[2].groups[0].in_sync = false;
            for (node, alarm) in [(1, format!("{HANDSHAKE_FAILS}3")), (3, format!("{REJECTED_BY_PEERS}why"))]
            {
                all[node - 1].alarms = vec!["another alarm".into(), alarm.clone()];
                let verdict = Verdict::of(Program::new("test"), &Vec::from_iter(&all));
                assert!(verdict.text.ends_with(&format!("; on node {node}, {alarm}")), "{verdict:?}");
            }
        }
    }

    #[test]
    fn a_halted_node_needs_a_fix_instead_of_a_start() {
        let mut all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(1))).collect();
        all[1].groups[0].halted = true;
        let degraded = "degraded, 2 of 3 voters are up and one more failure stops writes";
        check(&all, Health::Warning, &format!("{degraded}: fix what has halted node 2"));
        let down = "1 of 3 voters is up, 2 are needed: start node 3, or fix what has halted node 2;";
        check(&all[..2], Health::Down, down);
    }

    #[test]
    fn a_verdict_gives_the_state_and_what_to_do() {
        let all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(1))).collect();
        let degraded = "degraded, 2 of 3 voters are up and one more failure stops writes: start node 3";
        check(&all, Health::Good, "3 of 3 voters are up, 1 failure is tolerated");
        check(&all[..2], Health::Warning, degraded);
        check(&all[..1], Health::Down, "1 of 3 voters is up, 2 are needed: start node 2 or 3; or, if");
        check(&[], Health::Down, "no node answers");
        check(&[report(1, 1, None)], Health::Down, "group 0 has no leader");
        check(&[report(1, 1, Some(1))], Health::Good, "1 of 1 voters is up, no failure is tolerated");

        let mut only = [all[0].clone()];
        only[0].groups[0].members[1].alive = Some(true);
        check(&only, Health::Warning, degraded);
        only[0].groups[0].members[2].alive = Some(true);
        check(&only, Health::Warning, "3 of 3 voters are up, but clients cannot reach nodes 2 and 3");

        let mut changed = all;
        changed[1].alarms.push("full".into());
        check(&changed, Health::Warning, "3 of 3 voters are up, 1 failure is tolerated; but node 2: full");
        changed[2].groups[0].in_sync = false;
        changed[2].groups[0].out_of_sync = Some("slow".into());
        check(
            &changed,
            Health::Warning,
            "3 of 3 voters are up, but node 3 is behind: slow; meanwhile no failure is",
        );

        let mut four: Vec<Report> = (1..=4).map(|node| report(node, 5, Some(1))).collect();
        check(&four, Health::Warning, "degraded, 4 of 5 voters are up and 1 failure is tolerated");
        four[3].groups[0].in_sync = false;
        let stops = "degraded, 4 of 5 voters are up and one more failure stops writes: start node 5, and wait for node 4";
        check(&four, Health::Warning, stops);
    }
}
