//! Detectable corruption of log records, and lost snapshots.

use std::{format, vec::Vec};

use super::{
    Cluster,
    node::{Node, group_id},
};
use crate::{
    core::Input,
    testing::sim::{
        coverage::Event as Sometimes,
        faults::Fault,
        machine::Workload,
        oracle::{Violation, ensure},
    },
    types::{Member, Slot},
};

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// Corrupts some of a node's log records, without destroying the last copy of any entry. On a running
    /// node only chosen entries are affected, since it reads no others from disk.
    pub(super) fn damage(&mut self, victim: usize) -> Check {
        if self.nodes.len() < 3 || self.nodes[victim].store.is_some() {
            return Ok(());
        }
        let goes_down = self.nodes[victim].process.is_some() && self.random.chance(500);
        if goes_down {
            self.crash_for_a_while(victim)?;
        }
        if self.plan.faults.has(Fault::LostDisk) && self.random.chance(700) {
            self.lose_snapshots(victim);
        }
        for group in 0..self.groups.len() {
            for slot in self.slots_to_damage(victim, group) {
                self.trace(|| format!("-- the disk of n{} is damaged at slot {slot}", victim + 1));
                self.nodes[victim].disk.damage(group_id(group), slot);
            }
        }
        Ok(())
    }

    /// Deletes all snapshots of a stopped node, if its peers can replace them.
    fn lose_snapshots(&mut self, victim: usize) {
        if self.nodes[victim].process.is_some() {
            return;
        }
        for group in 0..self.groups.len() {
            let trimmed = self.nodes[victim].disk.durable.group(group_id(group)).trimmed;
            if trimmed == Slot::ZERO || !self.can_spare_state(victim, group) {
                continue;
            }
            self.trace(|| format!("-- n{} loses its snapshots of group {}", victim + 1, group + 1));
            self.coverage.record(Sometimes::SnapshotsLost);
            self.nodes[victim].files[group].lose_above(Slot::ZERO);
            let acceptor = self.nodes[victim].acceptor();
            self.groups[group].oracle.lost_snapshots(acceptor, Slot::ZERO);
        }
    }

    /// Whether the other voters can restore this node's state for all the slots that it has trimmed from its
    /// log.
    pub(super) fn can_spare_state(&self, victim: usize, group: usize) -> bool {
        let trimmed = self.nodes[victim].disk.durable.group(group_id(group)).trimmed;
        (1..=trimmed.0).all(|slot| self.can_spare(victim, group, Slot(slot)))
    }

    fn slots_to_damage(&mut self, victim: usize, group: usize) -> Vec<Slot> {
        let id = group_id(group);
        let node = &self.nodes[victim];
        let known = node.instance(group).map_or(Slot::MAX, |instance| instance.status.chosen);
        let state = node.disk.durable.group(id);
        let held: Vec<Slot> = state.entries.range(..=known).map(|(slot, _)| *slot).collect();
        let membership = state.hard.membership;
        if held.is_empty() {
            return Vec::new();
        }
        let newest = self.random.chance(500);
        // The entries that a lagging node will request.
        let behind =
            self.nodes.iter().filter_map(|node| node.instance(group)).map(|instance| instance.status.chosen);
        let behind = behind.min().filter(|_| known < Slot::MAX).unwrap_or_default();
        let needed = held.iter().position(|slot| *slot > behind);
        let first = if let Some(needed) = needed.filter(|_| behind > Slot::ZERO && newest) {
            needed
        } else if newest {
            held.len() - 1 - self.random.index(held.len().min(8))
        } else {
            self.random.index(held.len())
        };
        let count = self.random.between(1, 4) as usize;
        let mut slots: Vec<Slot> = held.into_iter().skip(first).take(count).collect();
        if self.random.chance(200) && membership > Slot::ZERO {
            slots.push(membership);
        }
        slots.retain(|slot| self.can_spare(victim, group, *slot));
        slots
    }

    /// Whether the group can recover if this node loses its record of a slot. The voters with undamaged
    /// records must form a quorum, so that they find whatever was chosen in that slot. If the slot was chosen
    /// under an earlier membership, a quorum of the current voters must hold it. The same must be true of
    /// every proposed membership.
    fn can_spare(&self, victim: usize, group: usize, slot: Slot) -> bool {
        let oracle = &self.groups[group].oracle;
        let is_later = oracle.memberships().all(|(at, _)| at < slot);
        let is_intact = |voter: &Member| {
            let node = self.nodes.iter().find(|node| node.id == voter.node);
            node.filter(|node| node.id != self.nodes[victim].id && voter.admits(node.storage)).is_some_and(
                |node| {
                    let disk = node.disk.durable.group(group_id(group));
                    let covered = slot <= disk.trimmed && node.files[group].covered() >= disk.trimmed;
                    let held = covered || disk.entries.contains_key(&slot);
                    !disk.damaged.contains(&slot) && (held || is_later)
                },
            )
        };
        let next = oracle.proposed_memberships();
        oracle.membership().is_quorum(is_intact) && next.into_iter().all(|next| next.is_quorum(is_intact))
    }

    /// Whether any disk holds a damaged record of the group.
    pub(super) fn has_damage(&self, group: usize) -> bool {
        let damaged = |node: &Node<W::Machine>| !node.disk.durable.group(group_id(group)).damaged.is_empty();
        self.nodes.iter().any(damaged)
    }

    /// Whether every damaged record of the group can still be repaired if this node loses its disk.
    pub(super) fn damage_stays_repairable(&self, victim: usize, group: usize) -> bool {
        let damaged = self.nodes.iter().flat_map(|node| &node.disk.durable.group(group_id(group)).damaged);
        damaged.into_iter().all(|slot| self.can_spare(victim, group, *slot))
    }

    pub(super) fn observe_damage_at_start(&mut self, node: usize, group: usize) {
        let state = self.nodes[node].disk.durable.group(group_id(group));
        let chosen = state.hard.chosen;
        let below = state.damaged.first().is_some_and(|slot| *slot <= chosen);
        let above = state.damaged.last().is_some_and(|slot| *slot > chosen);
        let membership = state.damaged.contains(&state.hard.membership);
        self.coverage.record_if(below, Sometimes::DamageAtStart);
        self.coverage.record_if(above, Sometimes::DamagedVoteAtStart);
        self.coverage.record_if(membership, Sometimes::DamagedMembership);
    }

    /// Every running node scans its log for damage.
    pub(super) fn scrub(&mut self) {
        for node in 0..self.nodes.len() {
            for group in 0..self.groups.len() {
                let damaged = &self.nodes[node].disk.view.group(group_id(group)).damaged;
                let slots: Vec<Slot> = damaged.iter().copied().collect();
                if !slots.is_empty() && self.nodes[node].process.is_some() {
                    self.coverage.record(Sometimes::DamageAtRead);
                    self.input(node, group, Input::Damaged { slots });
                }
            }
        }
    }

    /// At the end of a run, no member may have a damaged chosen entry or lack the snapshot that its log
    /// starts from.
    pub(super) fn all_repaired(&self) -> Check {
        for (index, node) in self.nodes.iter().enumerate() {
            for group in (0..self.groups.len()).filter(|group| self.is_member(index, *group)) {
                let lacking = node.instance(group).is_some_and(|instance| instance.status.lacks_snapshot);
                ensure!(!lacking, "repair", "{} still lacks a snapshot of group {}", node.id, group + 1);
                let chosen = node.instance(group).map_or(Slot::ZERO, |instance| instance.status.chosen);
                let state = node.disk.view.group(group_id(group));
                let damaged = state.damaged.first().filter(|slot| **slot <= chosen);
                ensure!(
                    damaged.is_none(),
                    "repair",
                    "{}'s record of slot {damaged:?} of group {} is still damaged",
                    node.id,
                    group + 1
                );
            }
        }
        Ok(())
    }
}
