//! A run of chosen entries. Violations of the contract of [`StateMachine::apply`] are detected here.

use std::{boxed::Box, format, mem, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{any_machine::AnyMachine, poison::Guard};
use crate::{
    core::{ChosenEntry, Command, Token},
    planted::{self, Bug},
    recovery::poison::{Cause, scope},
    state_machine::{ApplyCommand, Chosen, FaultKind, MachineError, StateMachine, packing::Packing},
    support::unwind::caught,
    types::{Slot, Time},
};

/// The number of commands at which a run is full. Entries are never split. A large backlog becomes several
/// runs, so that other work can happen between them.
const RUN_COMMANDS: usize = 256;
/// Likewise their size. Large commands often have large replies, which a machine holds until the run ends.
const RUN_BYTES: usize = 16 << 20;

/// The memory overhead of a pending command, excluding its payload.
pub(super) const COMMAND_BYTES: usize = size_of::<ApplyCommand>() + size_of::<Option<Token>>();

/// Chosen entries that are applied together.
#[derive(Default)]
pub(crate) struct Run {
    /// After the run the machine has applied all slots up to this one.
    pub(crate) upto: Slot,
    pub(crate) commands: Vec<ApplyCommand>,
    /// For each command, its proposal's token if it was proposed on this node.
    pub(super) tokens: Vec<Option<Token>>,
    /// One for each command, once it is applied.
    pub(crate) replies: Vec<Bytes>,
    /// The machine predicted that the run may be slow, so its duration says nothing about other runs.
    pub(super) is_declared_slow: bool,
    /// The commands that were removed because the group has skipped them.
    skipped: Vec<ApplyCommand>,
    bytes: usize,
    /// How many commands the packs hold, apart from the first of each.
    packed: usize,
}

/// An applied run and the returned machine, or the machine's error.
pub(crate) struct Applied {
    pub(super) machine: Result<Box<dyn AnyMachine>, MachineError>,
    /// Set if the run has failed, but the machine can be restored.
    pub(super) damage: Option<MachineError>,
    pub(super) run: Run,
    pub(super) began: Time,
}

impl Run {
    /// The number of commands, including those in packs.
    pub(crate) const fn count(&self) -> usize {
        self.commands.len() + self.packed
    }

    pub(super) const fn is_full(&self) -> bool {
        self.count() >= RUN_COMMANDS || self.bytes >= RUN_BYTES
    }

    /// The memory that the commands take.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an entry, and returns by how many bytes the run has grown.
    pub(super) fn push(&mut self, entry: ChosenEntry, packing: Packing) -> usize {
        let before = self.bytes;
        self.upto = entry.slot;
        for chosen in entry.commands {
            let Command { id, payload } = chosen.command;
            self.add(
                ApplyCommand { slot: entry.slot, ballot: entry.ballot, id, payload },
                chosen.token,
                packing,
            );
        }
        self.bytes - before
    }

    #[inline]
    fn add(&mut self, command: ApplyCommand, token: Option<Token>, packing: Packing) {
        self.bytes += COMMAND_BYTES + command.payload.len();
        self.packed += packing.count(&command) - 1;
        self.tokens.push(token);
        self.commands.push(command);
    }

    /// Empties a finished run, but keeps its allocations.
    pub(super) fn clear(&mut self) {
        self.commands.clear();
        self.tokens.clear();
        self.replies.clear();
        self.bytes = 0;
        self.packed = 0;
    }

    /// Removes and returns the part of the run after slot `upto`.
    pub(super) fn split_after(&mut self, upto: Slot, packing: Packing) -> Self {
        let whole = mem::replace(self, Self { upto, ..Self::default() });
        let mut later = Self { upto: whole.upto, ..Self::default() };
        for (command, token) in whole.commands.into_iter().zip(whole.tokens) {
            let part = if command.slot <= upto { &mut *self } else { &mut later };
            part.add(command, token, packing);
        }
        later
    }

    /// Replaces each pack with its commands, and returns the tokens of the packs that were proposed on this node.
    pub(super) fn unpack(&mut self, packing: Packing) -> Vec<Token> {
        let packed = mem::replace(self, Self { upto: self.upto, ..Self::default() });
        let mut tokens = Vec::new();
        for (command, mut token) in packed.commands.into_iter().zip(packed.tokens) {
            tokens.extend(token.take_if(|_| packing.count(&command) > 1));
            packing.unpack([command]).into_iter().for_each(|command| self.add(command, token, packing));
        }
        tokens
    }

    /// Removes the `skipped` commands, and returns the tokens of those that were proposed on this node.
    pub(super) fn skip(&mut self, skipped: Vec<ApplyCommand>) -> Vec<Token> {
        let mut tokens = Vec::new();
        let is_skipped = |command: &_| skipped.contains(command) || planted::is(Bug::SkipDropsNeighbors);
        while let Some(at) = self.commands.iter().position(is_skipped) {
            self.commands.remove(at);
            tokens.extend(self.tokens.remove(at));
        }
        self.skipped = skipped;
        tokens
    }

    /// Applies the run, which `guard` has admitted. A machine that fails is dropped, because it must not be
    /// called again.
    pub(super) fn apply(
        mut self,
        mut machine: Box<dyn AnyMachine>,
        guard: &Arc<Guard>,
        began: Time,
    ) -> Applied {
        let chosen = Chosen { upto: self.upto, commands: &self.commands };
        let mut apply = || apply_checked(&mut *machine, chosen, &mut self.replies);
        let applied = guard.apply(chosen.commands, self.is_declared_slow, || {
            if self.skipped.is_empty() {
                apply()
            } else {
                scope::with_skipped(mem::take(&mut self.skipped), apply)
            }
        });
        let machine = match applied {
            Ok(()) => Ok(machine),
            Err(error) if error.kind == FaultKind::Damaged => {
                return Applied { machine: Ok(machine), damage: Some(error), run: self, began };
            }
            Err(error) => {
                let _ = caught("dropping the state machine panicked", || drop(machine));
                Err(error)
            }
        };
        Applied { machine, damage: None, run: self, began }
    }
}

fn apply_checked(
    machine: &mut dyn StateMachine,
    chosen: Chosen<'_>,
    replies: &mut Vec<Bytes>,
) -> Result<(), (Cause, MachineError)> {
    replies.reserve(chosen.commands.len());
    let apply = || machine.apply(chosen, replies).map(|()| machine.applied());
    let applied = caught("apply panicked", apply).map_err(|why| (Cause::Panic, MachineError::new(why)))?;
    let applied = applied.map_err(|error| (Cause::Error, error))?;
    let replies = replies.len();
    let commands = chosen.commands.len();
    let upto = chosen.upto;
    let breach = if replies != commands {
        format!("apply pushed {replies} replies for {commands} commands; it must push exactly one for each")
    } else if applied != upto {
        format!("applied() is {applied} after a run up to slot {upto}; it must be that slot")
    } else {
        return Ok(());
    };
    Err((Cause::Error, MachineError::new(breach)))
}
