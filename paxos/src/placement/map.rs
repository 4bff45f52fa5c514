//! The placement map: the nodes, where each group's replicas are, and the unfinished moves.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    string::String,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    recovery::fence::Fence,
    types::{GroupId, Membership, NodeId, StorageId},
};

/// The most groups in a map. Every node holds the whole map, and the planner scans it every second.
pub const MAX_GROUPS: usize = 1_024;

/// What the planner maintains. It is the same for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Policy {
    /// The replicas of each group: 1, 3, 5 or 7. Default 3.
    pub voters: usize,
    /// How long a node may be down before its replicas are replaced. Default 10 minutes.
    pub replace_after: Duration,
    /// Plans nothing new. Moves that have begun are finished.
    pub paused: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self { voters: 3, replace_after: Duration::from_mins(10), paused: false }
    }
}

/// The state of the home group. For routing it is a hint, because each group's own log decides its members.
///
/// Its `Display` form is a report for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Map {
    /// The current policy.
    pub policy: Policy,
    /// The nodes that have registered.
    pub nodes: BTreeMap<NodeId, NodeEntry>,
    /// All groups except the home group.
    pub groups: BTreeMap<GroupId, GroupEntry>,
    /// Why the planner cannot do something that the policy requires.
    pub waiting: Option<String>,
    /// Increases with every change that can invalidate a plan.
    pub(super) revision: u64,
    /// While set, `groups` only remembers versions and fences.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_disabled: bool,
}

/// A node in the [`Map`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeEntry {
    /// Its address in the home group.
    pub address: String,
    /// See [`Config::zone`](super::Config::zone).
    pub zone: String,
    /// Its last report of [`Host::free_bytes`](super::Host::free_bytes). It is 0 only while the node refuses
    /// replicas, because it has just failed to run one.
    pub free_bytes: u64,
    /// See [`Placement::set_draining`](super::Placement::set_draining).
    pub is_draining: bool,
    pub(super) storage: StorageId,
}

/// A group in the [`Map`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupEntry {
    /// The voters, as of the last finished move.
    pub voters: BTreeSet<NodeId>,
    /// The version of that membership.
    pub version: u64,
    /// The voter that has priority to lead.
    pub preferred_leader: Option<NodeId>,
    /// The leader's last report of [`Host::bytes`](super::Host::bytes).
    pub bytes: u64,
    /// The unfinished move.
    pub moving: Option<Move>,
    /// The former members that have not deleted their replica yet.
    pub unreleased: BTreeSet<NodeId>,
    /// The group's leader has yet to confirm `voters`. Nothing moves or is deleted until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// See [`Placement::pin`](super::Placement::pin).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pinned: BTreeSet<NodeId>,
    pub(super) initial: Membership,
    /// The initial members that have never left. No other node may start from `initial`.
    pub(super) original: BTreeSet<NodeId>,
    /// Covers every vote of the former members.
    pub(super) fence: Option<Fence>,
}

/// A move of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The node that leaves. `None` if the group grows.
    pub from: Option<NodeId>,
    /// The node that joins. `None` if the group shrinks.
    pub to: Option<NodeId>,
    /// Why the move was planned.
    pub reason: Reason,
    /// Whether `to` has opened an empty replica.
    pub is_ready: bool,
    /// A cancelled move is rolled back, unless `to` has already become a voter.
    pub is_cancelled: bool,
    /// Unique among the moves of this group.
    pub(super) id: u64,
}

/// Why a replica moves, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// Its node has been down for [`Policy::replace_after`].
    Repair,
    /// The group does not have [`Policy::voters`] voters.
    Resize,
    /// Its node is draining.
    Drain,
    /// Another zone has fewer voters of the group.
    Spread,
    /// Another node holds less, or the group is pinned to it.
    Balance,
}

impl Map {
    /// The first state of an [embedded](super::Home) map.
    pub fn disabled() -> Self {
        Self { is_disabled: true, ..Self::default() }
    }

    /// Whether placement manages the groups. If not, the fields are meaningless.
    pub const fn is_enabled(&self) -> bool {
        !self.is_disabled
    }

    /// Whether placement has been enabled, and then disabled again.
    pub const fn was_disabled(&self) -> bool {
        self.is_disabled && self.revision > 0
    }

    /// The groups in which `node` votes.
    pub fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(move |(_, entry)| entry.voters.contains(&node)).map(|(group, _)| *group)
    }

    /// Whether `node` votes in a group, or may be about to.
    pub fn needs(&self, node: NodeId) -> bool {
        self.groups.values().any(|entry| entry.needs(node))
    }

    /// Whether `group` lacks a voter that one of the nodes has the space for.
    pub fn can_grow(&self, group: &GroupEntry) -> bool {
        let mut others = self.nodes.iter().filter(|(node, _)| !group.voters.contains(node));
        group.voters.len() < self.policy.voters
            && others.any(|(_, it)| !it.is_draining && group.fits(it.free_bytes))
    }

    pub(super) fn is_draining(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|entry| entry.is_draining)
    }

    pub(super) fn zone(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |entry| &entry.zone)
    }
}

impl GroupEntry {
    /// Whether `node` votes in the group, or may be about to.
    pub fn needs(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.target() == Some(node)
    }

    pub(super) fn target(&self) -> Option<NodeId> {
        self.moving?.to
    }

    /// Whether a replica fits into `free_bytes`, with headroom for its growth since the last report.
    pub(super) const fn fits(&self, free_bytes: u64) -> bool {
        self.bytes.saturating_add(self.bytes / 4) < free_bytes
    }
}

impl fmt::Display for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_disabled {
            return writeln!(f, "placement is disabled");
        }
        let Policy { voters, replace_after, paused } = self.policy;
        let paused = if paused { ", paused" } else { "" };
        writeln!(f, "policy: {voters} voters, replaced after {replace_after:?}{paused}")?;
        for (node, entry) in &self.nodes {
            let held = || self.groups.values().filter(|group| group.voters.contains(node));
            let bytes = held().fold(0, |sum, group| group.bytes.saturating_add(sum));
            write!(
                f,
                "node {node} at {}: {} replicas, {bytes} bytes",
                entry.address.escape_debug(),
                held().count()
            )?;
            if !entry.zone.is_empty() {
                write!(f, ", zone {}", entry.zone.escape_debug())?;
            }
            writeln!(f, "{}", if entry.is_draining { ", draining" } else { "" })?;
        }
        for (group, entry) in &self.groups {
            write!(f, "group {group}: {} bytes on nodes", entry.bytes)?;
            entry.voters.iter().try_for_each(|node| write!(f, " {node}"))?;
            entry.pinned.iter().try_for_each(|node| write!(f, "; pinned to node {node}"))?;
            entry.moving.iter().try_for_each(|moving| write!(f, "; {moving}"))?;
            entry.unreleased.iter().try_for_each(|node| write!(f, "; node {node} has an old replica"))?;
            writeln!(f)?;
        }
        self.waiting.iter().try_for_each(|why| writeln!(f, "waiting: {why}"))
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.from, self.to) {
            (Some(from), Some(to)) => write!(f, "moving from node {from} to node {to}"),
            (Some(from), None) => write!(f, "removing node {from}"),
            (None, Some(to)) => write!(f, "adding node {to}"),
            (None, None) => Ok(()),
        }?;
        let reason = match self.reason {
            Reason::Repair => "repair",
            Reason::Resize => "number of voters",
            Reason::Drain => "drain",
            Reason::Spread => "zones",
            Reason::Balance => "balance",
        };
        let stage = match self {
            Self { is_cancelled: true, .. } => ", cancelled",
            Self { to: Some(_), is_ready: false, .. } => ", not opened yet",
            _ => "",
        };
        write!(f, " ({reason}{stage})")
    }
}
