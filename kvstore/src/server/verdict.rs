//! What the reports of a cluster's nodes come to, and what to do.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::status::{GroupReport, MemberReport, Report};

/// How a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// It works, and stands what it is made to stand.
    Good,
    /// It works, but somebody should look at it.
    Warning,
    /// Some keys can be neither read nor written.
    Down,
}

/// How a cluster is, in a sentence that also says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// For programs.
    pub health: Health,
    /// For people.
    pub text: String,
}

impl Verdict {
    fn new(health: Health, text: String) -> Self {
        Self { health, text }
    }

    /// Of what the nodes have said that answered.
    pub fn of(reports: &[&Report]) -> Self {
        let mut groups: BTreeMap<u32, Vec<(&Report, &GroupReport)>> = BTreeMap::new();
        for report in reports {
            for group in &report.groups {
                groups.entry(group.group).or_default().push((report, group));
            }
        }
        let judged = groups.values().filter_map(|group| judge(group));
        let worst = judged.max_by_key(|verdict| verdict.health);
        let Some(worst) = worst else {
            return Self::new(Health::Down, "no node answers: start them, or see --endpoints".into());
        };
        let alarm = reports.iter().find_map(|report| Some((report.node_id, report.alarms.first()?)));
        match alarm {
            Some((node, alarm)) if worst.health == Health::Good => {
                Self::new(Health::Warning, format!("{}; but node {node}: {alarm}", worst.text))
            }
            _ => worst,
        }
    }
}

/// Of one group, whose replicas have said this.
fn judge(replicas: &[(&Report, &GroupReport)]) -> Option<Verdict> {
    // Who has the newest membership knows who belongs to it.
    let (_, newest) = replicas.iter().max_by_key(|(_, group)| group.membership_version)?;
    let answers = |member: &&MemberReport| {
        replicas.iter().any(|(report, group)| report.node_id == member.id && !group.halted)
    };
    // Who cannot be asked as clients ask may be heard by the other nodes all the same.
    let is_heard = |member: &&MemberReport| {
        let is_it = |seen: &MemberReport| seen.id == member.id && seen.alive == Some(true);
        replicas.iter().all(|(report, _)| report.node_id != member.id)
            && replicas.iter().any(|(_, group)| group.members.iter().any(is_it))
    };
    let voters: Vec<&MemberReport> = newest.members.iter().filter(|member| member.role == "voter").collect();
    let unanswered = voters.iter().copied().filter(|voter| !answers(voter));
    let (heard, silent): (Vec<&MemberReport>, Vec<&MemberReport>) = unanswered.partition(is_heard);
    let [heard, silent] =
        [heard, silent].map(|voters| voters.iter().map(|voter| voter.id).collect::<Vec<u64>>());
    let (all, needed) = (voters.len(), voters.len() / 2 + 1);
    let answering = all - silent.len();
    if all == 0 {
        let text = "the nodes know of no voters yet: they join a cluster, or wait for it".to_owned();
        return Some(Verdict::new(Health::Warning, text));
    }
    if answering < needed {
        let verb = if answering == 1 { "answers" } else { "answer" };
        let text = format!(
            "{answering} of {all} voters {verb}, {needed} are needed: start {}; or, if they are gone for good, \
             found a new cluster with what is left: kvstore backup save FILE --data-dir DIR, then \
             kvstore serve --restore FILE",
            listed(&silent, "or")
        );
        return Some(Verdict::new(Health::Down, text));
    }
    if replicas.iter().all(|(_, group)| group.leader.is_none()) {
        let text = format!(
            "group {} has no leader: an election takes a moment; if it lasts, look whether the nodes reach each other",
            newest.group
        );
        return Some(Verdict::new(Health::Down, text));
    }
    let spare = answering - needed;
    if !silent.is_empty() {
        let more = match spare {
            0 => "no other may fail".to_owned(),
            spare => format!("{spare} more may fail"),
        };
        let text = format!("the cluster works, {more}: start {}", listed(&silent, "and"));
        return Some(Verdict::new(Health::Warning, text));
    }
    if !heard.is_empty() {
        let text = format!(
            "the cluster works; {} {} clients here: look at --advertise-resp there, at firewalls, and at the login",
            listed(&heard, "and"),
            if heard.len() == 1 { "runs, but does not answer" } else { "run, but do not answer" },
        );
        return Some(Verdict::new(Health::Warning, text));
    }
    let late = replicas.iter().find(|(_, group)| !group.in_sync);
    if let Some((report, group)) = late {
        let why = group.out_of_sync.as_deref().unwrap_or("it catches up");
        let text = format!("the cluster works; node {} is behind: {why}", report.node_id);
        return Some(Verdict::new(Health::Warning, text));
    }
    let nodes =
        if all == 1 { "its only voter answers".to_owned() } else { format!("all {all} voters answer") };
    let text = match spare {
        0 => format!("{nodes}, none may fail"),
        spare => format!("{nodes}, {spare} may fail"),
    };
    Some(Verdict::new(Health::Good, text))
}

/// As in "node 2", "node 2 or 3", "nodes 1, 2 and 3".
fn listed(nodes: &[u64], word: &str) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match &ids[..] {
        [first @ .., last] if !first.is_empty() => {
            let noun = if word == "and" { "nodes" } else { "node" };
            format!("{noun} {} {word} {last}", first.join(", "))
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

    #[test]
    fn a_verdict_says_what_to_do() {
        let told = |reports: &[Report]| {
            let verdict = Verdict::of(&reports.iter().collect::<Vec<_>>());
            (verdict.health, verdict.text)
        };
        let all: Vec<Report> = (1..=3).map(|node| report(node, 3, Some(1))).collect();
        assert_eq!(told(&all), (Health::Good, "all 3 voters answer, 1 may fail".into()));
        assert_eq!(
            told(&all[..2]),
            (Health::Warning, "the cluster works, no other may fail: start node 3".into())
        );
        let (health, text) = told(&all[..1]);
        assert_eq!(health, Health::Down);
        assert!(
            text.starts_with("1 of 3 voters answers, 2 are needed: start node 2 or 3; or, if they are gone"),
            "{text}"
        );
        let mut heard = all[0].clone();
        heard.groups[0].members[1].alive = Some(true);
        let (health, text) = told(&[heard.clone()]);
        assert_eq!(health, Health::Warning);
        assert!(text.starts_with("the cluster works, no other may fail: start node 3"), "{text}");
        heard.groups[0].members[2].alive = Some(true);
        let (health, text) = told(&[heard]);
        assert_eq!(health, Health::Warning);
        assert!(text.contains("nodes 2 and 3 run, but do not answer clients here"), "{text}");
        assert!(told(&[]).1.contains("no node answers"));
        assert!(told(&[report(1, 1, None)]).1.contains("has no leader"));
        assert_eq!(told(&[report(1, 1, Some(1))]).1, "its only voter answers, none may fail");
        let mut alarmed = all.clone();
        alarmed[1].alarms.push("its disk is full".into());
        assert_eq!(told(&alarmed).1, "all 3 voters answer, 1 may fail; but node 2: its disk is full");
        let mut late = all;
        late[2].groups[0].in_sync = false;
        late[2].groups[0].out_of_sync = Some("it has 5 slots to apply".into());
        assert_eq!(told(&late).1, "the cluster works; node 3 is behind: it has 5 slots to apply");
    }
}
