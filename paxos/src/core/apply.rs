//! Delivers chosen entries to the state machine in slot order, without gaps, and each command exactly once.

use alloc::{string::ToString, vec::Vec};

use super::{
    Base,
    alarm::Alarm,
    audit::History,
    batch::{Run, Runs},
    io::{ChosenCommand, ChosenEntry, Output},
    report::{DurableState, LogHash},
};
use crate::snapshot::{Origins, SnapshotHeader};
use crate::types::{Accepted, Ballot, EntryKind, GroupId, NodeId, Slot};

/// The progress of the state machine.
#[derive(Clone, Debug, Hash)]
pub(super) struct Applying {
    /// The next expected sequence number of each proposing node. A command with any other number is skipped.
    origins: Origins,
    /// The running hash of all applied entries.
    pub(super) history: History,
    /// An entry is missing from storage or reveals a reused incarnation number, so applying has stopped
    /// permanently.
    is_stuck: bool,
    /// Applying is suspended while the state machine is restored.
    is_held: bool,
    /// See [`Replica::apply_after_first_write`](super::Replica::apply_after_first_write).
    pub(super) needs_log: bool,
    /// The state machine's database shows that an earlier incarnation applied the slots up to this one.
    pub(super) applied_earlier: Slot,
    /// On a leader: the peers whose clients are waiting for commands that have just been applied here.
    awaited_at: Vec<NodeId>,
}

impl Applying {
    /// Starts after the given snapshot, or at the start of the log if its `upto` is zero.
    pub(super) fn new(group: GroupId, SnapshotHeader { upto, origins, hash, .. }: SnapshotHeader) -> Self {
        let hash = if upto == Slot::ZERO { super::hash::begin(group) } else { hash };
        let history = History::after(LogHash { slot: upto, hash });
        Self {
            origins,
            history,
            is_stuck: false,
            is_held: false,
            needs_log: false,
            applied_earlier: Slot::ZERO,
            awaited_at: Vec::new(),
        }
    }

    pub(super) const fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    #[cfg(feature = "runtime")]
    pub(super) const fn is_held(&self) -> bool {
        self.is_held
    }

    /// Drains the peers whose clients are waiting for commands applied since the last call.
    pub(super) fn take_awaited(&mut self) -> impl Iterator<Item = NodeId> {
        self.awaited_at.drain(..)
    }

    /// The slot of the last entry passed to the state machine.
    pub(super) const fn applied(&self) -> Slot {
        self.history.latest().slot
    }

    pub(super) const fn origins(&self) -> &Origins {
        &self.origins
    }

    pub(super) const fn may_apply(&self) -> bool {
        !self.is_stuck && !self.is_held
    }

    /// Resumes from an installed snapshot.
    pub(super) fn install(&mut self, upto: Slot, origins: Origins, hash: u64) {
        self.origins = origins;
        self.history = History::after(LogHash { slot: upto, hash });
    }
}

impl Base {
    /// Whether applying waits because the store still holds nothing of this group.
    pub(super) fn awaits_first_write(&self) -> bool {
        self.applying.needs_log && self.log.holds() == DurableState::default()
    }

    /// Emits the chosen entry at `slot`, which must follow the applied index. Returns false if applying has
    /// to stop.
    pub(super) fn apply(&mut self, slot: Slot, accepted: &Accepted) -> bool {
        let mut chosen = ChosenEntry { slot, ballot: Ballot::ZERO, commands: Vec::new() };
        match accepted.entry.kind {
            EntryKind::Noop => {}
            EntryKind::Membership => self.log.forget_memberships_below(slot),
            EntryKind::Commands => match Runs::parse(&accepted.entry.payload) {
                Ok((ballot, runs)) => {
                    if runs.clone().any(|run| self.is_forged(&run)) {
                        self.stop_applying(Alarm::LifeReused { slot });
                        return false;
                    }
                    chosen.ballot = ballot;
                    chosen.commands = Vec::with_capacity(runs.commands);
                    runs.for_each(|run| self.apply_run(run, &mut chosen.commands));
                }
                Err(error) => self.alarm(Alarm::Malformed { slot, detail: error.to_string() }),
            },
        }
        // Applying a local command frees forwarding capacity, and may complete a drain.
        let frees_window = !self.leads() && self.requests.proposals.has_unforwarded();
        self.needs_flush |= frees_window || self.requests.is_draining();
        self.applying.history.add(slot, &accepted.entry, chosen.commands.len());
        self.observer.on_applied(&chosen);
        self.outputs.push_back(Output::Apply(chosen));
        true
    }

    /// Stops applying permanently and raises the alarm.
    pub(super) fn stop_applying(&mut self, why: Alarm) {
        self.applying.is_stuck = true;
        self.alarm(why);
    }

    /// Whether `run` names this incarnation of this node as its origin.
    fn is_own(&self, run: &Run<'_>) -> bool {
        run.first.node == self.identity.node && run.first.incarnation == self.incarnation
    }

    /// Whether `run` comes from this node, with an id that this incarnation has yet to reach. The group would
    /// skip this incarnation's commands as duplicates.
    fn is_forged(&self, run: &Run<'_>) -> bool {
        run.first.node == self.identity.node
            && (run.first.incarnation, run.last) >= (self.incarnation, self.requests.proposals.end())
    }

    /// Appends the commands of `run` to `chosen`, skipping duplicates. If a local client is waiting for a
    /// command, its token is attached.
    fn apply_run(&mut self, run: Run<'_>, chosen: &mut Vec<ChosenCommand>) {
        let Some(duplicates) = self.applying.origins.admit_run(run.first, run.last) else { return };
        let origin = run.first.node;
        let is_own = self.is_own(&run);
        let before = chosen.len();
        chosen.extend(run.commands().map(|command| ChosenCommand { command, token: None }));
        if duplicates > 0 {
            chosen.drain(before..before + duplicates as usize);
        }
        if is_own {
            for ChosenCommand { command, token } in &mut chosen[before..] {
                *token = self.requests.proposals.applied(command.id.sequence);
            }
        } else if origin != self.identity.node && self.leads() && !self.applying.awaited_at.contains(&origin)
        {
            self.applying.awaited_at.push(origin);
        }
    }

    /// The `origins` that will result from applying the log up to `upto`. Returns `None` if some of those
    /// entries are not in memory.
    pub(super) fn origins_upto(&self, upto: Slot) -> Option<Origins> {
        let from = self.applying.applied().next();
        if from < self.log.first_in_memory() {
            return None;
        }
        let mut origins = self.applying.origins.clone();
        for (_, accepted) in self.log.from(from).take_while(|(slot, _)| *slot <= upto) {
            if accepted.entry.kind == EntryKind::Commands
                && let Ok((_, runs)) = Runs::parse(&accepted.entry.payload)
            {
                for run in runs {
                    origins.admit_run(run.first, run.last);
                }
            }
        }
        Some(origins)
    }
}
