//! A witness takes no administrative requests. It announces its condition with its heartbeats, and the nodes
//! with data report it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    context::Context,
    report::{GroupReport, MemberReport, Report},
};

/// Fits an announcement even if every character needs an escape.
const MAX_CHARS: usize = 160;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    Good,
    Alarm(String),
    /// Why it could not stand in for a voter that fails.
    Behind(String),
}

impl Condition {
    pub(crate) fn of(groups: &[GroupReport], alarms: &[String]) -> Self {
        let shorten = |text: &String| text.chars().take(MAX_CHARS).collect();
        let behind =
            groups.iter().find_map(|group| group.out_of_sync.as_ref()).map(shorten).map(Self::Behind);
        behind.or_else(|| alarms.first().map(shorten).map(Self::Alarm)).unwrap_or(Self::Good)
    }
}

fn behind_prefix(node: u64) -> String {
    format!("witness {node} is behind")
}

/// An alarm for each live witness that has a problem. Witnesses do not repeat each other's.
pub(super) fn alarms(local: &Context<'_>) -> impl Iterator<Item = String> {
    let node = local.consensus.upgrade().filter(|node| !node.identity().storage.is_witness());
    let witnesses = node.into_iter().flat_map(|node| node.peers()).filter(|peer| peer.is_witness);
    witnesses.filter_map(|peer| match serde_json::from_slice(&peer.announced?) {
        Ok(Condition::Good) => None,
        Ok(Condition::Alarm(alarm)) => Some(format!("witness {}: {alarm}", peer.node)),
        Ok(Condition::Behind(why)) => Some(format!("{}: {why}", behind_prefix(peer.node.0))),
        Err(_) => Some(format!("{}: it is starting", behind_prefix(peer.node.0))),
    })
}

pub(crate) fn is_behind(reports: &[&Report], witness: u64) -> bool {
    let prefix = behind_prefix(witness);
    reports.iter().flat_map(|report| &report.alarms).any(|alarm| alarm.starts_with(&prefix))
}

/// Each witness's state, in the words of `status`.
pub(crate) fn states(reports: &[&Report]) -> BTreeMap<u64, &'static str> {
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
