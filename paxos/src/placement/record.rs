//! The commands of the home group, and how they change the [`Map`].
//!
//! A record may be applied twice or very late, so each one states what it assumes.
//!
//! A pin is an optional field of `Planned`, and is left out of the digest. Release 0.2.2 ignores it, so pins need
//! no cluster version.

use std::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::map::{GroupEntry, MAX_GROUPS, Map, Move, NodeEntry, Policy};
use crate::{
    planted::{self, Bug},
    recovery::fence::Fence,
    support::SmallSet,
    types::{GroupId, Member, Membership, NodeId, StorageId},
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    Policy(Policy),
    Draining {
        node: NodeId,
        is_draining: bool,
    },
    /// A node registers, or updates its entry.
    Node {
        node: NodeId,
        storage: StorageId,
        address: String,
        zone: String,
        free_bytes: u64,
    },
    Sizes(Vec<(GroupId, u64)>),
    /// Creates those of the groups that do not exist, each with its initial voters.
    Create(Vec<(GroupId, BTreeSet<NodeId>)>),
    /// Like `Create`, for groups that their only voter bootstraps from existing state.
    Restore(Vec<(GroupId, BTreeSet<NodeId>)>),
    /// Enables placement, and takes over `groups`, of which any of `nodes` may have a replica.
    Enable {
        policy: Policy,
        groups: BTreeSet<GroupId>,
        nodes: BTreeSet<NodeId>,
    },
    Disable,
    Planned {
        revision: u64,
        plan: Plan,
    },
    /// The target of a move has opened its replica.
    Ready {
        group: GroupId,
        id: u64,
    },
    /// The target of a move cannot take the replica.
    Refused {
        group: GroupId,
        id: u64,
        free_bytes: u64,
    },
    /// A quorum of `voters` has the whole log up to their membership. Ends the move `id`. Without one, it records
    /// a change that was not planned.
    Done {
        group: GroupId,
        id: Option<u64>,
        version: u64,
        voters: BTreeSet<NodeId>,
        fence: Fence,
    },
    /// A node has a replica that the membership `version` does not include.
    Stray {
        group: GroupId,
        node: NodeId,
        version: u64,
    },
    /// A former member has deleted the replica that the membership `version` or an earlier one left it with.
    Released {
        group: GroupId,
        node: NodeId,
        version: u64,
    },
}

/// The planner's decisions for one revision of the map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) cancelled: Vec<GroupId>,
    pub(super) moves: Vec<(GroupId, Move)>,
    pub(super) leaders: Vec<(GroupId, NodeId)>,
    /// Nodes that have left the home group and are no longer needed.
    pub(super) forgotten: Vec<NodeId>,
    pub(super) waiting: Option<String>,
    /// An operator's request. Release 0.2.2 ignores it, but would not accept a record of a new kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pin: Option<(GroupId, BTreeSet<NodeId>)>,
}

impl Plan {
    pub(super) fn changes(&self, map: &Map) -> bool {
        *self != Self { waiting: map.waiting.clone(), ..Self::default() }
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)
        .expect("maps and records can be encoded, and a vector accepts any write");
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    ciborium::from_reader(&mut &*bytes).map_err(|error| format!("malformed placement data: {error}"))
}

fn checked(policy: Policy) -> Result<Policy, String> {
    match policy.voters {
        1 | 3 | 5 | 7 => Ok(policy),
        voters => Err(format!("a group cannot have {voters} voters; choose 1, 3, 5 or 7")),
    }
}

impl Map {
    /// Applies a record that was [proposed](super::Home::propose). It is deterministic, and an error changes nothing.
    pub fn apply_record(&mut self, record: &[u8]) -> Result<(), String> {
        self.apply(decode(record)?)
    }

    /// The encoding for snapshots. Equal maps have equal bytes, and later releases can read them.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    /// The bytes to include in the digest of a state machine. They omit the pins, which only guide the planner, and
    /// which release 0.2.2 ignores.
    pub fn to_digest_bytes(&self) -> Vec<u8> {
        self.without_pins().to_bytes()
    }

    pub(super) fn without_pins(&self) -> Self {
        let mut map = self.clone();
        map.groups.values_mut().for_each(|entry| entry.pinned.clear());
        map
    }

    /// The inverse of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        decode(bytes)
    }

    /// A record that is rejected changes nothing.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), String> {
        let is_measurement = matches!(record, Record::Sizes(_));
        match record {
            Record::Enable { policy, groups, nodes } => self.enable(checked(policy)?, &groups, &nodes)?,
            Record::Disable => self.disable()?,
            _ if self.is_disabled => return Err("placement is disabled".into()),
            Record::Policy(policy) => self.policy = checked(policy)?,
            Record::Draining { node, is_draining } => self.node(node)?.is_draining = is_draining,
            Record::Node { node, storage, address, zone, free_bytes } => {
                let is_draining = self.is_draining(node);
                self.nodes.insert(node, NodeEntry { address, zone, free_bytes, is_draining, storage });
            }
            Record::Sizes(sizes) => {
                for (group, bytes) in sizes {
                    self.groups.entry(group).and_modify(|entry| entry.bytes = bytes);
                }
            }
            Record::Create(groups) => self.create(groups, &GroupEntry::default())?,
            Record::Restore(groups) => {
                self.create(groups, &GroupEntry { is_unconfirmed: true, ..GroupEntry::default() })?;
            }
            Record::Planned { revision, plan } if revision == self.revision => self.adopt(plan),
            Record::Planned { .. } => return Err("the map has changed since the plan was made".into()),
            Record::Ready { group, id } => self.current_move(group, id)?.is_ready = true,
            Record::Refused { group, id, free_bytes } => {
                let refused = self.current_move(group, id)?;
                refused.is_cancelled = true;
                if let Some(target) = refused.to {
                    self.nodes.entry(target).and_modify(|entry| entry.free_bytes = free_bytes);
                }
            }
            Record::Done { group, id, version, voters, fence } => {
                self.group(group)?.finish(id, version, voters, fence)?;
            }
            Record::Stray { group, node, version } => {
                self.node(node)?;
                let entry = self.group(group)?;
                if entry.version != version || entry.needs(node) || entry.is_unconfirmed {
                    return Err(format!("group {group} has changed since node {node} found its replica"));
                }
                entry.unreleased.insert(node);
            }
            Record::Released { group, node, version } => {
                let entry = self.group(group)?;
                // The node may have joined and left again since.
                if entry.version != version || !entry.unreleased.remove(&node) {
                    return Err(format!("group {group} has changed since node {node} deleted its replica"));
                }
            }
        }
        self.revision = self.revision.wrapping_add(u64::from(!is_measurement));
        Ok(())
    }

    fn node(&mut self, node: NodeId) -> Result<&mut NodeEntry, String> {
        self.nodes.get_mut(&node).ok_or_else(|| format!("node {node} is not in the placement map"))
    }

    fn group(&mut self, group: GroupId) -> Result<&mut GroupEntry, String> {
        self.groups.get_mut(&group).ok_or_else(|| format!("group {group} is not in the placement map"))
    }

    fn current_move(&mut self, group: GroupId, id: u64) -> Result<&mut Move, String> {
        let moving = self.group(group)?.moving.as_mut();
        moving.filter(|moving| moving.id == id).ok_or_else(|| format!("the move of group {group} has ended"))
    }

    fn enable(
        &mut self,
        policy: Policy,
        groups: &BTreeSet<GroupId>,
        nodes: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        if self.is_enabled() {
            return Ok(());
        }
        if groups.iter().chain(self.groups.keys()).collect::<SmallSet<_>>().len() > MAX_GROUPS {
            return Err(format!("a placement map holds at most {MAX_GROUPS} groups"));
        }
        groups.iter().for_each(|group| _ = self.groups.entry(*group).or_default());
        for entry in self.groups.values_mut() {
            let voters = nodes.clone();
            let version = entry.version;
            let fence = entry.fence;
            *entry = GroupEntry { voters, version, fence, is_unconfirmed: true, ..GroupEntry::default() };
        }
        self.policy = policy;
        self.is_disabled = false;
        Ok(())
    }

    fn disable(&mut self) -> Result<(), String> {
        if self.is_disabled {
            return Ok(());
        }
        let is_everywhere = |entry: &GroupEntry| {
            entry.voters.iter().eq(self.nodes.keys())
                && entry.moving.is_none()
                && entry.unreleased.is_empty()
                && !entry.is_unconfirmed
        };
        if let Some((group, _)) = self.groups.iter().find(|(_, entry)| !is_everywhere(entry)) {
            return Err(format!(
                "group {group} is not on every node; drain all but {} nodes, and wait until nothing moves",
                self.policy.voters
            ));
        }
        self.nodes = BTreeMap::new();
        self.waiting = None;
        self.is_disabled = true;
        Ok(())
    }

    fn create(
        &mut self,
        mut groups: Vec<(GroupId, BTreeSet<NodeId>)>,
        base: &GroupEntry,
    ) -> Result<(), String> {
        groups.retain(|(group, _)| !self.groups.contains_key(group));
        if self.groups.len() + groups.len() > MAX_GROUPS {
            return Err(format!("a placement map holds at most {MAX_GROUPS} groups"));
        }
        let entries = groups.into_iter().map(|(group, voters)| Some((group, self.new_group(voters, base)?)));
        let entries: Option<Vec<_>> = entries.collect();
        self.groups.extend(entries.ok_or("a node that was chosen for a new group has left; try again")?);
        Ok(())
    }

    /// The initial membership names the disks, so a node that has lost its disk cannot bootstrap the group again.
    fn new_group(&self, voters: BTreeSet<NodeId>, base: &GroupEntry) -> Option<GroupEntry> {
        let member = |node: &NodeId| {
            let entry = self.nodes.get(node).filter(|entry| !entry.is_draining)?;
            Some(Member { storage: Some(entry.storage), ..Member::voter(*node, &entry.address) })
        };
        let initial = Membership::new(voters.iter().map(member).collect::<Option<Vec<_>>>()?);
        Some(GroupEntry {
            original: voters.clone(),
            voters,
            version: initial.version,
            initial,
            ..base.clone()
        })
    }

    fn adopt(&mut self, plan: Plan) {
        for group in plan.cancelled {
            self.groups
                .entry(group)
                .and_modify(|entry| entry.moving.iter_mut().for_each(|it| it.is_cancelled = true));
        }
        for (group, planned) in plan.moves {
            self.groups.entry(group).and_modify(|entry| entry.begin(planned, group));
        }
        for (group, node) in plan.leaders {
            self.groups.entry(group).and_modify(|entry| entry.preferred_leader = Some(node));
        }
        for node in plan.forgotten {
            self.nodes.remove(&node);
            for entry in self.groups.values_mut() {
                entry.unreleased.remove(&node);
                entry.pinned.remove(&node);
            }
        }
        if let Some((group, nodes)) = plan.pin {
            self.groups.entry(group).and_modify(|entry| entry.pinned = nodes);
        }
        self.waiting = plan.waiting;
    }
}

impl GroupEntry {
    /// Leadership leaves the source before the source leaves the group, so that clients are redirected only once.
    fn begin(&mut self, planned: Move, group: GroupId) {
        self.moving = Some(planned);
        if planned.from.is_some() && self.preferred_leader.is_none_or(|node| Some(node) == planned.from) {
            let staying = self.voters.iter().copied().filter(|node| Some(*node) != planned.from);
            self.preferred_leader = staying.cycle().nth(group.0 as usize % MAX_GROUPS);
        }
    }

    fn finish(
        &mut self,
        id: Option<u64>,
        version: u64,
        voters: BTreeSet<NodeId>,
        fence: Fence,
    ) -> Result<(), String> {
        if self.moving.map(|moving| moving.id) != id || version <= self.version {
            return Err("the map already has a later state of the group".into());
        }
        let target = self.target();
        self.unreleased.extend(self.voters.iter().copied().chain(target));
        self.unreleased.retain(|node| !voters.contains(node));
        self.original.retain(|node| voters.contains(node) || planted::is(Bug::PlacementBootstrapsAgain));
        self.preferred_leader.take_if(|node| !voters.contains(node));
        self.voters = voters;
        self.version = version;
        self.fence = Some(fence);
        self.moving = None;
        self.is_unconfirmed = false;
        Ok(())
    }
}
