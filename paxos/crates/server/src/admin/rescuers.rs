//! Chooses the nodes to ask for a backup when no replica serves.

use std::cmp::Reverse;

use paxos::{alarm::AlarmKind, node::Condition};
use serde::Deserialize as _;

use super::report::{GroupReport, Report};

/// The endpoints that may provide a rescue of `group`, or of all groups: first those without a state that is known
/// to be wrong, and of these the one that has applied the most.
pub fn rescuers<'a>(
    reports: impl IntoIterator<Item = (&'a String, &'a Report)>,
    group: Option<u32>,
) -> Vec<String> {
    let rank = |(endpoint, report): (&String, &Report)| {
        let replicas = || report.groups.iter().filter(|it| group.is_none_or(|group| group == it.group));
        let condition =
            |it: &GroupReport| Condition::deserialize(report.conditions.get(&it.group.to_string())?).ok();
        // A replica that has failed at a poison command can replay its log.
        let refuses = replicas().any(|it| it.halted || condition(it).is_some_and(Condition::allows_rescue));
        // The condition of a node that has lost its files says nothing about its state.
        let has_alarm = report.alarm_details.iter().flatten().any(|alarm| {
            matches!(alarm.kind(), Some(AlarmKind::Withheld | AlarmKind::StateDamaged))
                && replicas().any(|it| alarm.group == Some(it.group))
        });
        let is_wrong = has_alarm || replicas().any(|it| condition(it) == Some(Condition::Withheld));
        let applied = replicas().fold(0, |sum: u64, it| sum.saturating_add(it.applied));
        refuses.then(|| ((is_wrong, Reverse(applied)), endpoint.clone()))
    };
    let mut ranked: Vec<_> = reports.into_iter().filter_map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, endpoint)| endpoint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recent_state_that_is_not_known_to_be_wrong_is_rescued_first() {
        let nodes = [
            ("serving", Condition::Serving, 9),
            ("withheld", Condition::Withheld, 9),
            ("damaged", Condition::FilesLost, 8),
            ("behind", Condition::FilesLost, 7),
            ("ahead", Condition::FilesLost, 8),
        ];
        let reports = nodes.map(|(name, condition, applied)| {
            let alarm = serde_json::json!({"kind": AlarmKind::Withheld.name(), "group": 1, "text": ""});
            let report = serde_json::json!({
                "alarm_details": Vec::from_iter((name == "damaged").then_some(alarm)),
                "node_id": 1, "cluster_id": "c", "version": "", "storage": "wal", "uptime_seconds": 1,
                "ready": false, "alarms": [], "conditions": {"1": condition}, "groups": [{
                    "group": 1, "is_leader": false, "leader": null, "ballot": {"round": 1, "node": 1},
                    "in_sync": false, "chosen": 9, "applied": applied, "first_slot": 1, "last_slot": 9,
                    "digest": null, "membership_version": 1, "members": [],
                }],
            });
            (name.to_owned(), Report::deserialize(report).unwrap())
        });
        let order = |group| rescuers(reports.iter().map(|(name, report)| (name, report)), group);
        assert_eq!(order(None), ["ahead", "behind", "withheld", "damaged"]);
        assert_eq!(order(Some(1)), order(None));
        assert!(order(Some(2)).is_empty());
    }
}
