//! Keeps a group from running on state that its log did not produce.
//!
//! Every slot in the machine's initial state must have been chosen before the group started on this node. It
//! therefore cannot contain a command proposed since then, or lie above a read index. The same limit holds for
//! what earlier incarnations have applied, so the first read index also goes to the poison guard.

use std::format;

use super::{any_machine::AnyMachine, context::Context, end::End, io::Io};
use crate::{
    core::{Input, Output, Token},
    recovery::state::BOOTSTRAP_ADVICE,
    types::{Slot, Time},
};

/// The part of the machine's initial state that the log has not confirmed yet.
pub(super) struct Unconfirmed {
    /// The machine's slot at the start, if that was above everything known to be chosen; otherwise zero.
    slot: Slot,
    is_guard_waiting: bool,
    probe: Probe,
}

/// The host's own request for a read index. It checks a machine that does not record which log it came from
/// (its provenance), even if no user ever reads from this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Probe {
    Due(Time),
    Pending(Token),
    Unneeded,
}

impl Unconfirmed {
    pub(super) fn new(machine: &mut dyn AnyMachine, chosen: Slot, is_guard_waiting: bool, now: Time) -> Self {
        let slot = Some(machine.reaches()).filter(|reaches| *reaches > chosen).unwrap_or_default();
        let needs_probe = is_guard_waiting || (slot > Slot::ZERO && machine.persistent().is_none());
        Self { slot, is_guard_waiting, probe: if needs_probe { Probe::Due(now) } else { Probe::Unneeded } }
    }

    pub(super) const fn slot(&self) -> Slot {
        self.slot
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        if let Probe::Due(at) = self.probe { Some(at) } else { None }
    }

    /// Starts the probe if it is due. No leader would answer a node that has left.
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        match self.probe {
            Probe::Due(_) if cx.group.has_left() => self.probe = Probe::Unneeded,
            // Without forwarding, each rejected attempt would only wake a quiesced follower.
            Probe::Due(_) if self.slot == Slot::ZERO && !cx.group.settings.replica.forward => {
                self.probe = Probe::Unneeded;
            }
            Probe::Pending(token) if cx.group.has_left() => cx.step(Input::Cancel { token }),
            Probe::Due(at) if at <= cx.now => {
                let token = cx.waiting.next_token();
                self.probe = Probe::Pending(token);
                cx.step(Input::Read { token });
            }
            _ => {}
        }
    }

    /// Halts the group if `output` shows that the initial state came from another log.
    pub(super) fn check<I: Io>(&mut self, cx: &Context<'_, I>, output: &Output) -> Result<(), End> {
        if self.slot == Slot::ZERO && !self.is_guard_waiting {
            return Ok(());
        }
        match output {
            Output::Apply(entry)
                if entry.slot <= self.slot
                    && entry.commands.iter().any(|command| command.token.is_some()) =>
            {
                return Err(self.reject(cx));
            }
            Output::ReadReady { slot, .. } if *slot < self.slot => return Err(self.reject(cx)),
            Output::ReadReady { slot, .. } => {
                if core::mem::take(&mut self.is_guard_waiting) {
                    cx.group.guard.note_read_index(*slot);
                }
                self.probe = Probe::Unneeded;
            }
            Output::Rejected { token, .. } if self.probe == Probe::Pending(*token) => {
                self.probe = Probe::Due(cx.now.plus(cx.group.settings.replica.election_timeout));
            }
            _ => {}
        }
        Ok(())
    }

    /// Halts the group if the peers have shown that it never reached the slot of a distrusted database.
    pub(super) fn check_peers<I: Io>(&self, cx: &Context<'_, I>) -> Result<(), End> {
        if cx.replica.is_state_foreign() { Err(self.reject(cx)) } else { Ok(()) }
    }

    #[cold]
    fn reject<I: Io>(&self, cx: &Context<'_, I>) -> End {
        End::Stuck(format!(
            "the state machine started at slot {}, which the log of group {} had not reached: its database \
             was written from another log. {BOOTSTRAP_ADVICE}",
            self.slot, cx.group.id
        ))
    }
}
