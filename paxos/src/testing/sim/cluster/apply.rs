//! The state machines of simulated nodes: what is applied, and what they answer.

use core::fmt::Write;
use std::{
    boxed::Box,
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::{Cluster, Group, story::differing_answer};
use crate::{
    core::{ChosenEntry, Rejection, Token},
    state_machine::{ApplyCommand, Chosen, MachineError, SnapshotSource, StateMachine},
    testing::sim::{
        coverage::Event as Sometimes,
        faults::Fault,
        machine::{What, Workload},
        oracle::{Violation, ensure},
        panic_text,
    },
    types::{Ballot, NodeId, Slot},
};

type Check = Result<(), Violation>;

impl<W: Workload> Cluster<'_, W> {
    pub(super) fn apply(&mut self, node: usize, group: usize, chosen: &ChosenEntry) -> Check {
        let (id, incarnation) = (self.nodes[node].id, self.life_of(node));
        let Some(life) = self.nodes[node].seat_mut(group) else {
            return Ok(());
        };
        ensure!(
            chosen.slot == life.applied.next(),
            "I4",
            "{id} applies slot {} after {}",
            chosen.slot,
            life.applied
        );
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
        let applied = call_machine(id, || life.machine.apply(run, &mut replies));
        let workload = self.workload;
        let context = |mut violation: Violation| {
            // The command after the last one that was answered.
            let command =
                commands.get(replies.len()).map(|command| workload.show(What::Command, &command.payload));
            let command = command.unwrap_or_else(|| String::from("all commands"));
            let _ = write!(violation.detail, "\n    {id} was at slot {}, applying {command}", chosen.slot);
            violation
        };
        applied.map_err(context)?;
        life.applied = chosen.slot;
        ensure!(
            replies.len() == commands.len() && life.machine.applied() == chosen.slot,
            "machine",
            "{id}: {} replies to {} commands, applied {} instead of {}",
            replies.len(),
            commands.len(),
            life.machine.applied(),
            chosen.slot
        );
        if self.nodes[node].altered {
            return Ok(());
        }
        self.agrees(node, group, chosen, &replies)?;
        self.audit(group, chosen, &replies)?;
        for (offset, command) in chosen.commands.iter().enumerate() {
            self.coverage.meet_if(command.command.payload.is_empty(), Sometimes::EmptyCommand);
            if let Some(token) = command.token {
                self.groups[group].history.write_answered(id, incarnation, token, chosen.slot, offset)?;
                self.script_hears(token, Some(&replies[offset]));
                self.client_hears(token, None);
            }
        }
        self.swap_snapshot(node, group)?;
        self.answer_reads(node, group)
    }

    /// The first replica that applies a slot shows it to the group's auditor: all others do the same.
    fn audit(&mut self, group: usize, chosen: &ChosenEntry, replies: &[Bytes]) -> Check {
        let workload = self.workload;
        let Group { auditor, audited, .. } = &mut self.groups[group];
        let Some(auditor) = auditor.as_mut().filter(|_| chosen.slot > *audited) else {
            return Ok(());
        };
        *audited = chosen.slot;
        let complaint = chosen.commands.iter().zip(replies).find_map(|(command, reply)| {
            let command = &command.command.payload;
            let detail = auditor.applied(command, reply).err()?;
            let (command, reply) = (workload.show(What::Command, command), workload.show(What::Reply, reply));
            let slot = chosen.slot;
            let detail =
                format!("slot {slot}: {detail}\n    the command:  {command}\n    its reply:    {reply}");
            Some(Violation::new(auditor.name(), detail))
        });
        complaint.map_or(Ok(()), |violation| {
            self.record.disputed = Some((group, chosen.slot));
            Err(violation)
        })
    }

    /// Replaces a machine by a copy restored from its snapshot: nothing may differ afterwards.
    fn swap_snapshot(&mut self, node: usize, group: usize) -> Check {
        if !self.plan.faults.has(Fault::SnapshotSwap) || !self.random.chance(5) {
            return Ok(());
        }
        self.coverage.meet(Sometimes::SnapshotSwapped);
        let (id, workload) = (self.nodes[node].id, self.workload);
        let mut copy = workload.machine();
        let Some(life) = self.nodes[node].seat_mut(group) else {
            return Ok(());
        };
        let bytes = write_source(id, call_machine(id, || life.machine.snapshot())?)?;
        call_machine(id, || copy.restore(life.applied, &mut &bytes[..]))?;
        let applied = life.applied;
        let difference = if copy.applied() != applied {
            Some(format!("it says that it has applied {}", copy.applied()))
        } else if copy.digest() == life.machine.digest() {
            differing_answer(workload, &life.machine, &copy)
        } else {
            Some("its digest is another one".into())
        };
        life.machine = copy;
        life.snapshot = applied;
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
        let Some(life) = self.nodes[node].seat_mut(group) else {
            return Ok(());
        };
        self.coverage.meet_if(slot > life.applied, Sometimes::ReadWaited);
        life.reads.push((slot, token, lease));
        self.answer_reads(node, group)
    }

    pub(super) fn answer_reads(&mut self, node: usize, group: usize) -> Check {
        let id = self.nodes[node].id;
        let leads = self.nodes[node].leads(group);
        let Some(life) = self.nodes[node].seat_mut(group) else {
            return Ok(());
        };
        if life.reads.is_empty() {
            return Ok(());
        }
        let applied = life.applied;
        let ready = |(slot, ..): &mut (Slot, Token, Option<Ballot>)| *slot <= applied;
        let ready: Vec<(Slot, Token, Option<Ballot>)> = life.reads.extract_if(.., ready).collect();
        for (_, token, lease) in ready {
            let query = self.workload.query(&mut self.random);
            let Some(life) = self.nodes[node].seat(group) else {
                return Ok(());
            };
            call_machine(id, || Ok(life.machine.query(query)))?;
            if let Some(ballot) = lease {
                self.queried_by_lease(node, group, token, (applied, ballot))?;
                continue;
            }
            self.groups[group].history.read_answered(id, token, applied)?;
            self.coverage.meet_if(!leads, Sometimes::ReadOnFollower);
            self.client_hears(token, None);
        }
        Ok(())
    }

    /// The user of a read that is ready, but waits for its slot, waits no longer.
    pub(super) fn give_up_parked(&mut self, node: usize, group: usize, token: Token) -> Check {
        let reads = self.nodes[node].seat_mut(group).map(|life| &mut life.reads);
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
    written.map_err(|error| Violation::new("machine", format!("{node} cannot write its snapshot: {error}")))?;
    Ok(bytes)
}
