//! The state that all parts of a host share.

use std::{iter, string::String, sync::Arc, time::Duration};

use super::{
    condition::{Condition, Need},
    health::{Cause, Health},
    io::{Answer, Io},
    machine::Machine,
    poison::Guard,
    proposals::Ended,
    status::Outline,
    waiting::Waiting,
};
use crate::{
    cause::UnavailableCause,
    core::{self, Input, Rejection, Replica, Token},
    metrics::GroupMetrics,
    state_machine::Provenance,
    types::{Ballot, GroupId, Identity, Membership, Time},
    wire::audit::Succession,
};

/// The time budget of one cycle for answering reads.
pub(super) const MAX_READ_TIME: Duration = Duration::from_millis(5);

/// The time budget of one cycle for applying commands, so that a large backlog does not delay heartbeats.
const MAX_APPLY_TIME: Duration = Duration::from_millis(5);

pub(crate) const STANDBY_REFUSAL: &str = "this replica is on standby during an upgrade; use another node";
pub(crate) const DISPUTE_REFUSAL: &str = "the replicas differ, and no majority confirms this one; an operator must choose a state with 'member adopt'";
pub(crate) const FILES_LOST_REFUSAL: &str =
    "this node has lost its files; use another node, or run 'backup save --rescue' before you stop it";

/// The configuration of a host.
pub(crate) struct Settings {
    pub(crate) replica: Arc<core::Config>,
    /// See [`node::Config::max_unapplied_bytes`](crate::node::Config::max_unapplied_bytes).
    pub(crate) max_unapplied_bytes: usize,
    /// Snapshots up to this size are cheap enough to need no minimum amount of log between them.
    pub(crate) small_snapshot_bytes: u64,
    /// Whether jobs run in parallel with the host. If not, moving a slow call to a job gains nothing.
    pub(crate) has_threads: bool,
    /// See [`NodeBuilder::strict_bootstrap`](crate::node::NodeBuilder::strict_bootstrap).
    pub(crate) is_strict: bool,
    /// Identifies the executable.
    pub(crate) build: u64,
}

/// The time that one cycle may spend in state machines. Hosts that run on one thread share it.
pub(crate) struct Budget {
    /// The most recent clock reading.
    pub(super) clock: Time,
    applying_since: Option<Time>,
    reading_since: Option<Time>,
}

impl Budget {
    pub(crate) const fn new(clock: Time) -> Self {
        Self { clock, applying_since: None, reading_since: None }
    }

    /// The time since the first call.
    pub(super) fn spent_applying(&mut self) -> Duration {
        self.clock.since(*self.applying_since.get_or_insert(self.clock))
    }

    pub(super) fn may_apply(&mut self) -> bool {
        self.spent_applying() <= MAX_APPLY_TIME
    }

    pub(super) fn may_read(&mut self) -> bool {
        self.clock.since(*self.reading_since.get_or_insert(self.clock)) <= MAX_READ_TIME
    }
}

/// The group as this node sees it.
pub(super) struct GroupView {
    pub(super) id: GroupId,
    pub(super) identity: Identity,
    pub(super) settings: Settings,
    pub(super) metrics: Arc<GroupMetrics>,
    pub(super) health: Arc<Health>,
    pub(super) guard: Arc<Guard>,
    pub(super) leader: Option<Ballot>,
    pub(super) membership: Membership,
    /// See [`DigestComparison::is_disputed`](super::DigestComparison::is_disputed).
    pub(super) is_disputed: bool,
    /// A peer with another executable has another state.
    pub(super) do_releases_differ: bool,
    /// The state is withheld, but not being replaced, so a later round may clear it.
    pub(super) is_suspended: bool,
    /// The state may not be the one that the previous executable had. A snapshot would make that permanent.
    pub(super) doubts_replay: bool,
    pub(super) succession: Option<Succession>,
}

impl GroupView {
    /// Whether clients may see the state, once the node has its own files.
    #[inline]
    pub(super) fn is_visible(&self) -> bool {
        self.health.condition_of_state().admits(Need::Any)
    }

    /// Whether the state takes part in comparisons.
    pub(super) fn is_compared(&self) -> bool {
        self.is_visible() || self.is_suspended
    }

    /// The error for a request that the replica's condition does not admit.
    #[inline]
    pub(super) fn refusal(&self, need: Need) -> Option<(UnavailableCause, String)> {
        let condition = self.health.condition();
        (!condition.admits(need)).then(|| self.explain(condition))
    }

    #[cold]
    fn explain(&self, condition: Condition) -> (UnavailableCause, String) {
        let reason = |cause| self.health.reason(cause).unwrap_or_default();
        match condition {
            Condition::Waiting => (
                UnavailableCause::Waiting,
                "this replica waits for its disk or a lock; use another node".into(),
            ),
            Condition::Standby { .. } => (UnavailableCause::Standby, STANDBY_REFUSAL.into()),
            Condition::Disputed => (UnavailableCause::Withheld, DISPUTE_REFUSAL.into()),
            Condition::Unconfirmed => (
                UnavailableCause::Withheld,
                "this replica withholds its new state until a comparison confirms it; use another node".into(),
            ),
            Condition::Unverified => (
                UnavailableCause::Withheld,
                "this replica withholds its state until a peer confirms it, or 'member adopt' chooses it; use another node"
                    .into(),
            ),
            // The reason is for operators only, because it can name files.
            Condition::Withheld => (
                UnavailableCause::Withheld,
                "this replica withholds its state, and 'status' says why; use another node"
                    .into(),
            ),
            Condition::Copied => (
                UnavailableCause::Waiting,
                "this node runs on copied files, and waits for the other voters or 'member trust'; use another node".into(),
            ),
            Condition::FilesLost => (
                UnavailableCause::Waiting,
                FILES_LOST_REFUSAL.into(),
            ),
            Condition::Paused => (UnavailableCause::Paused, reason(Cause::Paused)),
            _ => (UnavailableCause::Stopped, reason(Cause::Ended)),
        }
    }

    /// [`standby`](super::standby) refines the reason, and ends the condition.
    pub(super) fn begin_standby(&self, machine: &Machine) {
        if machine.is_on_standby() && !self.health.has(Cause::Standby) {
            self.health.enter(Condition::Standby { awaits_upgrade: false }, "it has just started".into());
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.leader.is_some_and(|ballot| ballot.node == self.identity.node)
    }

    pub(super) const fn is_witness(&self) -> bool {
        self.identity.storage.is_witness()
    }

    /// Whether this node has been removed from the group.
    pub(super) fn has_left(&self) -> bool {
        let own = self.identity.node;
        self.membership.removed.contains(&own) && self.membership.member(own).is_none()
    }

    pub(super) const fn provenance(&self) -> Provenance {
        Provenance::new(self.identity, self.id)
    }
}

/// The shared state, between calls into the host.
pub(super) struct Base<C> {
    pub(super) group: GroupView,
    pub(super) replica: Replica,
    pub(super) machine: Machine,
    pub(super) waiting: Waiting<C>,
}

impl<C> Base<C> {
    pub(super) fn outline(&self, are_snapshots_blocked: bool) -> Outline {
        Outline {
            leader: self.group.leader,
            is_quiesced: self.replica.is_quiesced(),
            condition: self.group.health.condition(),
            differences: (
                self.group.metrics.digest_mismatches.get(),
                self.group.is_disputed,
                self.group.do_releases_differ,
            ),
            is_disk_stalled: self.replica.is_disk_stalled(),
            are_snapshots_blocked,
            uncovered_voters: self.replica.uncovered_voters(),
            handover: self.replica.last_handover().map(|handover| handover.to),
        }
    }

    pub(super) const fn context<'a, I: Io<Caller = C>>(
        &'a mut self,
        now: Time,
        io: &'a mut I,
    ) -> Context<'a, I> {
        let Self { group, replica, machine, waiting } = self;
        Context { now, io, group, replica, machine, waiting, is_busy: false }
    }
}

/// The shared state, during one call into the host.
pub(super) struct Context<'a, I: Io> {
    /// The start of the cycle.
    pub(super) now: Time,
    pub(super) io: &'a mut I,
    pub(super) group: &'a mut GroupView,
    pub(super) replica: &'a mut Replica,
    pub(super) machine: &'a mut Machine,
    pub(super) waiting: &'a mut Waiting<I::Caller>,
    /// Whether this call has left work for the next cycle.
    pub(super) is_busy: bool,
}

impl<I: Io> Context<'_, I> {
    pub(super) fn step(&mut self, input: Input) {
        self.io.stepping(&input);
        self.replica.step(self.now, input);
        self.is_busy = true;
    }

    /// If this replica leads although its condition forbids that, it tries to make another one the leader.
    pub(super) fn hand_over(&mut self) {
        if self.group.leads() && !self.group.health.condition().may_lead() {
            let token = self.waiting.next_token();
            self.step(Input::TransferLeadership { token, to: None });
        }
    }

    /// Reads the machine's interpreter, and withholds an unconfirmed state before any reply or read can show it.
    pub(super) fn refresh_interpreter(&mut self) {
        self.machine.refresh_interpreter();
        self.group.begin_standby(self.machine);
    }

    /// Completes a request or a command, unless it is already complete.
    #[inline]
    pub(super) fn answer(&mut self, token: Token, answer: Answer<'_>) {
        match self.waiting.end(token) {
            Some(Ended::Part(caller, position)) => self.io.answer_part(caller, position, answer),
            Some(Ended::Whole(caller, companions)) if companions.is_empty() => self.io.answer(caller, answer),
            Some(Ended::Whole(caller, companions)) => {
                let callers = iter::once(caller).chain(companions.into_iter().map(|(caller, _)| caller));
                callers.for_each(|caller| self.io.answer(caller, answer.for_companion()));
            }
            None => {}
        }
    }

    /// Fails a proposal or read that definitely was not executed.
    pub(super) fn reject(&mut self, token: Token, reason: Rejection) {
        let has_left = self.group.has_left() && self.waiting.query(token).is_some();
        self.answer(token, if has_left { Answer::Left } else { Answer::Rejected(reason) });
    }
}
