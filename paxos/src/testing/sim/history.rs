//! The client-side oracles: they record requests and responses, and check that the log's order explains them.

use std::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use bytes::Bytes;

use super::oracle::{Check, Violation, ensure};
use crate::{
    core::{ChosenEntry, Command, Token, batch},
    recovery::poison::Skip,
    state_machine::ApplyCommand,
    support::SmallMap,
    types::{Ballot, Entry, EntryKind, Incarnation, NodeId, ProposalId, Slot},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Write(Bytes),
    Read,
    /// A read that may miss other nodes' writes of this age, in virtual time.
    BoundedRead(u64),
    /// A read that need not be linearizable.
    StaleRead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Open,
    Answered,
    /// The operation had no effect.
    Rejected,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) request: Request,
    pub(super) outcome: Outcome,
    /// The highest log position that any client had seen when the operation started. For a bounded read, the
    /// position that it must see.
    floor: u64,
}

/// All proposals with the same payload.
#[derive(Debug, Default)]
struct Proposals {
    tokens: Vec<Token>,
    rejected: usize,
    chosen: usize,
}

/// What every state machine must do at a chosen slot.
#[derive(Debug)]
struct Reference {
    commands: Vec<Command>,
    /// The number of commands up to and including this slot.
    position: u64,
    /// The ballot that the first replica reported with the entry.
    ballot: Option<Ballot>,
    /// The first replica that applied the slot, and its replies.
    replies: Option<(NodeId, Vec<Bytes>)>,
    /// The first replica whose run ended at the slot, and its digest.
    digest: Option<(NodeId, Option<u64>)>,
}

/// Checks I3, I8 and I10, and that each request takes effect at most once and completes exactly once.
#[derive(Debug, Default)]
pub(super) struct History {
    operations: BTreeMap<Token, Operation>,
    open: BTreeSet<Token>,
    proposals: BTreeMap<Bytes, Proposals>,
    slots: Vec<Reference>,
    /// For each node, its latest incarnation in the log and the last sequence number of that incarnation.
    origins: SmallMap<NodeId, (Incarnation, u64)>,
    last_of_origin: SmallMap<(NodeId, Incarnation), (u64, Token)>,
    answered: u64,
    /// Earlier values of `answered`, each with a time by which it was reached.
    answered_by: Vec<(u64, u64)>,
    /// The highest position that each incarnation has shown to a client, except in stale reads.
    answered_on: SmallMap<(NodeId, Incarnation), u64>,
    duplicates: u64,
    /// The command that the group has agreed to skip.
    skip: Option<Skip>,
}

impl History {
    pub(super) fn begin(
        &mut self,
        now: u64,
        token: Token,
        node: NodeId,
        incarnation: Incarnation,
        request: Request,
    ) {
        if let Request::Write(command) = &request {
            self.proposals.entry(command.clone()).or_default().tokens.push(token);
        }
        if self.answered_by.last().is_none_or(|(_, last)| *last < self.answered) {
            self.answered_by.push((now, self.answered));
        }
        let floor = if let Request::BoundedRead(age) = request {
            let old =
                self.answered_by.iter().rfind(|(time, _)| time + age < now).map(|(_, position)| *position);
            old.max(self.answered_on.get(&(node, incarnation)).copied()).unwrap_or_default()
        } else {
            self.answered
        };
        let operation = Operation { node, incarnation, request, outcome: Outcome::Open, floor };
        self.operations.insert(token, operation);
        self.open.insert(token);
    }

    pub(super) fn operation(&self, token: Token) -> Option<&Operation> {
        self.operations.get(&token)
    }

    /// The number of duplicate commands skipped so far.
    pub(super) const fn duplicates(&self) -> u64 {
        self.duplicates
    }

    /// The last slot passed to [`Self::decided`].
    pub(super) const fn upto(&self) -> Slot {
        Slot(self.slots.len() as u64)
    }

    /// The highest log position that any client has seen.
    pub(super) const fn answered(&self) -> u64 {
        self.answered
    }

    fn end(&mut self, token: Token, node: NodeId, outcome: Outcome) -> Result<&Operation, Violation> {
        let Some(operation) = self.operations.get_mut(&token) else {
            return Err(Violation::new(
                "exactly once",
                std::format!("{node} completes {token:?}, which was never started"),
            ));
        };
        ensure!(
            operation.outcome == Outcome::Open && operation.node == node,
            "exactly once",
            "{node} completes {token:?} as {outcome:?}, but it is {operation:?}"
        );
        operation.outcome = outcome;
        self.open.remove(&token);
        Ok(operation)
    }

    /// The outcome of every operation pending on a crashed node is unknown.
    pub(super) fn crashed(&mut self, node: NodeId) {
        let operations = &mut self.operations;
        self.open.retain(|token| match operations.get_mut(token) {
            Some(operation) if operation.node == node => {
                operation.outcome = Outcome::Unknown;
                false
            }
            _ => true,
        });
    }

    pub(super) fn unknown(&mut self, node: NodeId, token: Token) -> Check {
        let operation = self.end(token, node, Outcome::Unknown)?;
        ensure!(
            matches!(operation.request, Request::Write(_)),
            "exactly once",
            "the read {token:?} has an unknown outcome"
        );
        Ok(())
    }

    pub(super) fn rejected(&mut self, node: NodeId, token: Token) -> Check {
        let Request::Write(command) = self.end(token, node, Outcome::Rejected)?.request.clone() else {
            return Ok(());
        };
        let proposals = self.proposals.entry(command).or_default();
        proposals.rejected += 1;
        at_most_once(proposals, "rejected")
    }

    /// Records the next chosen entry, and computes the commands that every machine must apply for it.
    pub(super) fn decided(&mut self, entry: &Entry) -> Check {
        let slot = self.upto().next();
        let commands = match entry.kind {
            EntryKind::Commands => {
                let decoded = batch::decode(&entry.payload);
                ensure!(decoded.is_ok(), "I3", "slot {slot} holds a malformed batch");
                decoded.map_or_default(|batch| batch.commands)
            }
            EntryKind::Noop | EntryKind::Membership => Vec::new(),
        };
        let mut position = self.slots.last().map_or(0, |last| last.position);
        let mut fresh = Vec::new();
        for command in commands {
            if self.is_next(command.id) {
                position += 1;
                self.new_command(slot, position, &command)?;
                fresh.push(command);
            } else {
                self.duplicates += 1;
            }
        }
        self.slots.push(Reference { commands: fresh, position, ballot: None, replies: None, digest: None });
        Ok(())
    }

    /// A command takes effect only if it is next in sequence for the latest incarnation of the node that
    /// proposed it.
    fn is_next(&mut self, id: ProposalId) -> bool {
        let (incarnation, last) = self.origins.get(&id.node).copied().unwrap_or_default();
        let expected = if id.incarnation > incarnation { 1 } else { last + 1 };
        let next = id.incarnation >= incarnation && id.sequence == expected;
        if next {
            self.origins.insert(id.node, (id.incarnation, id.sequence));
        }
        next
    }

    fn new_command(&mut self, slot: Slot, position: u64, command: &Command) -> Check {
        let id = command.id;
        let Some(proposals) = self.proposals.get_mut(&command.payload) else {
            return Err(Violation::new(
                "I3",
                std::format!("slot {slot} holds a command that was never proposed"),
            ));
        };
        proposals.chosen += 1;
        at_most_once(proposals, "chosen")?;
        let operations = &self.operations;
        let of_origin = |token: &&Token| {
            operations
                .get(token)
                .is_some_and(|operation| operation.node == id.node && operation.incarnation == id.incarnation)
        };
        let Some(token) = proposals.tokens.iter().find(of_origin).copied() else {
            return Err(Violation::new("I3", std::format!("slot {slot} holds {id:?}, proposed elsewhere")));
        };
        if proposals.tokens.len() > 1 {
            return Ok(());
        }
        let floor = operations.get(&token).map_or(0, |operation| operation.floor);
        ensure!(
            position > floor,
            "I10",
            "{token:?} is command {position}, but began after {floor} was answered"
        );
        let origin = (id.node, id.incarnation);
        let last = self.last_of_origin.insert(origin, (id.sequence, token));
        ensure!(
            last.is_none_or(|(sequence, before)| sequence < id.sequence && before < token),
            "order",
            "{token:?} ({id:?}) is applied after {last:?} of the same node"
        );
        Ok(())
    }

    /// The commands to apply at a chosen slot.
    pub(super) fn commands(&self, slot: Slot) -> &[Command] {
        self.slot(slot).map_or(&[], |reference| &reference.commands)
    }

    fn slot(&self, slot: Slot) -> Option<&Reference> {
        let index = usize::try_from(slot.0.checked_sub(1)?).ok()?;
        self.slots.get(index)
    }

    /// The number of commands up to and including this slot.
    pub(super) fn position(&self, slot: Slot) -> u64 {
        self.slot(slot).map_or(0, |reference| reference.position)
    }

    fn slot_mut(&mut self, node: NodeId, slot: Slot) -> Result<&mut Reference, Violation> {
        let index = slot.0.checked_sub(1).and_then(|index| usize::try_from(index).ok());
        let reference = index.and_then(|index| self.slots.get_mut(index));
        reference.ok_or_else(|| {
            Violation::new("I4", std::format!("{node} applies slot {slot}, which is not chosen"))
        })
    }

    /// I4: checks an entry that a replica passes to its host.
    pub(super) fn emitted(&mut self, node: NodeId, chosen: &ChosenEntry) -> Check {
        let slot = chosen.slot;
        let ballot = chosen.ballot;
        let reference = self.slot_mut(node, slot)?;
        let same = chosen.commands.iter().map(|command| &command.command).eq(&reference.commands);
        ensure!(same, "I4", "{node} applies commands at slot {slot} that differ from the chosen ones");
        let first = *reference.ballot.get_or_insert(ballot);
        ensure!(
            first == ballot,
            "I8",
            "{node} applies slot {slot} with ballot {ballot}, another with {first}"
        );
        Ok(())
    }

    pub(super) const fn decided_skip(&self) -> Option<Skip> {
        self.skip
    }

    /// From now on, no machine may apply this command.
    pub(super) const fn skip(&mut self, skip: Skip) {
        self.skip = Some(skip);
    }

    /// What a machine must be given for a slot that a replica has emitted.
    pub(super) fn to_apply(&self, slot: Slot) -> impl Iterator<Item = ApplyCommand> {
        let ballot = self.slot(slot).and_then(|reference| reference.ballot).unwrap_or_default();
        let kept = move |command: &&Command| self.skip != Some(Skip { slot, command: command.id });
        let commands = self.commands(slot).iter().filter(kept);
        commands.map(move |command| ApplyCommand {
            slot,
            ballot,
            id: command.id,
            payload: command.payload.clone(),
        })
    }

    /// The first replica that applied a slot, and its replies.
    pub(super) fn first_replies(
        &mut self,
        node: NodeId,
        slot: Slot,
        replies: &[Bytes],
    ) -> Result<&(NodeId, Vec<Bytes>), Violation> {
        Ok(self.slot_mut(node, slot)?.replies.get_or_insert_with(|| (node, replies.to_vec())))
    }

    /// The first replica whose run ended at a slot, and its digest.
    pub(super) fn first_digest(
        &mut self,
        node: NodeId,
        slot: Slot,
        digest: Option<u64>,
    ) -> Result<(NodeId, Option<u64>), Violation> {
        Ok(*self.slot_mut(node, slot)?.digest.get_or_insert((node, digest)))
    }

    /// All commands up to this slot, in order.
    pub(super) fn log(&self, upto: Slot) -> Vec<ApplyCommand> {
        (1..=upto.0).flat_map(|slot| self.to_apply(Slot(slot))).collect()
    }

    /// I4: a snapshot's slot must be chosen. Returns whether the digest matches the replicas that applied
    /// that slot.
    pub(super) fn restored(&self, node: NodeId, upto: Slot, digest: Option<u64>) -> Result<bool, Violation> {
        let Some(reference) = self.slot(upto) else {
            return Err(Violation::new(
                "I4",
                std::format!("{node} restores a snapshot of slot {upto}, which is not chosen"),
            ));
        };
        Ok(reference.digest.is_none_or(|(_, first)| first == digest))
    }

    /// Records the reply to a command.
    pub(super) fn write_answered(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        token: Token,
        command: &ApplyCommand,
    ) -> Check {
        let earlier =
            self.commands(command.slot).iter().take_while(|earlier| earlier.id != command.id).count();
        let position = self.position(command.slot.previous()) + earlier as u64 + 1;
        let operation = self.end(token, node, Outcome::Answered)?;
        ensure!(
            operation.request == Request::Write(command.payload.clone()),
            "exactly once",
            "{token:?} gets the reply of another command"
        );
        ensure!(
            command.id.node == node
                && command.id.incarnation == incarnation
                && operation.incarnation == incarnation,
            "exactly once",
            "{token:?} gets the reply of a command of another incarnation"
        );
        self.note_answer(node, incarnation, position);
        Ok(())
    }

    fn note_answer(&mut self, node: NodeId, incarnation: Incarnation, position: u64) {
        self.answered = self.answered.max(position);
        let own = self.answered_on.entry((node, incarnation)).or_default();
        *own = position.max(*own);
    }

    /// A proposer has learned that the group skipped its command.
    pub(super) fn skipped(&mut self, node: NodeId, token: Token) -> Check {
        let skipped =
            self.skip.and_then(|skip| self.commands(skip.slot).iter().find(|it| it.id == skip.command));
        let skipped = skipped.map(|command| Request::Write(command.payload.clone()));
        let operation = self.end(token, node, Outcome::Rejected)?;
        ensure!(
            skipped.as_ref() == Some(&operation.request),
            "poison",
            "{token:?} is reported as skipped, but was not"
        );
        Ok(())
    }

    pub(super) fn stale_read_answered(&mut self, node: NodeId, token: Token) -> Check {
        self.end(token, node, Outcome::Answered).map(drop)
    }

    /// Records the answer to a read, from a machine that has applied the log up to `applied`.
    pub(super) fn read_answered(&mut self, node: NodeId, token: Token, applied: Slot) -> Check {
        let position = self.position(applied);
        let operation = self.end(token, node, Outcome::Answered)?;
        ensure!(
            position >= operation.floor,
            "I10",
            "{node} answers {token:?} from position {position}, but it began after {} was answered",
            operation.floor
        );
        let incarnation = operation.incarnation;
        self.note_answer(node, incarnation, position);
        Ok(())
    }
}

/// A proposal is chosen at most once, and never if it was rejected.
fn at_most_once(proposals: &Proposals, what: &str) -> Check {
    ensure!(
        proposals.chosen + proposals.rejected <= proposals.tokens.len(),
        "exactly once",
        "a command is {what}, but of {} proposals {} were rejected and {} chosen: {:?}",
        proposals.tokens.len(),
        proposals.rejected,
        proposals.chosen,
        proposals.tokens
    );
    Ok(())
}
