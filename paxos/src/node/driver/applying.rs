//! Applies chosen commands: in the event loop, or on a blocking thread if they may be slow.

use std::{boxed::Box, string::ToString, time::Duration};

use tokio::time::Instant;

use super::{Driver, End, Iteration, MAX_APPLY_TIME};
use crate::{
    core::Input,
    node::{
        event::Event,
        machine::{Applied, Run, Step},
        trace,
        waiting::Waiter,
    },
    types::Time,
};

impl Driver {
    /// Runs the machine's queued steps for up to `MAX_APPLY_TIME`. The rest waits for later iterations,
    /// unless it exceeds `max_unapplied_bytes`.
    pub(super) fn work(&mut self, iteration: &mut Iteration) -> Result<(), End> {
        let max_unapplied_bytes = self.environment.config.max_unapplied_bytes;
        while self.machine.has_step() {
            let since = *iteration.applying_since.get_or_insert(iteration.clock_read_at);
            if iteration.clock_read_at - since > MAX_APPLY_TIME
                && self.machine.waiting_bytes() <= max_unapplied_bytes
            {
                self.is_busy = true;
                break;
            }
            self.reads.yields_to_apply = false;
            match self.machine.next_step() {
                Some(Step::Apply(run)) => {
                    if let Some(run) = self.admit(run) {
                        self.apply(iteration, run, since)?;
                    }
                }
                Some(Step::Freeze(header)) => self.take_snapshot(header),
                Some(Step::Digest(round)) => self.take_digest(round, iteration.clock_read_at),
                Some(Step::Restore(upto)) => {
                    self.audit.reverify(iteration.now);
                    self.requeue_reads();
                    self.install_snapshot(upto);
                    // If the machine was already past `upto`, the restore was skipped and the reader can open
                    // now.
                    self.machine.open_reader();
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Applies a run of commands, which has exclusive use of the machine until it is done. A run that may be
    /// slow is applied on another thread, while the group keeps voting and answering heartbeats. `since` is
    /// when this iteration began to apply.
    fn apply(&mut self, iteration: &mut Iteration, mut run: Run, since: Instant) -> Result<(), End> {
        let Some(machine) = self.machine.lend() else { return Ok(()) };
        run.is_declared_slow = machine.declares_slow(&run.commands);
        if run.is_declared_slow {
            self.waiting.pause_timeouts(self.shared.clock.time_of(iteration.clock_read_at));
        }
        let span = trace::apply(self.shared.id, self.shared.node, &run, |token| self.waiting.trace(token));
        // An entry cannot be split, so even moderately slow commands can add up to many election timeouts. A
        // full run amortizes the thread switches.
        let is_large = run.is_full() && self.environment.config.storage_thread;
        if is_large || run.is_declared_slow || self.offload_applies.is_on(iteration.clock_read_at) {
            let guard = self.shared.guard.clone();
            self.spawn_blocking(move || {
                Event::Applied(Box::new(span.in_scope(|| run.apply(machine, &guard, Instant::now()))))
            });
        } else {
            let applied = span.in_scope(|| run.apply(machine, &self.shared.guard, iteration.clock_read_at));
            iteration.clock_read_at = self.applied(applied)?;
            // Many short runs in one iteration block the event loop like one long run.
            self.offload_applies.note(iteration.clock_read_at - since, iteration.clock_read_at);
        }
        Ok(())
    }

    pub(super) fn check_health(&self) -> Result<(), End> {
        self.machine.health().map_err(|error| End::Halted(error.to_string()))
    }

    /// Backpressure: while the machine cannot take more, the replica holds back chosen entries, which are on
    /// its disk.
    pub(super) fn hold_apply(&mut self, now: Time) {
        let is_full = self.machine.waiting_bytes() > self.environment.config.max_unapplied_bytes;
        let holds = self.snapshots.restoring.is_some()
            || self.machine.is_paused
            || (is_full && !self.machine.has_step());
        if holds != self.holds_apply {
            self.holds_apply = holds;
            self.step(now, Input::HoldApply(holds));
            self.is_busy = true;
        }
    }

    /// Reclaims the machine after a run and replies to the proposers. Returns the time of this call.
    pub(super) fn applied(&mut self, Applied { machine, mut run, began }: Applied) -> Result<Instant, End> {
        // If the run failed, its proposers get `Unknown` when the group ends, since their commands were
        // chosen.
        self.machine.reclaim(machine.map_err(|error| End::Halted(error.to_string()))?, run.upto);
        let metrics = &self.shared.metrics;
        let now = Instant::now();
        let took = now - began;
        if run.is_declared_slow {
            self.waiting.resume_timeouts(self.shared.clock.time_of(now));
        } else {
            self.offload_applies.note(took, now);
        }
        let commands = run.commands.len();
        if commands > 0 {
            self.note_request();
        }
        metrics.apply_duration.record(took);
        if let Some(suppressed) = self.slow.applies.note(took, now) {
            log!(warn, self, commands, millis = took.as_millis() as u64, suppressed, "slow apply");
        }
        metrics.proposals_applied.add(commands as u64);
        let mut fastest = Duration::MAX;
        let mut committed = 0;
        for ((token, command), answer) in run.tokens.iter().zip(&run.commands).zip(run.replies.drain(..)) {
            let waiter = token.and_then(|token| self.waiting.remove(token, &self.shared.admissions));
            if let Some(Waiter::Proposal { reply, since, .. }) = waiter {
                let took = now.saturating_duration_since(since);
                metrics.commit_duration.record(took);
                fastest = fastest.min(took);
                if let Some(suppressed) = self.slow.proposals.note(took, now) {
                    log!(warn, self, proposal = ?command.id, millis = took.as_millis() as u64, suppressed, "slow proposal");
                }
                committed += 1;
                reply.send(Ok(answer));
            }
        }
        self.machine.recycle(run);
        if committed > 0 {
            metrics.proposals_committed.add(committed as u64);
            let (admission, time) = (&self.shared.admissions.commands, self.shared.clock.time_of(now));
            if let Some(limit) = self.command_limiter.completed(admission, time, committed, fastest) {
                metrics.proposals_limit.set(limit as u64);
            }
        }
        metrics.applied_index.set(self.machine.applied().0);
        Ok(now)
    }
}
