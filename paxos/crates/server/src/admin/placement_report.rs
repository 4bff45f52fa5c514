//! The JSON form of the placement map. Field names are a stable interface.

use paxos::{NodeId, placement::Map};
use serde::{Deserialize, Serialize};

use super::context::Context;
use crate::node_context::Sharding;

/// Where the groups of a cluster are.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacementReport {
    /// If not, all other fields are empty.
    pub sharded: bool,
    /// The number of groups, including the first. During a restore, `groups` may not list them yet.
    pub group_count: usize,
    /// The number of replicas of each group.
    pub voters: usize,
    /// How long a node may be down before its replicas are replaced.
    pub replace_after_seconds: u64,
    /// Whether no more moves are planned.
    pub paused: bool,
    /// Why something that the policy requires is not being done.
    pub waiting: Option<String>,
    /// All members.
    pub nodes: Vec<NodePlacement>,
    /// All groups except the first, which is on every node.
    pub groups: Vec<GroupPlacement>,
}

/// A node of a sharded cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodePlacement {
    /// The node's id.
    pub id: u64,
    /// Where it accepts administrative requests.
    pub endpoint: Option<String>,
    /// Its failure domain.
    pub zone: String,
    /// Whether its heartbeats arrive.
    pub alive: Option<bool>,
    /// Whether its replicas are being moved away.
    pub draining: bool,
    /// The number of `groups` in which it votes.
    pub replicas: usize,
    /// Their size.
    pub bytes: u64,
    /// The space for further replicas; `None` if it is unlimited. It is 0 only while the node refuses replicas,
    /// because it has just failed to run one.
    pub free_bytes: Option<u64>,
}

/// A group of a sharded cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupPlacement {
    /// The group's number.
    pub group: u32,
    /// The nodes that have it.
    pub voters: Vec<u64>,
    /// The voter that should lead.
    pub preferred_leader: Option<u64>,
    /// Its size.
    pub bytes: u64,
    /// The nodes that it is pinned to.
    #[serde(default)]
    pub pinned: Vec<u64>,
    /// The unfinished move, or a deletion on a node that is up.
    pub activity: Option<String>,
}

impl PlacementReport {
    pub(super) fn of(local: &Context<'_>, map: &Map) -> Self {
        if !map.is_enabled() {
            return Self::default();
        }
        let nodes = map.nodes.iter().map(|(&node, entry)| {
            let held = || map.groups.values().filter(|group| group.voters.contains(&node));
            NodePlacement {
                id: node.0,
                endpoint: (local.endpoint_of)(node),
                zone: entry.zone.clone(),
                alive: local.is_alive(node),
                draining: entry.is_draining,
                replicas: held().count(),
                bytes: held().fold(0, |sum, group| group.bytes.saturating_add(sum)),
                free_bytes: Some(entry.free_bytes).filter(|free| *free < u64::MAX),
            }
        });
        let groups = map.groups.iter().map(|(group, entry)| GroupPlacement {
            group: group.0,
            voters: entry.voters.iter().map(|node| node.0).collect(),
            preferred_leader: entry.preferred_leader.map(|node| node.0),
            bytes: entry.bytes,
            pinned: entry.pinned.iter().map(|node| node.0).collect(),
            activity: match (
                entry.moving,
                entry.unreleased.iter().find(|node| local.is_alive(**node) != Some(false)),
            ) {
                _ if entry.is_unconfirmed => Some("confirming its voters".into()),
                (Some(moving), _) => Some(moving.to_string()),
                (None, node) => node.map(|node| {
                    format!("node {node} has yet to delete its old replica, unless that is quarantined")
                }),
            },
        });
        Self {
            sharded: true,
            group_count: local.sharding.as_ref().map_or(0, |sharding| sharding.groups.into()),
            voters: map.policy.voters,
            replace_after_seconds: map.policy.replace_after.as_secs(),
            paused: map.policy.paused,
            waiting: map.waiting.clone(),
            nodes: nodes.collect(),
            groups: groups.collect(),
        }
    }

    /// One line for operators.
    pub(crate) fn summary(&self) -> String {
        if !self.sharded {
            return "the cluster is not sharded: every node stores all data".into();
        }
        let active = self.groups.iter().filter(|group| group.activity.is_some()).count();
        let states = [
            self.paused.then(|| "paused".to_owned()),
            (active > 0).then(|| format!("{active} changing")),
            self.waiting.as_ref().map(|why| format!("waiting, because {why}")),
        ];
        let states: Vec<_> = states.into_iter().flatten().collect();
        format!(
            "{} groups on {} nodes, {} voters each: {}",
            self.group_count,
            self.nodes.len(),
            self.voters,
            if states.is_empty() { "nothing is moving".into() } else { states.join("; ") }
        )
    }
}

/// Names a group that has lost its majority. None of its own replicas may be left to report it.
pub(super) fn lost_majority(local: &Context<'_>) -> Option<String> {
    let map = local.sharding.as_ref().and_then(Sharding::map)?;
    let down: Vec<NodeId> =
        map.nodes.keys().copied().filter(|node| local.is_alive(*node) == Some(false)).collect();
    let mut lost = map.groups.iter().filter_map(|(group, entry)| {
        let down: Vec<_> =
            down.iter().filter(|node| entry.voters.contains(node)).map(NodeId::to_string).collect();
        (2 * down.len() >= entry.voters.len() && !entry.is_unconfirmed).then(|| (group, down.join(", ")))
    });
    let (group, nodes) = lost.next()?;
    let others = match lost.count() {
        0 => String::new(),
        count => format!(" (nor do {count} other groups)"),
    };
    Some(format!("group {group} has no majority{others}, because nodes {nodes} are down"))
}
