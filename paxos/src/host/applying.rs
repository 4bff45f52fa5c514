//! Applies chosen commands: in the cycle, or in a job if they may be slow. Pauses before a poison command.

use std::{boxed::Box, string::String, time::Duration};

use tracing::{Span, debug_span};

use super::{
    condition::Condition,
    context::{Budget, Context},
    end::End,
    health::Cause,
    io::{Answer, Caller, Io},
    job::{Done, Job, JobKind},
    offload::Offload,
    poison::Admission,
    run::{Applied, Run},
    steps::Step,
};
use crate::{state_machine::MachineError, types::Time};

const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// If all replicas wait, each hands over at most this often.
const MAX_RETIRE_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Applying {
    offload: Offload,
    /// When a paused machine tries a command again that has failed repeatedly.
    retry_at: Option<Time>,
    /// When a leader that is paused or waits tries again to hand over.
    retire_at: Option<Time>,
    /// The last interval between those attempts, until the machine no longer waits.
    retire_delay: Duration,
    /// When the health of a machine that is unavailable is checked again, even in a quiesced group.
    check_at: Option<Time>,
}

impl Applying {
    pub(super) const fn new(offload: Offload) -> Self {
        Self { offload, retry_at: None, retire_at: None, retire_delay: Duration::ZERO, check_at: None }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.retry_at.into_iter().chain(self.retire_at).chain(self.check_at).min()
    }

    /// Whether a run that starts `now` is applied in a job.
    pub(super) fn is_offloaded(&self, now: Time) -> bool {
        self.offload.is_on(now)
    }

    /// Returns the part of `run` that the poison guard allows now, and puts the rest back into the queue.
    /// `None` if the machine has paused.
    pub(super) fn admit<I: Io>(&mut self, cx: &mut Context<'_, I>, mut run: Run) -> Option<Run> {
        loop {
            match cx.group.guard.admit(cx.machine.applied().next(), run.upto, &run.commands) {
                Admission::Apply { skipped } if skipped.is_empty() => return Some(run),
                Admission::Apply { skipped } => {
                    run.skip(skipped).into_iter().for_each(|token| cx.answer(token, Answer::Skipped));
                    return Some(run);
                }
                Admission::Split(upto) => {
                    cx.machine.steps.put_back(Step::Apply(run.split_after(upto, cx.group.guard.packing)));
                }
                // The client of a pack then asks for the reply to each of its commands.
                Admission::Unpack => {
                    let packs = run.unpack(cx.group.guard.packing);
                    packs.into_iter().for_each(|token| cx.answer(token, Answer::Unknown));
                }
                Admission::Pause { limit, why } => {
                    cx.machine.steps.put_back(Step::Apply(run));
                    self.pause(cx, limit, why);
                    return None;
                }
            }
        }
    }

    /// Applies an admitted run, which has exclusive use of the machine until it is done. While a job applies
    /// it, the group keeps voting and answering heartbeats.
    pub(super) fn apply<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        budget: &mut Budget,
        mut run: Run,
    ) -> Result<(), End> {
        let Some(machine) = cx.machine.lend() else {
            return Err(End::Broken("the replica applied an entry to a database from another log".into()));
        };
        run.is_declared_slow = machine.declares_slow(&run.commands);
        if run.is_declared_slow {
            cx.waiting.pause_timeouts(budget.clock);
        }
        let span = span_of(cx, &run);
        // An entry cannot be split, so even moderately slow commands can add up to many election timeouts. A
        // full run amortizes the thread switches.
        let is_large = run.is_full() && cx.group.settings.has_threads;
        if is_large || run.is_declared_slow || self.offload.is_on(budget.clock) {
            let guard = cx.group.guard.clone();
            cx.io.spawn(Job::new(JobKind::Apply, move |runner| {
                let applied = span.in_scope(|| run.apply(machine, &guard, runner.now()));
                runner.report(Done::Applied(Box::new(applied)));
            }));
        } else {
            let applied = span.in_scope(|| run.apply(machine, &cx.group.guard, budget.clock));
            budget.clock = self.applied(cx, applied)?;
            // Many short runs in one cycle block it like one long run.
            self.offload.note(budget.spent_applying(), budget.clock);
        }
        Ok(())
    }

    /// Reclaims the machine after a run and replies to the proposers. Returns the time of this call.
    pub(super) fn applied<I: Io>(&mut self, cx: &mut Context<'_, I>, applied: Applied) -> Result<Time, End> {
        let Applied { machine, damage, mut run, began } = applied;
        // If the run failed, its proposers get `Unknown` when the group ends, since their commands were
        // chosen.
        let machine = machine.map_err(|error| End::of_failure(&error))?;
        let now = cx.io.clock();
        if let Some(damage) = damage {
            cx.machine.reclaim_broken(machine, damage);
            cx.waiting.resume_timeouts(now);
            withhold_replies(cx, &run);
            return Ok(now);
        }
        let took = now.since(began);
        cx.io.applied(&run, &*machine, took, now);
        cx.machine.reclaim(machine, run.upto);
        if cx.machine.interpreter().is_some() {
            cx.refresh_interpreter();
        }
        if !cx.group.is_visible() {
            withhold_replies(cx, &run);
            run.tokens.clear();
        }
        if run.is_declared_slow {
            cx.waiting.resume_timeouts(now);
        } else {
            self.offload.note(took, now);
        }
        let metrics = &cx.group.metrics;
        metrics.apply_duration.record(took);
        metrics.proposals_applied.add(run.count() as u64);
        metrics.applied_index.set(run.upto.0);
        let mut committed = 0;
        for ((token, command), reply) in run.tokens.iter().zip(&run.commands).zip(run.replies.drain(..)) {
            // The host's own commands have no caller.
            if let Some(token) = token.filter(|token| cx.waiting.caller(*token).is_some()) {
                committed += cx.group.guard.packing.count(command) as u64;
                cx.answer(token, Answer::Applied { command, reply, now });
            }
        }
        if committed > 0 {
            cx.group.metrics.proposals_committed.add(committed);
        }
        cx.machine.steps.recycle(run);
        Ok(now)
    }

    #[cold]
    fn pause<I: Io>(&mut self, cx: &mut Context<'_, I>, limit: Option<Duration>, why: String) {
        cx.machine.steps.is_paused = true;
        self.retry_at = limit.map(|limit| cx.now.plus(limit));
        cx.group.health.enter(Condition::Paused, why);
        self.retire_if_stuck(cx);
        let guard = cx.group.guard.clone();
        cx.io.spawn(Job::new(JobKind::SaveProgress, move |_| guard.save_progress()));
    }

    /// The machine is unavailable between two runs.
    #[cold]
    pub(super) fn wait<I: Io>(&mut self, cx: &mut Context<'_, I>, error: &MachineError) {
        if self.check_at.is_none() && !cx.machine.steps.is_paused {
            self.check_at = Some(cx.now.plus(HEALTH_INTERVAL));
            cx.group.guard.begin_wait(cx.machine.applied().next(), error);
            self.retire_if_stuck(cx);
        }
    }

    /// Ends a pause whose time is up, and repeats a handover that has failed.
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.check_at.take_if(|at| *at <= cx.now);
        if self.retry_at.is_some_and(|at| at <= cx.now) {
            cx.group.guard.end_pause();
            self.resume(cx);
        }
        if !self.retire_delay.is_zero() && !cx.group.guard.is_waiting() {
            self.retire_delay = Duration::ZERO;
        }
        if self.retire_at.take_if(|at| *at <= cx.now).is_some() {
            self.retire_if_stuck(cx);
        }
    }

    /// Submits the waiting run to the guard again.
    pub(super) fn resume<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        cx.machine.steps.is_paused = false;
        self.retry_at = None;
        cx.group.health.leave(Cause::Paused);
    }

    /// A leader that is paused or waits still replicates, but its service cannot perform a leader's duties.
    pub(super) fn retire_if_stuck<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let election_timeout = cx.group.settings.replica.election_timeout;
        let delay = if !cx.group.leads() {
            return;
        } else if cx.machine.steps.is_paused {
            // There may be no successor yet, as right after an election. A paused peer never is one.
            election_timeout
        } else if cx.group.guard.is_waiting() && (self.retire_at.is_none() || self.retire_delay.is_zero()) {
            // The successor may be waiting too, and hand back.
            self.retire_delay = (2 * self.retire_delay).min(MAX_RETIRE_DELAY).max(election_timeout);
            self.retire_delay
        } else {
            return;
        };
        cx.hand_over();
        self.retire_at = Some(cx.now.plus(delay));
    }
}

/// The commands are chosen, but only the other replicas know their replies.
#[cold]
pub(super) fn withhold_replies<I: Io>(cx: &mut Context<'_, I>, run: &Run) {
    run.tokens.iter().flatten().for_each(|token| cx.answer(*token, Answer::Unknown));
}

/// Creates the span for applying a run, which follows from the spans of its local proposals.
fn span_of<I: Io>(cx: &Context<'_, I>, run: &Run) -> Span {
    let group = cx.group.id;
    let node = cx.group.identity.node;
    let span = debug_span!(
        target: "paxos::command", "apply", %group, %node, upto = run.upto.0, commands = run.commands.len()
    );
    if !span.is_disabled() {
        for (token, command) in run.tokens.iter().zip(&run.commands) {
            if let Some(proposal) = token.and_then(|token| cx.waiting.caller(token)?.span()) {
                proposal.record("slot", command.slot.0);
                span.follows_from(proposal);
            }
        }
    }
    span
}
