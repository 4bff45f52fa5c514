//! A witness takes no administrative requests. It announces its condition with its heartbeats, and the nodes
//! with data report it.

use paxos::{Node, alarm::AlarmKind, internal::SmallMap};
use serde::{Deserialize, Serialize};

use super::{
    diagnosis::Diagnosis,
    report::{GroupReport, MemberReport},
};

/// Fits an announcement even if every character needs an escape.
const MAX_CHARS: usize = 160;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Announcement {
    Good,
    Alarm(String),
    /// Why it could not stand in for a voter that fails.
    Behind(String),
}

impl Announcement {
    pub(crate) fn of(groups: &[GroupReport], alarms: &[String]) -> Self {
        let shorten = |text: &String| text.chars().take(MAX_CHARS).collect();
        let behind =
            groups.iter().find_map(|group| group.out_of_sync.as_ref()).map(shorten).map(Self::Behind);
        behind.or_else(|| alarms.first().map(shorten).map(Self::Alarm)).unwrap_or(Self::Good)
    }
}

/// Raises an alarm for each live witness that has a problem. Witnesses do not repeat each other's.
pub(super) fn update_alarms(node: &Node) {
    let mut behind = Vec::new();
    let mut alarmed = Vec::new();
    let has_data = !node.identity().storage.is_witness();
    for witness in node.peers().into_iter().filter(|peer| has_data && peer.is_witness) {
        let id = witness.node;
        match witness.announced.map(|announced| serde_json::from_slice(&announced)) {
            None | Some(Ok(Announcement::Good)) => {}
            Some(Ok(Announcement::Alarm(alarm))) => alarmed.push((id, format!("witness {id}: {alarm}"))),
            Some(Ok(Announcement::Behind(why))) => {
                behind.push((id, format!("witness {id} is behind: {why}")));
            }
            Some(Err(_)) => behind.push((id, format!("witness {id} is behind: it is starting"))),
        }
    }
    node.alarms().set_for_peers(AlarmKind::WitnessBehind, behind);
    node.alarms().set_for_peers(AlarmKind::WitnessAlarm, alarmed);
}

pub(crate) fn is_behind(reports: &[Diagnosis<'_>], witness: u64) -> bool {
    reports
        .iter()
        .flat_map(|it| it.alarms_of(AlarmKind::WitnessBehind))
        .any(|alarm| alarm.peer == Some(witness))
}

/// Each witness's state, in the words of `status`.
pub(crate) fn states(reports: &[Diagnosis<'_>]) -> SmallMap<u64, &'static str> {
    let members = || {
        reports
            .iter()
            .flat_map(|report| &report.groups)
            .flat_map(|group| &group.members)
            .filter(|it| it.is_witness())
    };
    let state = |id| match members().find(|it| it.id == id && it.alive == Some(true)).map(MemberReport::votes)
    {
        None => "unreachable",
        Some(_) if is_behind(reports, id) => "not ready",
        Some(false) => "learner",
        Some(true) => "ready",
    };
    members().map(|member| (member.id, state(member.id))).collect()
}
