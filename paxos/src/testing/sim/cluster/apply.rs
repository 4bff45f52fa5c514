//! Applies chosen entries to the simulated state machines, and answers reads.

use core::fmt::Write;
use std::{
    boxed::Box,
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::{Cluster, Group, explain::differing_answer};
use crate::{
    core::{ChosenEntry, Rejection, Token},
    state_machine::{ApplyCommand, Chosen, MachineError, SnapshotSource, StateMachine},
    testing::sim::{
        coverage::{Event as Sometimes, MachineEvent},
        faults::Fault,
        machine::{PayloadKind, Workload},
        oracle::{Violation, ensure},
        panic_text,
    },
    types::{Ballot, NodeId, Slot},
};

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    pub(super) fn apply(&mut self, node: usize, group: usize, chosen: &ChosenEntry) -> Check {
        let (id, incarnation) = (self.nodes[node].id, self.incarnation_of(node));
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        ensure!(
            chosen.slot == instance.applied.next(),
            "I4",
            "{id} applies slot {} after {}",
            chosen.slot,
            instance.applied
        );
        ensure!(
            !instance.is_distrusted,
            "I4",
            "{id} applies slot {} to a database from another log",
            chosen.slot
        );
        if chosen.slot <= instance.machine.applied() {
            instance.applied = chosen.slot;
            self.coverage.record_machine(MachineEvent::EntrySkipped);
            return self.answer_reads(node, group);
        }
        if chosen.slot <= instance.machine.reaches() {
            self.coverage.record_machine(MachineEvent::ReplayedThroughSessions);
        }
        let commands: Vec<ApplyCommand> = chosen
            .commands
            .iter()
            .map(|chosen_command| ApplyCommand {
                slot: chosen.slot,
                ballot: chosen.ballot,
                id: chosen_command.command.id,
                payload: chosen_command.command.payload.clone(),
            })
            .collect();
        let mut replies = Vec::with_capacity(commands.len());
        let run = Chosen { upto: chosen.slot, commands: &commands };
        let applied = call_machine(id, || instance.machine.apply(run, &mut replies));
        let workload = self.workload;
        let context = |mut violation: Violation| {
            // The failing command is the first one without a reply.
            let command = commands
                .get(replies.len())
                .map(|command| workload.show(PayloadKind::Command, &command.payload));
            let command = command.unwrap_or_else(|| String::from("all commands"));
            let _ = write!(violation.detail, "\n    {id} was at slot {}, applying {command}", chosen.slot);
            violation
        };
        applied.map_err(context)?;
        instance.applied = chosen.slot;
        ensure!(
            replies.len() == commands.len() && instance.machine.applied() == chosen.slot,
            "machine",
            "{id}: {} replies to {} commands, applied {} instead of {}",
            replies.len(),
            commands.len(),
            instance.machine.applied(),
            chosen.slot
        );
        if self.nodes[node].altered {
            return Ok(());
        }
        self.agrees(node, group, chosen, &replies)?;
        self.audit(group, chosen, &replies)?;
        for (offset, command) in chosen.commands.iter().enumerate() {
            self.coverage.record_if(command.command.payload.is_empty(), Sometimes::EmptyCommand);
            if let Some(token) = command.token {
                self.groups[group].history.write_answered(id, incarnation, token, chosen.slot, offset)?;
                self.notify_script(token, Some(&replies[offset]));
                self.notify_client(token, None);
            }
        }
        self.swap_snapshot(node, group)?;
        self.answer_reads(node, group)
    }

    /// Passes a slot to the group's auditor, the first time that any replica applies it.
    fn audit(&mut self, group: usize, chosen: &ChosenEntry, replies: &[Bytes]) -> Check {
        let workload = self.workload;
        let Group { auditor, audited, .. } = &mut self.groups[group];
        let Some(auditor) = auditor.as_mut().filter(|_| chosen.slot > *audited) else {
            return Ok(());
        };
        *audited = chosen.slot;
        let finding = chosen.commands.iter().zip(replies).find_map(|(command, reply)| {
            let command = &command.command.payload;
            let detail = auditor.applied(command, reply).err()?;
            let (command, reply) =
                (workload.show(PayloadKind::Command, command), workload.show(PayloadKind::Reply, reply));
            let slot = chosen.slot;
            let detail =
                format!("slot {slot}: {detail}\n    the command:  {command}\n    its reply:    {reply}");
            Some(Violation::new(auditor.name(), detail))
        });
        finding.map_or(Ok(()), |violation| {
            self.record.disputed = Some((group, chosen.slot));
            Err(violation)
        })
    }

    /// Occasionally replaces a machine with a copy restored from its snapshot, which must be
    /// indistinguishable.
    fn swap_snapshot(&mut self, node: usize, group: usize) -> Check {
        if !self.plan.faults.has(Fault::SnapshotSwap)
            || self.nodes[node].is_on_disk()
            || !self.random.chance(5)
        {
            return Ok(());
        }
        self.coverage.record(Sometimes::SnapshotSwapped);
        let (id, workload) = (self.nodes[node].id, self.workload);
        let mut copy = workload.machine();
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        let bytes = write_source(id, call_machine(id, || instance.machine.snapshot())?)?;
        call_machine(id, || copy.restore(instance.applied, &mut &bytes[..]))?;
        let applied = instance.applied;
        let difference = if copy.applied() != applied {
            Some(format!("it reports applied slot {}", copy.applied()))
        } else if copy.digest() == instance.machine.digest() {
            differing_answer(workload, &instance.machine, &copy)
        } else {
            Some("its digest is different".into())
        };
        instance.machine = copy;
        instance.snapshot = applied;
        let Some(difference) = difference else {
            return Ok(());
        };
        let detail = format!(
            "{id} takes a snapshot at slot {applied}; a machine that is restored from it differs: {difference}"
        );
        Err(self.dispute(group, applied, detail))
    }

    pub(super) fn read_ready(
        &mut self,
        node: usize,
        group: usize,
        token: Token,
        slot: Slot,
        lease: Option<Ballot>,
    ) -> Check {
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        self.coverage.record_if(slot > instance.applied, Sometimes::ReadWaited);
        instance.reads.push((slot, token, lease));
        self.answer_reads(node, group)
    }

    pub(super) fn answer_reads(&mut self, node: usize, group: usize) -> Check {
        let id = self.nodes[node].id;
        let leads = self.nodes[node].leads(group);
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        if instance.reads.is_empty() {
            return Ok(());
        }
        let applied = instance.applied;
        let ready = |(slot, ..): &mut (Slot, Token, Option<Ballot>)| *slot <= applied;
        let ready: Vec<(Slot, Token, Option<Ballot>)> = instance.reads.extract_if(.., ready).collect();
        for (_, token, lease) in ready {
            let query = self.workload.query(&mut self.random);
            let Some(instance) = self.nodes[node].instance(group) else {
                return Ok(());
            };
            call_machine(id, || Ok(instance.machine.query(query)))?;
            if let Some(ballot) = lease {
                self.queried_by_lease(node, group, token, (applied, ballot))?;
                continue;
            }
            self.groups[group].history.read_answered(id, token, applied)?;
            self.coverage.record_if(!leads, Sometimes::ReadOnFollower);
            self.notify_client(token, None);
        }
        Ok(())
    }

    /// Cancels a read that is waiting for its slot to be applied.
    pub(super) fn cancel_waiting_read(&mut self, node: usize, group: usize, token: Token) -> Check {
        let reads = self.nodes[node].instance_mut(group).map(|instance| &mut instance.reads);
        let place = reads.as_ref().and_then(|reads| reads.iter().position(|(_, read, _)| *read == token));
        if let (Some(reads), Some(place)) = (reads, place) {
            reads.remove(place);
            self.reject(node, group, token, Rejection::Expired)?;
        }
        Ok(())
    }
}

/// Calls into a node's state machine, and turns an error or a panic into a violation.
pub(super) fn call_machine<T>(
    node: NodeId,
    call: impl FnOnce() -> Result<T, MachineError>,
) -> Result<T, Violation> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| Violation::new("machine", format!("{node}: {error}"))),
        Err(panic) => Err(Violation::new("panic", panic_text(&*panic))),
    }
}

pub(super) fn write_source(node: NodeId, source: Box<dyn SnapshotSource>) -> Result<Vec<u8>, Violation> {
    let mut bytes = Vec::new();
    let written = call_machine(node, || Ok(source.write_to(&mut bytes)))?;
    written
        .map_err(|error| Violation::new("machine", format!("{node} cannot write its snapshot: {error}")))?;
    Ok(bytes)
}
