//! The backup of a replica that does not serve. It is the last resort, because another may have a later or better state.

use std::cmp::Reverse;

use paxos::{Group, node::Condition};
use serde::Deserialize as _;

use super::format::poison_caveat;
use crate::admin::{FullReport, GroupReport};

/// The caveat for a backup of this replica's state as it is. `None` unless its condition allows that.
pub fn rescue_caveat(replica: &Group) -> Option<String> {
    let condition = Some(replica.condition()).filter(|it| it.allows_rescue())?;
    let group = replica.id();
    if condition == Condition::Paused {
        return replica.poison().borrow().as_ref().map(|poison| poison_caveat(group, poison));
    }
    let name = serde_json::json!(condition)["name"].as_str()?.to_owned();
    Some(format!(
        "group {group}: this is the state of node {}, whose condition is '{name}'; no majority has confirmed it, and \
         another node may have later writes or other data",
        replica.node()
    ))
}

/// The endpoints that may provide a rescue of `group`, or of all groups: first those without a state that is known
/// to be wrong, and of these the one that has applied the most.
pub fn rescuers<'a>(
    reports: impl IntoIterator<Item = (&'a String, &'a FullReport)>,
    group: Option<u32>,
) -> Vec<String> {
    let rank = |(endpoint, full): (&String, &FullReport)| {
        let replicas = || full.report.groups.iter().filter(|it| group.is_none_or(|group| group == it.group));
        let condition =
            |it: &GroupReport| Condition::deserialize(full.conditions.get(&it.group.to_string())?).ok();
        // A replica that has failed at a poison command can replay its log.
        let refuses = replicas().any(|it| it.halted || condition(it).is_some_and(Condition::allows_rescue));
        let is_wrong = replicas().any(|it| condition(it) == Some(Condition::Withheld));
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
    use crate::admin::Report;

    #[test]
    fn the_most_recent_state_that_is_not_known_to_be_wrong_is_rescued_first() {
        let nodes = [
            ("serving", Condition::Serving, 9),
            ("withheld", Condition::Withheld, 9),
            ("behind", Condition::FilesLost, 7),
            ("ahead", Condition::FilesLost, 8),
        ];
        let reports = nodes.map(|(name, condition, applied)| {
            let groups = vec![GroupReport { group: 1, applied, ..GroupReport::default() }];
            let mut full = FullReport::of(Report { groups, ..Report::default() });
            full.conditions.insert("1".into(), serde_json::json!(condition));
            (name.to_owned(), full)
        });
        let order = |group| rescuers(reports.iter().map(|(name, full)| (name, full)), group);
        assert_eq!(order(None), ["ahead", "behind", "withheld"]);
        assert_eq!(order(Some(1)), order(None));
        assert!(order(Some(2)).is_empty());
    }
}
