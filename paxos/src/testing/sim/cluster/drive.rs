//! Executes a replica's outputs, as the tokio driver does in production.

use std::{collections::BTreeMap, format, vec::Vec};

use super::{
    Cluster, Group,
    node::{Node, group_id},
};
use crate::{
    core::{Input, Message, Output, PersistId, Rejection, Standing, Token},
    testing::sim::{
        coverage::Event as Sometimes,
        disk::Write,
        event::Event,
        faults::{Fault, MS},
        machine::Workload,
        network::{Arrival, Fate},
        oracle::{Violation, alarm, ensure},
        trace,
    },
    types::{EntryKind, GroupId, HardState, Incarnation, NodeId, Slot, WriteOp},
};

type Check = Result<(), Violation>;
type HardStates = BTreeMap<GroupId, HardState>;

impl<W: Workload> Cluster<'_, W> {
    pub(super) fn execute(&mut self, node: usize, group: usize, output: Output) -> Check {
        if self.is_traced() {
            self.trace(|| format!("n{}{}   {}", node + 1, self.tag(group), trace::output(&output)));
        }
        let Some(output) = self.snapshot_output(node, group, output)? else {
            return Ok(());
        };
        match output {
            Output::Send { to, message } => self.send(node, group, &to, &message),
            Output::Persist { id, ops, sync } => self.persist(node, group, id, ops, sync),
            Output::Apply(chosen) => self.apply(node, group, &chosen),
            Output::Load { from, upto, max_bytes } => {
                self.coverage.record(Sometimes::Loaded);
                let delay = 10 + self.random.below(2 * MS);
                let incarnation = self.incarnation_of(node).0;
                let loaded = Event::Loaded { node, incarnation, group, from, upto, max_bytes };
                self.after(delay, loaded);
                Ok(())
            }
            Output::ReadReady { token, slot, lease } => self.read_ready(node, group, token, slot, lease),
            Output::Rejected { token, reason } => self.reject(node, group, token, reason),
            Output::Unknown { token } => {
                if self.groups[group].changes.remove(&token).is_some() {
                    self.coverage.record(Sometimes::ChangeUnknown);
                    return Ok(());
                }
                self.coverage.record(Sometimes::ProposalUnknown);
                let removed = self.nodes[node]
                    .instance(group)
                    .is_some_and(|instance| instance.status.standing == Standing::Removed);
                self.coverage.record_if(removed, Sometimes::UnknownAtRemoved);
                let instance = self.nodes[node].instance(group);
                let installed =
                    instance.is_some_and(|instance| instance.installs.installed_in == self.queue.happened());
                self.coverage.record_if(installed, Sometimes::UnknownByInstall);
                let id = self.nodes[node].id;
                ensure!(
                    !instance.is_some_and(|instance| instance.is_drained),
                    "drain",
                    "{id} reports an unknown outcome for {token:?}, although it was drained"
                );
                self.groups[group].history.unknown(id, token)?;
                self.notify_client(token, None);
                Ok(())
            }
            Output::Membership { membership, .. } => {
                self.update_book(node, |book| book.put_in_force(group_id(group), membership));
                Ok(())
            }
            Output::Peers(membership) => {
                self.update_book(node, |book| book.hear_of(group_id(group), membership));
                Ok(())
            }
            Output::Departed { node: left, address } => {
                self.update_book(node, |book| book.note_departed(left, address));
                Ok(())
            }
            Output::Leader(_)
            | Output::TakeSnapshot(_)
            | Output::InstallSnapshot { .. }
            | Output::LoadChunk { .. }
            | Output::StoreChunk { .. } => Ok(()),
            Output::Transferred { token, result } => self.transferred(node, group, token, result),
            Output::MembershipChanged { token, result } => {
                self.membership_changed(node, group, token, &result)
            }
            Output::Alarm(what) if self.is_expected(node, &what) => Ok(()),
            Output::Alarm(what) => Err(alarm(self.nodes[node].id, &what)),
        }
    }

    pub(super) fn incarnation_of(&self, node: usize) -> Incarnation {
        Incarnation(self.nodes[node].disk.incarnation)
    }

    fn send(&mut self, node: usize, group: usize, to: &[NodeId], message: &Message) -> Check {
        let (id, incarnation) = (self.nodes[node].id, self.incarnation_of(node));
        ensure!(
            !to.is_empty() && !to.contains(&id),
            "contract",
            "{id} sends {} to nobody or to itself",
            message.name()
        );
        let disk = self.nodes[node].disk.durable.group(group_id(group));
        let acceptor = self.nodes[node].acceptor();
        let sent = self.groups[group].oracle.sent(acceptor, incarnation, message, disk);
        self.require_unless_altered(node, sent)?;
        self.observe_send(node, group, message)?;
        for receiver in to {
            let index = usize::try_from(receiver.0)
                .ok()
                .and_then(|id| id.checked_sub(1))
                .filter(|index| *index < self.nodes.len());
            let Some(index) = index else {
                return Err(Violation::new(
                    "contract",
                    format!("{id} sends to {receiver}, which does not exist"),
                ));
            };
            self.transmit(node, index, group, message);
        }
        Ok(())
    }

    fn transmit(&mut self, from: usize, to: usize, group: usize, message: &Message) {
        self.record.messages += 1;
        let down = self.nodes[to].process.is_none();
        let refuses = down && self.plan.faults.has(Fault::Refusal) && self.random.chance(500);
        let unknown = !self.knows(from, to);
        self.coverage.record_if(unknown, Sometimes::UnknownPeer);
        let fate = if refuses || unknown {
            Fate::Refused
        } else {
            self.network.fate(&self.plan, &mut self.random, self.now, from, to)
        };
        match fate {
            Fate::Lost => self.coverage.record(Sometimes::Lost),
            Fate::Cut => self.coverage.record(Sometimes::Cut),
            Fate::Refused => {
                self.coverage.record(Sometimes::Refused);
                let refused = Input::SendRefused(self.nodes[to].id);
                self.after(1, Event::Hint { node: from, group, input: refused });
            }
            Fate::Delivered(arrivals) => {
                self.coverage.record_if(arrivals.len() > 1, Sometimes::Duplicated);
                for arrival in arrivals {
                    let (at, sent_under) = match arrival {
                        Arrival::At(at) => (at, None),
                        Arrival::Replay(at) => (at, Some(self.groups[group].oracle.highest_ballot())),
                    };
                    let (message, storage) = (message.clone(), self.nodes[from].storage);
                    self.at(at, Event::Deliver { to, from, group, message, storage, sent_under });
                }
            }
        }
    }

    fn observe_send(&mut self, index: usize, group: usize, message: &Message) -> Check {
        let node = self.nodes[index].id;
        match message {
            Message::Prepare { .. } => {
                let leads = self.nodes[index].leads(group);
                self.coverage.record_if(leads, Sometimes::BarrierAsked);
            }
            Message::Accept { ballot, first, entries, chosen, .. } => {
                self.coverage.record_if(chosen > first, Sometimes::CopiesSent);
                let mut entries = (first.0..).map(Slot).zip(entries);
                let oracle = &self.groups[group].oracle;
                let adopted = entries.any(|(slot, entry)| {
                    entry.kind == EntryKind::Membership && oracle.proposed_before(slot, *ballot, entry)
                });
                self.coverage.record_if(adopted, Sometimes::MembershipAdopted);
            }
            Message::Drained { .. } => {
                let now = self.nodes[index].clock(self.now);
                let instance = self.nodes[index].instance(group);
                let pending = instance.map_or(0, |instance| instance.replica.status(now).pending_commands);
                ensure!(
                    pending == 0,
                    "drain",
                    "{node} reports that it is drained, but has {pending} pending commands"
                );
                if let Some(instance) = self.nodes[index].instance_mut(group) {
                    instance.is_drained = true;
                }
            }
            Message::CanvassReply { granted: false, .. } => self.coverage.record(Sometimes::CanvassDenied),
            Message::Promise { reported, .. } => {
                self.coverage.record_if(!reported.damaged.is_empty(), Sometimes::DamagePromised);
                self.coverage.record_if(reported.last != Slot::MAX, Sometimes::PromiseInChunks);
            }
            Message::Forward { incarnation, first, .. } => {
                let new = self.groups[group].forwarded.insert((node, *incarnation, *first));
                let event = if new { Sometimes::Forwarded } else { Sometimes::ForwardedAgain };
                self.coverage.record(event);
            }
            _ => {}
        }
        Ok(())
    }

    fn persist(&mut self, node: usize, group: usize, id: PersistId, ops: Vec<WriteOp>, sync: bool) -> Check {
        let acceptor = self.nodes[node].acceptor();
        let node_id = acceptor.0;
        let mut overwritten = false;
        let newest = self.nodes[node].files[group].covered();
        let now = self.nodes[node].clock(self.now);
        let instance = self.nodes[node].instance(group);
        let chosen = instance.map_or(Slot::ZERO, |instance| instance.replica.status(now).chosen);
        let view = self.nodes[node].disk.view.group(group_id(group));
        let mut after = view.hard;
        for op in &ops {
            let submitted = self.groups[group].oracle.submitted(acceptor, view, op);
            self.require_unless_altered(node, submitted)?;
            match op {
                WriteOp::HardState { state, .. } => {
                    ensure!(
                        state.promised >= after.promised,
                        "I6",
                        "{node_id} lowers its promise in one write"
                    );
                    after = *state;
                }
                WriteOp::Accept { slot, entry, .. } => {
                    if view.damaged.contains(slot) {
                        let repaired = if *slot <= chosen {
                            Sometimes::RepairedByLearning
                        } else {
                            Sometimes::RepairedByAccept
                        };
                        self.coverage.record(repaired);
                    }
                    overwritten |= view.entries.get(slot).is_some_and(|held| held.entry != *entry);
                }
                WriteOp::Trim { upto, .. } => {
                    let repaired = view.damaged.first().is_some_and(|first| first <= upto);
                    self.coverage.record_if(repaired, Sometimes::RepairedBySnapshot);
                    ensure!(
                        *upto <= newest && *upto <= after.chosen,
                        "I7",
                        "{node_id} trims up to {upto}; its newest snapshot is of {newest}, its commit index {}",
                        after.chosen
                    );
                }
                WriteOp::RemoveGroup { .. } => {}
            }
        }
        self.coverage.record_if(overwritten, Sometimes::AcceptedOverwritten);
        let round = self.queue.happened();
        self.nodes[node].disk.submit(group_id(group), id, ops, sync, round);
        if let Some(instance) = self.nodes[node].instance_mut(group) {
            while let Some((to, message)) = instance.replica.message_after(id) {
                instance.messages.push_back((id, to, message));
            }
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, node: usize) {
        if !self.nodes[node].disk.begin_sync() {
            return;
        }
        self.coverage.record_if(self.nodes[node].disk.unsynced().len() > 1, Sometimes::GroupCommit);
        let syncing_writes = self.nodes[node].disk.syncing_writes();
        let shared = syncing_writes.filter(|write| write.ids.len() > 1).count() > 0;
        self.coverage.record_if(shared, Sometimes::SharedWrite);
        let usual = if self.network.calm { MS.min(self.plan.sync_mean) } else { self.plan.sync_mean };
        let mean = usual * if self.nodes[node].slow_disk { 20 } else { 1 };
        let delay = (50 + self.random.exponential(mean)).min(500 * MS);
        let incarnation = self.incarnation_of(node).0;
        self.after(delay, Event::Synced { node, incarnation });
    }

    /// Completes a sync. If it fails the node stops, because the state of the disk is then unknown.
    pub(super) fn synced(&mut self, node: usize) -> Check {
        let fails = !self.network.calm && self.random.chance(self.plan.sync_failure_permille);
        let full = self.nodes[node].full_disk;
        if fails || full {
            let event = if full { Sometimes::FullAtSync } else { Sometimes::SyncFailed };
            self.coverage.record(event);
            let id = self.nodes[node].id;
            self.trace(|| format!("n{id} sync fails"));
            return self.crash_for_a_while(node);
        }
        let Node { disk, store, .. } = &mut self.nodes[node];
        if let Some(store) = store {
            store.write(disk.syncing_writes(), true)?;
        }
        let before = disk.durable.hard_states();
        let writes = disk.finish_sync();
        self.now_durable(node, &writes, &before)?;
        let ids = writes.iter().flat_map(|write| write.ids.iter().copied());
        let last: BTreeMap<GroupId, PersistId> = ids.collect();
        for group in 0..self.groups.len() {
            if let Some(id) = last.get(&group_id(group)) {
                self.persisted(node, group, *id)?;
            }
        }
        self.sync(node);
        Ok(())
    }

    /// A group's writes up to `id` are durable. Releases the messages that waited for them. Notifies the
    /// replica now if it is waiting for the write, and otherwise with its next input.
    fn persisted(&mut self, node: usize, group: usize, id: PersistId) -> Check {
        while let Some(instance) = self.nodes[node].instance_mut(group)
            && let Some((_, to, message)) = instance.messages.pop_front_if(|(write, ..)| *write <= id)
        {
            self.send(node, group, &[to], &message)?;
        }
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        instance.durable = Some(id);
        if instance.replica.awaits().is_some_and(|awaited| awaited <= id) {
            self.input(node, group, Input::Persisted(id));
        }
        Ok(())
    }

    /// Completes a read from the log.
    pub(super) fn loaded(
        &mut self,
        node: usize,
        group: usize,
        (from, upto): (Slot, Slot),
        max_bytes: usize,
    ) -> Check {
        let id = group_id(group);
        let Node { disk, store, .. } = &mut self.nodes[node];
        if let Some(store) = store {
            let expected = disk.durable.group(id).read(from, upto, max_bytes);
            store.read(id, (from, upto), max_bytes, &expected)?;
        }
        let view = disk.view.group(id);
        let entries = view.read(from, upto, max_bytes);
        let slots = view.damaged_run(from, upto);
        if !slots.is_empty() {
            self.coverage.record(Sometimes::DamageAtRead);
            self.input(node, group, Input::Damaged { slots });
        }
        self.input(node, group, Input::Loaded { from, entries });
        Ok(())
    }

    /// Passes newly durable writes to the oracles. `before` holds the hard states before those writes.
    pub(super) fn now_durable(&mut self, node: usize, writes: &[Write], before: &HardStates) -> Check {
        let acceptor = self.nodes[node].acceptor();
        for group in 0..self.groups.len() {
            let mut hard = before.get(&group_id(group)).copied().unwrap_or_default();
            let ops = writes.iter().flat_map(|write| &write.ops);
            for op in ops.filter(|op| op.group() == group_id(group)) {
                let disk = self.nodes[node].disk.durable.group(group_id(group));
                let durable = self.groups[group].oracle.durable(acceptor, op, disk, hard);
                self.require_unless_altered(node, durable)?;
                if let WriteOp::HardState { state, .. } = op {
                    hard = *state;
                }
                if let WriteOp::Accept { slot, .. } = op {
                    let (ballots, values) = self.groups[group].oracle.contention(*slot);
                    self.coverage.record_if(ballots > 1, Sometimes::TwoBallots);
                    self.coverage.record_if(values > 1, Sometimes::TwoValues);
                }
            }
            self.now_decided(group)?;
        }
        Ok(())
    }

    fn now_decided(&mut self, group: usize) -> Check {
        let Group { oracle, history, .. } = &mut self.groups[group];
        let mut lines = Vec::new();
        while let Some(entry) = oracle.decided(history.upto().next()) {
            let duplicates = history.duplicates();
            history.decided(entry)?;
            let slot = history.upto();
            let commands = history.commands(slot).len();
            lines.push((slot, commands));
            self.coverage.record_if(history.duplicates() > duplicates, Sometimes::CopySkipped);
            self.coverage.record_if(entry.kind == EntryKind::Noop, Sometimes::NoopFilled);
            self.coverage.record_if(commands > 1, Sometimes::BatchOfMany);
        }
        self.observe_memberships(group)?;
        for (slot, commands) in lines {
            let tag = self.tag(group);
            self.trace(|| format!("--{tag} slot {slot} is chosen ({commands} new commands)"));
        }
        Ok(())
    }

    pub(super) fn reject(&mut self, node: usize, group: usize, token: Token, reason: Rejection) -> Check {
        let id = self.nodes[node].id;
        self.groups[group].history.rejected(id, token)?;
        let hint = match reason {
            Rejection::NotLeader { leader } => {
                self.coverage.record(Sometimes::NotLeader);
                leader
            }
            Rejection::Overloaded => {
                self.coverage.record(Sometimes::Overloaded);
                None
            }
            Rejection::TooLarge => {
                self.coverage.record(Sometimes::TooLarge);
                None
            }
            Rejection::Expired => {
                self.coverage.record(Sometimes::ProposalExpired);
                None
            }
            Rejection::Leaving => {
                self.coverage.record(Sometimes::ProposalAtLeaving);
                None
            }
        };
        self.notify_client(token, hint);
        Ok(())
    }
}
