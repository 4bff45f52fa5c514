//! Handing chosen entries to the state machine: in order, without gaps, and each command once.

use alloc::{string::ToString, vec::Vec};

use super::{
    Base,
    alarm::Alarm,
    audit::History,
    batch,
    io::{ChosenCommand, ChosenEntry, Output, Token},
    report::Checkpoint,
};
use crate::snapshot::{Origins, SnapshotHeader};
use crate::types::{Accepted, Ballot, EntryKind, GroupId, NodeId, ProposalId, Slot};

/// How far the state machine is.
#[derive(Clone, Debug, Hash)]
pub(super) struct Applying {
    /// Which command of each node comes next; others are copies.
    origins: Origins,
    /// The running hash over all that was handed out.
    pub(super) history: History,
    /// The store has lost an entry, or holds an impossible one: nothing more is applied.
    is_stuck: bool,
    /// The state machine is being restored.
    is_held: bool,
    /// The other nodes whose users wait for commands that this leader has applied.
    awaited_at: Vec<NodeId>,
}

impl Applying {
    /// Starts from this snapshot, or from the beginning of the log.
    pub(super) fn new(group: GroupId, SnapshotHeader { upto, origins, hash, .. }: SnapshotHeader) -> Self {
        let hash = if upto == Slot::ZERO { super::hash::begin(group) } else { hash };
        let history = History::after(Checkpoint { slot: upto, hash });
        Self { origins, history, is_stuck: false, is_held: false, awaited_at: Vec::new() }
    }

    pub(super) const fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Other nodes where users wait for what was applied since the last call.
    pub(super) fn take_awaited(&mut self) -> impl Iterator<Item = NodeId> {
        self.awaited_at.drain(..)
    }

    /// The last entry handed to the state machine.
    pub(super) const fn applied(&self) -> Slot {
        self.history.latest().slot
    }

    pub(super) const fn origins(&self) -> &Origins {
        &self.origins
    }

    pub(super) const fn may_apply(&self) -> bool {
        !self.is_stuck && !self.is_held
    }

    /// Goes on from a snapshot.
    pub(super) fn install(&mut self, upto: Slot, origins: Origins, hash: u64) {
        self.origins = origins;
        self.history = History::after(Checkpoint { slot: upto, hash });
    }
}

impl Base {
    /// Hands out the entry of the next slot, which is chosen. False if it cannot be.
    pub(super) fn apply(&mut self, slot: Slot, accepted: &Accepted) -> bool {
        let mut chosen = ChosenEntry { slot, ballot: Ballot::ZERO, commands: Vec::new() };
        let without_token = |command| ChosenCommand { command, token: None };
        match accepted.entry.kind {
            EntryKind::Noop => {}
            EntryKind::Membership => self.log.forget_memberships_below(slot),
            EntryKind::Commands => match batch::decode_as(&accepted.entry.payload, without_token) {
                Ok((ballot, mut commands)) => {
                    if commands.iter().any(|chosen| self.is_forged(chosen.command.id)) {
                        self.stop_applying(Alarm::LifeReused { slot });
                        return false;
                    }
                    commands.retain_mut(|chosen| {
                        let counts = self.applying.origins.admit(chosen.command.id);
                        if counts {
                            chosen.token = self.waiting_user(chosen.command.id);
                        }
                        counts
                    });
                    (chosen.ballot, chosen.commands) = (ballot, commands);
                }
                Err(error) => self.alarm(Alarm::Malformed { slot, detail: error.to_string() }),
            },
        }
        // Own commands that are done make room for others on the way to the leader, and a node that leaves waits for the
        // last of them.
        let makes_room = !self.leads() && self.requests.proposals.has_unforwarded();
        self.unsettled |= makes_room || self.requests.is_draining();
        self.applying.history.add(slot, &accepted.entry, chosen.commands.len());
        self.outputs.push_back(Output::Apply(chosen));
        true
    }

    /// Nothing can be applied any more, for this reason.
    pub(super) fn stop_applying(&mut self, why: Alarm) {
        self.applying.is_stuck = true;
        self.alarm(why);
    }

    /// Whether this is a command of this node's present life that it never proposed.
    fn is_forged(&self, id: ProposalId) -> bool {
        let own = id.node == self.identity.node && id.incarnation == self.incarnation;
        own && id.sequence >= self.requests.proposals.end()
    }

    /// The user of this node who waits for this command, if any.
    fn waiting_user(&mut self, id: ProposalId) -> Option<Token> {
        if id.node != self.identity.node {
            if self.leads() && !self.applying.awaited_at.contains(&id.node) {
                self.applying.awaited_at.push(id.node);
            }
            return None;
        }
        if id.incarnation == self.incarnation { self.requests.proposals.applied(id.sequence) } else { None }
    }

    /// Which command of each node comes next when everything up to `upto` is applied; `None` while part of that is not in
    /// memory.
    pub(super) fn origins_upto(&self, upto: Slot) -> Option<Origins> {
        let from = self.applying.applied().next();
        if from < self.log.first_in_memory() {
            return None;
        }
        let mut origins = self.applying.origins.clone();
        for (_, accepted) in self.log.from(from).take_while(|(slot, _)| *slot <= upto) {
            if accepted.entry.kind == EntryKind::Commands
                && let Ok(batch) = batch::decode(&accepted.entry.payload)
            {
                for command in batch.commands {
                    origins.admit(command.id);
                }
            }
        }
        Some(origins)
    }
}
