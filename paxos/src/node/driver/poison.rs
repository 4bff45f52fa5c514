//! Pauses the state machine before a poison command, and resumes it.

use std::{string::String, sync::Arc, time::Duration, vec::Vec};

use super::Driver;
use crate::{
    error::ProposeError,
    node::{
        Group,
        event::Event,
        machine::Run,
        poison::Admission,
        request::{Read, UserRequest},
        waiting::Waiter,
    },
    poison::Skip,
    snapshot::SnapshotError,
    state_machine::ApplyCommand,
};

impl Driver {
    /// Returns the part of `run` that may be applied now. The rest goes back into the machine's queue.
    pub(super) fn admit(&mut self, mut run: Run) -> Option<Run> {
        loop {
            match self.shared.guard.admit(self.machine.applied().next(), run.upto, &run.commands) {
                Admission::Apply { skipped } if skipped.is_empty() => return Some(run),
                Admission::Apply { skipped } => return Some(self.without(run, skipped)),
                Admission::Split(upto) => self.machine.put_back(run.split_after(upto)),
                Admission::Pause(limit) => {
                    self.machine.put_back(run);
                    self.pause(limit);
                    return None;
                }
            }
        }
    }

    fn without(&mut self, mut run: Run, skipped: Vec<ApplyCommand>) -> Run {
        for token in run.skip(skipped) {
            if let Some(Waiter::Proposal { reply, .. }) = self.waiting.remove(token, &self.shared.admissions)
            {
                reply.send(Err(ProposeError::Skipped));
            }
        }
        run
    }

    fn pause(&mut self, limit: Option<Duration>) {
        self.machine.is_paused = true;
        self.refreshed = None;
        self.shared.metrics.alarms.increment();
        self.shared.metrics.halted.set(1);
        let why = self.shared.guard.pause_reason().unwrap_or_default();
        log!(error, self, "alarm: the state machine is {why}");
        self.snapshots.refuse_wanted(&SnapshotError::Stopped(why));
        self.retire_if_paused();
        let (environment, group) = (self.environment.clone(), Arc::downgrade(&self.shared));
        let guard = self.shared.guard.clone();
        self.snapshots
            .jobs()
            .spawn(async move { _ = environment.blocking(move || guard.save_progress()).await });
        let Some(limit) = limit else { return };
        tokio::spawn(async move {
            tokio::time::sleep(limit).await;
            if let Some(group) = group.upgrade() {
                group.guard.end_pause();
                group.notify(Event::Resume);
            }
        });
    }

    /// Submits the waiting run to the guard again.
    pub(super) fn resume(&mut self) {
        self.machine.is_paused = false;
        self.refreshed = None;
        self.shared.metrics.halted.set(0);
    }

    /// A paused leader still replicates, but its service cannot perform a leader's duties.
    pub(super) fn retire_if_paused(&self) {
        if self.machine.is_paused && self.shared.leads() {
            // The transfer starts with the call.
            drop(Group(self.shared.clone()).retire());
        }
    }

    pub(super) fn pause_reason(&self) -> Option<String> {
        self.machine.is_paused.then(|| self.shared.guard.pause_reason()).flatten()
    }

    /// Fails a request that would wait for a paused machine, and returns any other.
    pub(super) fn unless_paused(&self, request: UserRequest) -> Option<UserRequest> {
        let Some(why) = self.pause_reason() else { return Some(request) };
        if matches!(&request, UserRequest::Read(read) if matches!(read.read, Read::Stale { .. })) {
            return Some(request);
        }
        self.shared.refuse(request, why);
        None
    }

    /// Quarantines this replica, whose state includes a command that the group has skipped.
    pub(super) fn applied_skipped(&mut self, Skip { slot, command }: Skip) {
        log!(
            error,
            self,
            "alarm: this replica has applied command {command} in slot {slot}, which the group has skipped"
        );
        self.replica.quarantine_diverged(slot);
    }
}
