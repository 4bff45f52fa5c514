//! The state of the archive in a node's status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::{admin::FullReport, cli::terminal::utc_millis};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ArchiveReport {
    pub url: String,
    /// `None` until the cluster has been bootstrapped.
    pub history: Option<String>,
    /// The groups that this node leads.
    pub groups: Vec<GroupArchiveReport>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupArchiveReport {
    pub group: u32,
    /// The newest restorable slot; 0 if none is known.
    pub slot: u64,
    /// The Unix time of that slot, in milliseconds.
    pub time: u64,
    /// The age of the oldest applied entry that cannot be restored yet; 0 if there is none.
    pub lag_ms: u64,
    pub alarm: Option<String>,
}

/// The newest restorable time of a cluster, in one line. `None` if no node archives.
pub fn summary(nodes: &[&FullReport]) -> Option<String> {
    let archives = || nodes.iter().filter_map(|node| node.archive.as_ref());
    let url = &archives().next()?.url;
    if let Some(node) = nodes.iter().find(|node| {
        node.report.groups.iter().any(|group| group.is_leader)
            && node.archive.as_ref().is_none_or(|it| it.url != *url)
    }) {
        return Some(format!("alarm: node {} leads, but does not archive to {url}", node.report.node_id));
    }
    let mut led: Vec<_> = archives().flat_map(|archive| &archive.groups).filter(|it| it.slot > 0).collect();
    led.sort_by_key(|it| it.slot);
    let led: BTreeMap<_, _> = led.into_iter().map(|it| (it.group, it)).collect();
    if let Some(unknown) =
        nodes.iter().flat_map(|it| &it.report.groups).find(|it| !led.contains_key(&it.group))
    {
        return Some(format!("archive: no restorable time is known for group {} in {url}", unknown.group));
    }
    // A group that is up to date does not limit the others.
    let behind = led.values().filter(|it| it.lag_ms > 0).map(|it| it.time).min();
    let time = behind.or(led.values().map(|it| it.time).max())?;
    let lag = match led.values().map(|it| it.lag_ms).max()? {
        0 => "up to date".into(),
        lag => format!("{:.1} s behind", lag as f64 / 1e3),
    };
    Some(format!("archive: restorable to {} ({lag}) from {url}", utc_millis(time)))
}
