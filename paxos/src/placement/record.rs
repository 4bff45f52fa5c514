//! The commands of the home group, and how they change the [`Map`].
//!
//! A record may be applied twice or very late, so each one states what it assumes.

use std::{collections::BTreeSet, format, string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use super::map::{GroupEntry, MAX_GROUPS, Map, Move, NodeEntry, Policy};
use crate::{
    fence::Fence,
    planted,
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
}

impl Plan {
    pub(super) fn changes(&self, map: &Map) -> bool {
        *self != Self { waiting: map.waiting.clone(), ..Self::default() }
    }
}

impl Map {
    /// A record that is rejected changes nothing.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), String> {
        let is_measurement = matches!(record, Record::Sizes(_));
        match record {
            Record::Policy(policy) if [1, 3, 5, 7].contains(&policy.voters) => self.policy = policy,
            Record::Policy(Policy { voters, .. }) => {
                return Err(format!("a group cannot have {voters} voters; choose 1, 3, 5 or 7"));
            }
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
            Record::Create(groups) => self.create(groups)?,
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
            Record::Released { group, node, version } => {
                let entry = self.group(group)?;
                // The node may have joined and left again since.
                if entry.version != version || !entry.unreleased.remove(&node) {
                    return Err(format!("group {group} has changed since node {node} deleted its replica"));
                }
            }
        }
        self.revision += u64::from(!is_measurement);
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

    fn create(&mut self, mut groups: Vec<(GroupId, BTreeSet<NodeId>)>) -> Result<(), String> {
        groups.retain(|(group, _)| !self.groups.contains_key(group));
        if self.groups.len() + groups.len() > MAX_GROUPS {
            return Err(format!("a placement map holds at most {MAX_GROUPS} groups"));
        }
        let entries = groups.into_iter().map(|(group, voters)| Some((group, self.new_group(voters)?)));
        let entries: Option<Vec<_>> = entries.collect();
        self.groups.extend(entries.ok_or("a node that was chosen for a new group has left; try again")?);
        Ok(())
    }

    /// The initial membership names the disks, so a node that has lost its disk cannot bootstrap the group again.
    fn new_group(&self, voters: BTreeSet<NodeId>) -> Option<GroupEntry> {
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
            preferred_leader: None,
            bytes: 0,
            moving: None,
            unreleased: BTreeSet::new(),
            fence: None,
        })
    }

    fn adopt(&mut self, plan: Plan) {
        for group in plan.cancelled {
            self.groups
                .entry(group)
                .and_modify(|entry| entry.moving.iter_mut().for_each(|it| it.is_cancelled = true));
        }
        for (group, planned) in plan.moves {
            self.groups.entry(group).and_modify(|entry| entry.moving = Some(planned));
        }
        for (group, node) in plan.leaders {
            self.groups.entry(group).and_modify(|entry| entry.preferred_leader = Some(node));
        }
        for node in plan.forgotten {
            self.nodes.remove(&node);
            self.groups.values_mut().for_each(|entry| _ = entry.unreleased.remove(&node));
        }
        self.waiting = plan.waiting;
    }
}

impl GroupEntry {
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
        self.original.retain(|node| voters.contains(node) || planted::is("placement_bootstraps_again"));
        self.preferred_leader.take_if(|node| !voters.contains(node));
        (self.voters, self.version, self.fence, self.moving) = (voters, version, Some(fence), None);
        Ok(())
    }
}
