//! Membership changes and lost disks.

use std::{string::String, vec, vec::Vec};

use super::{
    Cluster,
    node::{Node, group_id},
};
use crate::{
    core::{Input, Phase, Standing, Status, Token},
    testing::sim::{
        coverage::Event as Sometimes,
        event::Event,
        faults::Fault,
        files::Files,
        machine::Workload,
        oracle::{Violation, ensure},
    },
    types::{Change, ChangeRejection, Membership, NodeId, Role, Slot, StorageId},
};

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    /// Requests a random membership change in a random group.
    pub(super) fn change_membership(&mut self) {
        let group = self.random.index(self.groups.len());
        let node = self.random.index(self.nodes.len());
        let leader = (0..self.nodes.len()).find(|node| self.nodes[*node].leads(group));
        let node = if self.random.chance(800) { leader.unwrap_or(node) } else { node };
        for _ in 0..self.random.pick(&[1, 1, 1, 2]) {
            self.ask_for_change(group, node);
        }
    }

    pub(super) fn ask_for_change(&mut self, group: usize, node: usize) {
        let present = self.groups[group].oracle.membership().clone();
        let (changes, force) = self.draw_changes(&present);
        let wrong = u64::from(self.random.chance(50));
        self.request_change(group, node, present.version + wrong, changes, force);
    }

    pub(super) fn request_change(
        &mut self,
        group: usize,
        node: usize,
        expected: u64,
        changes: Vec<Change>,
        force: bool,
    ) {
        self.calls.last_token += 1;
        let token = Token(self.calls.last_token);
        if self.nodes[node].process.is_none() || changes.is_empty() {
            return;
        }
        self.groups[group].changes.insert(token, self.nodes[node].id);
        if force {
            self.groups[group].promotions.note_forced(expected);
        }
        let input = Input::ChangeMembership { token, expected, changes, force };
        self.input(node, group, input);
        let input = Input::Cancel { token };
        self.after(self.plan.client_timeout, Event::Hint { node, group, input });
    }

    fn draw_changes(&mut self, present: &Membership) -> (Vec<Change>, bool) {
        let all: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let outside = |node: &NodeId| present.member(*node).is_none();
        let others: Vec<NodeId> = all.iter().copied().filter(outside).collect();
        let node = self.random.pick(&all);
        let other = if others.is_empty() { node } else { self.random.pick(&others) };
        let address = self.address_of(other);
        let force = self.random.chance(300);
        let learner = present.members.iter().find(|member| member.role == Role::Learner);
        if let Some(learner) = learner.filter(|_| self.random.chance(300)) {
            return (vec![Change::Promote { node: learner.node }], force);
        }
        let member = present.member(node);
        let change = match self.random.below(10) {
            0 | 1 => Change::AddLearner { node: other, address },
            2 | 3 => match member.map(|member| member.role) {
                None => Change::AddLearner { node, address: self.address_of(node) },
                Some(Role::Learner) => Change::Promote { node },
                Some(Role::Voter) => Change::Demote { node },
            },
            4 => Change::Remove { node },
            5 => Change::Replace { node, by: other, address },
            // Nodes move only if there is one group, since groups that disagree on an address would be an
            // operator error. They also need a third voter, from which the other two can learn each other's
            // addresses.
            6 if self.groups.len() == 1 && present.voters().count() > 2 => {
                Change::SetAddress { node, address: std::format!("{node}, place {}", self.calls.last_token) }
            }
            6 => Change::SetAddress { node, address: self.address_of(node) },
            7 => Change::SetPriority { node, priority: self.random.below(3) as u8 },
            _ => return (self.draw_other_voters(present, &all), true),
        };
        (vec![change], force)
    }

    fn address_of(&self, node: NodeId) -> String {
        self.node(node).map(|node| node.address.clone()).unwrap_or_default()
    }

    /// Makes a random set of nodes the voters, possibly disjoint from the current ones, and removes all
    /// others.
    fn draw_other_voters(&mut self, present: &Membership, all: &[NodeId]) -> Vec<Change> {
        let disjoint = self.random.chance(600);
        let mut wanted: Vec<NodeId> = all.to_vec();
        wanted.retain(|node| {
            let votes = present.voters().any(|voter| voter == *node);
            self.random.chance(600) && !(disjoint && votes)
        });
        if wanted.is_empty() {
            return Vec::new();
        }
        let mut changes = Vec::new();
        for node in all {
            let (node, address) = (*node, self.address_of(*node));
            match (present.member(node), wanted.contains(&node)) {
                (None, true) => {
                    changes.push(Change::AddLearner { node, address });
                    changes.push(Change::Promote { node });
                }
                (Some(member), true) if member.role == Role::Learner => {
                    changes.push(Change::Promote { node });
                }
                (Some(_), false) => changes.push(Change::Remove { node }),
                _ => {}
            }
        }
        changes
    }

    /// Checks the result of a membership change.
    pub(super) fn membership_changed(
        &mut self,
        node: usize,
        group: usize,
        token: Token,
        result: &Result<Membership, ChangeRejection>,
    ) -> Check {
        let id = self.nodes[node].id;
        ensure!(
            self.groups[group].changes.remove(&token) == Some(id),
            "exactly once",
            "{id} completes change {token:?}, which is not pending there"
        );
        let reason = match result {
            Ok(membership) => {
                let oracle = &self.groups[group].oracle;
                ensure!(
                    oracle.memberships().any(|(_, chosen)| chosen == membership),
                    "membership",
                    "{id} answers with a membership that was never chosen: {membership:?}"
                );
                Sometimes::ChangeAnswered
            }
            Err(ChangeRejection::VersionMismatch { .. }) => Sometimes::ChangeOfOldVersion,
            Err(ChangeRejection::UnderWay) => Sometimes::ChangeWhileAnother,
            Err(ChangeRejection::NotReady) => Sometimes::ChangeAtNewLeader,
            Err(ChangeRejection::NoLeader) => Sometimes::ChangeWithoutLeader,
            Err(ChangeRejection::Unreachable { .. } | ChangeRejection::Behind { .. }) => {
                Sometimes::ChangeNotReady
            }
            Err(_) => Sometimes::ChangeInvalid,
        };
        self.coverage.record(reason);
        Ok(())
    }

    /// Processes newly chosen memberships.
    pub(super) fn observe_memberships(&mut self, group: usize) -> Check {
        let seen = self.groups[group].memberships_seen;
        let known: Vec<(Slot, Membership)> = {
            let oracle = &self.groups[group].oracle;
            let later = oracle.memberships().skip(seen - 1);
            later.map(|(at, membership)| (at, membership.clone())).collect()
        };
        let damaged = known.len() > 1 && self.has_damage(group);
        for pair in known.windows(2) {
            self.groups[group].memberships_seen += 1;
            let [(_, before), (at, after)] = pair else { continue };
            self.groups[group].promotions.check(before, *at, after)?;
            self.schedule_early_promotions(group, before, after);
            let coverage = &mut self.coverage;
            coverage.record(Sometimes::MembershipChosen);
            coverage.record_if(damaged, Sometimes::MembershipBesideDamage);
            coverage.record_if(self.network.has_cuts(), Sometimes::ChangeAcrossCut);
            let disk =
                |membership: &Membership, node| membership.member(node).and_then(|member| member.storage);
            for member in &after.members {
                let node = self.nodes.iter_mut().find(|node| node.id == member.node);
                if let Some(node) = node.filter(|node| node.address != member.address) {
                    // The node moves once its new address is chosen.
                    node.address.clone_from(&member.address);
                    coverage.record(Sometimes::Moved);
                }
                let (old, new) = (disk(before, member.node), member.storage);
                let was_member = before.member(member.node).is_some();
                coverage.record_if(was_member && old.is_none() && new.is_some(), Sometimes::DiskPinned);
                coverage.record_if(old.is_some() && new.is_some() && old != new, Sometimes::DiskReadmitted);
            }
            let stays = before.voters().any(|voter| after.voters().any(|other| other == voter));
            coverage.record_if(!stays, Sometimes::DisjointChange);
        }
        Ok(())
    }

    pub(super) fn observe_standing(&mut self, before: &Status, now: &Status) {
        let coverage = &mut self.coverage;
        let newly_removed = now.standing == Standing::Removed && before.standing != Standing::Removed;
        coverage.record_if(newly_removed, Sometimes::RemovedTold);
        let drained = before.draining && before.pending_commands == 0;
        coverage.record_if(newly_removed && drained, Sometimes::DrainedBeforeRemoval);
        let stays = now.standing != Standing::Removed && !now.draining;
        coverage.record_if(before.draining && stays, Sometimes::DrainGivenUp);
        let left = before.phase == Phase::Leader && now.phase != Phase::Leader;
        coverage.record_if(left && now.standing != Standing::Voter, Sometimes::LeaderRemovedItself);
    }

    /// Destroys a node's disk if the cluster can survive that: the other nodes know the disk's storage id,
    /// and form a quorum without it.
    pub(super) fn lose_disk(&mut self, victim: usize) -> Check {
        if self.plan.faults.has(Fault::Damage) && self.nodes.len() > 3 && self.random.chance(700) {
            let other = self.random.index(self.nodes.len());
            self.damage(other)?;
        }
        let survivable = (0..self.groups.len())
            .all(|group| self.can_lose(victim, group) && self.damage_stays_repairable(victim, group));
        if !survivable || self.nodes[victim].store.is_some() {
            return Ok(());
        }
        self.coverage.record(Sometimes::DiskLost);
        let damaged = (0..self.groups.len()).any(|group| self.has_damage(group));
        self.coverage.record_if(damaged, Sometimes::DiskLostBesideDamage);
        let id = self.nodes[victim].id;
        self.trace(|| std::format!("-- n{id} loses its disk"));
        self.replace_disk(victim)?;
        // A database that outlives its log can only be replaced by a snapshot.
        if self.nodes[victim].is_on_disk() && (!self.plan.config.snapshots || self.random.chance(400)) {
            self.create_databases(victim);
        }
        let joins = self.random.chance(400);
        self.nodes[victim].joins = joins;
        self.coverage.record_if(joins, Sometimes::DiskLostAndJoined);
        self.restart_later(victim);
        Ok(())
    }

    /// Kills a node, and empties its log and its snapshot store. Its databases are kept.
    pub(super) fn replace_disk(&mut self, victim: usize) -> Check {
        self.crash(victim)?;
        let Node { disk, files, storage, .. } = &mut self.nodes[victim];
        disk.replace();
        files.fill_with(Files::default);
        *storage = StorageId(storage.0 + 1_000);
        Ok(())
    }

    pub(super) fn can_lose(&self, victim: usize, group: usize) -> bool {
        let (id, storage) = self.nodes[victim].acceptor();
        let oracle = &self.groups[group].oracle;
        let pinned = |membership: &Membership| {
            membership.member(id).is_some_and(|member| member.storage == Some(storage))
        };
        let known: Vec<(Slot, &Membership)> = oracle.memberships().collect();
        let since = known.iter().rev().take_while(|(_, membership)| pinned(membership)).last();
        let Some((since, _)) = since.copied() else {
            return false;
        };
        // A node that still uses a membership from before this disk's storage id was recorded would count the
        // new disk's votes.
        let is_unaware = |node: NodeId| {
            let disk = self.node(node).map(|node| node.disk.durable.group(group_id(group)));
            node == id || disk.is_none_or(|disk| disk.hard.membership < since)
        };
        let forgets = |(at, membership): &(Slot, &Membership)| {
            let counts = membership
                .member(id)
                .is_some_and(|member| member.role == Role::Voter && member.storage.is_none());
            let unaware = membership.voters().filter(|node| is_unaware(*node)).count();
            *at < since && counts && unaware >= membership.quorum()
        };
        let has_quorum = |membership: &Membership| {
            membership.is_quorum(|voter| {
                let has = self.node(voter.node).map(|node| node.storage);
                voter.node != id && voter.storage.is_none_or(|storage| has == Some(storage))
            })
        };
        // If no surviving node knows that the latest membership is chosen, the previous voters must choose it
        // again.
        let latest = known.last().map_or(Slot::ZERO, |(at, _)| *at);
        let aware = oracle.membership().is_quorum(|voter| {
            let disk = self.node(voter.node).map(|node| node.disk.durable.group(group_id(group)));
            voter.node != id && disk.is_some_and(|disk| disk.hard.membership >= latest)
        });
        let mut proposed = oracle.proposed_memberships();
        aware
            && !known.iter().any(forgets)
            && has_quorum(oracle.membership())
            && proposed.all(|next| has_quorum(&next))
    }

    fn node(&self, id: NodeId) -> Option<&Node<W::Machine>> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn is_member(&self, node: usize, group: usize) -> bool {
        let membership = self.groups[group].oracle.membership();
        membership.member(self.nodes[node].id).is_some()
    }

    /// Cancels the pending requests at nodes that are not members of the group.
    pub(super) fn cancel_outside(&mut self) {
        for group in 0..self.groups.len() {
            for node in 0..self.nodes.len() {
                if !self.is_member(node, group) {
                    for token in self.groups[group].history.open_at(self.nodes[node].id) {
                        self.input(node, group, Input::Cancel { token });
                    }
                }
            }
        }
    }

    /// Checks that every member has been admitted with its current disk.
    pub(super) fn all_admitted(&self, group: usize) -> Check {
        for member in &self.groups[group].oracle.membership().members {
            let has = self.node(member.node).map(|node| node.storage);
            ensure!(
                member.storage.is_none() || member.storage == has || !self.plan.faults.has(Fault::LostDisk),
                "L2",
                "{} has not been admitted with its new disk at the end",
                member.node
            );
        }
        Ok(())
    }
}
