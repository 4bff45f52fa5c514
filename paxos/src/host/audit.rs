//! Compares the state digests of a group's replicas. The core's running hash shows that replicas applied the
//! same log; the digests show that they reached the same state.
//!
//! 1. The leader starts a round at its last slot, which no replica can have passed.
//! 2. Each replica computes its digest at that slot and sends it to all members.
//! 3. Each replica judges only itself. It raises an alarm for every peer that differs, and quarantines itself
//!    if a quorum of voters agrees on a different digest, provided that this replica and those voters all
//!    declare their digests stable.
//!
//! A replica that misses the slot, has no digest or runs an older release reports nothing, and silence is
//! never held against it. Any message may be lost: a replica requests rounds until one has verified it.
//!
//! If digests are slow to compute, the interval grows to 200 times the slowest replica's computation time, so
//! comparisons take under 1% of the time. Nodes that run 0.2.0 or older do not take part, and nothing is compared
//! while one of them leads.

mod rounds;

use std::{string::String, vec::Vec};

use self::rounds::Rounds;
use super::{
    context::Context,
    digest::Frozen,
    io::{Io, Notice},
    job::{Done, Job, JobKind},
    steps::Step,
    store::CancelOnDrop,
};
use crate::{
    planted,
    types::{Identity, NodeId, Slot, StorageId, Time},
    wire::audit::{AuditMessage, Report, Round},
};

/// A replica that lags by more slots than this does not request a comparison yet, because it might catch up
/// through a snapshot and skip the slot being compared.
const MAX_LAG_SLOTS: u64 = 1_024;

pub(super) struct Audit {
    rounds: Rounds,
    /// Set from the freeze of a digest until its result.
    computation: Option<CancelOnDrop>,
    /// The slot of the newest comparison that has a result.
    compared: Slot,
}

impl Audit {
    pub(super) const fn new(own: NodeId, now: Time) -> Self {
        Self { rounds: Rounds::new(own, now), computation: None, compared: Slot::ZERO }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.rounds.deadline()
    }

    /// Whether a job may be reading the machine's state.
    pub(super) const fn uses_state(&self) -> bool {
        self.computation.is_some()
    }

    pub(super) const fn set_leader(&mut self, leader: Option<NodeId>) {
        self.rounds.set_leader(leader);
    }

    pub(super) const fn request_urgently(&mut self, now: Time) {
        self.rounds.request_urgently(now);
    }

    /// The state is being replaced, so it must be verified again.
    pub(super) const fn reverify(&mut self, now: Time) {
        self.rounds.reverify(now);
    }

    /// Requests or starts a round if one is due. Called before the replica is polled, so a `Start` leaves
    /// ahead of every message about a later slot.
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let now = cx.now;
        if let Some(computation) = &self.computation
            && cx.machine.steps.is_restore_next()
        {
            computation.cancel();
            self.rounds.postpone(now);
        }
        if self.rounds.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let (status, applied) = (cx.replica.status(now), cx.machine.applied());
        if status.membership.members.len() == 1 || cx.group.has_left() {
            self.rounds.skip(now);
            return cx.group.metrics.digest_mismatches.set(0);
        }
        let is_catching_up = applied == Slot::ZERO
            || status.fetch.is_some()
            || cx.machine.restoring().is_some()
            || (!cx.group.leads() && status.known.since(applied) > MAX_LAG_SLOTS);
        if is_catching_up || self.computation.is_some() {
            return self.rounds.postpone(now);
        }
        if let Some((leader, is_urgent)) = self.rounds.take_request(now) {
            let (request, own) = (AuditMessage::Request { is_urgent }, cx.group.identity);
            if leader == own.node {
                self.on_message(cx, (own.node, own.storage), request);
            } else {
                cx.io.send_audit(&[leader], request);
            }
        }
        if let Some(round) = self.rounds.due_round(now, status.last) {
            self.on_start(cx, round);
            broadcast(cx, AuditMessage::Start(round));
        }
    }

    pub(super) fn on_message<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        from @ (node, storage): (NodeId, StorageId),
        message: AuditMessage,
    ) {
        match message {
            AuditMessage::Request { is_urgent } => {
                if cx.group.membership.member(node).is_some() {
                    self.rounds.on_request(cx.now, node, storage, is_urgent);
                }
            }
            AuditMessage::Start(round) => self.on_start(cx, round),
            AuditMessage::Report(round, report) => self.on_report(cx, round, from, report),
        }
    }

    fn on_start<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.rounds.on_start(cx.now, round, cx.machine.last_queued())
            || planted::is("digest_at_wrong_slot")
        {
            cx.machine.steps.push(Step::Digest(round));
        }
    }

    /// Queues a digest if a round waits for the entry at `slot`, which has just been given to the machine.
    pub(super) fn on_entry<I: Io>(&mut self, cx: &mut Context<'_, I>, slot: Slot) {
        if let Some(round) = self.rounds.on_entry(slot) {
            cx.machine.steps.push(Step::Digest(round));
        }
    }

    /// Freezes the machine in the cycle, for [`Step::Digest`].
    pub(super) fn freeze<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.begin(cx, round)
            && let Some(machine) = cx.machine.get()
        {
            let frozen = Frozen::of(machine, || cx.io.clock());
            self.compute(cx, round, frozen);
        }
    }

    /// Like [`freeze`](Self::freeze), for a machine that may block.
    pub(super) fn freeze_in_job<I: Io>(&mut self, cx: &mut Context<'_, I>, round: Round) {
        if self.begin(cx, round)
            && let Some(machine) = cx.machine.lend()
        {
            cx.io.spawn(Job::new(JobKind::FreezeDigest, move |runner| {
                let frozen = Frozen::of(&*machine, runner.clock);
                runner.report(Done::DigestFrozen { machine, round, frozen });
            }));
        }
    }

    /// Starts a computation, unless one is running or the machine has missed the round's slot.
    fn begin<I: Io>(&mut self, cx: &Context<'_, I>, round: Round) -> bool {
        let is_at_slot =
            cx.machine.is_at(round.slot) || planted::is("digest_at_wrong_slot") && cx.machine.get().is_some();
        let begins = is_at_slot && self.computation.is_none();
        if begins {
            self.computation = Some(CancelOnDrop::default());
        }
        begins
    }

    pub(super) fn compute<I: Io>(&self, cx: &mut Context<'_, I>, round: Round, frozen: Frozen) {
        let Some(cancel) = self.computation.as_deref().cloned() else { return };
        cx.io.spawn(Job::new(JobKind::ComputeDigest, move |runner| {
            let report = frozen.compute(&cancel, runner.clock);
            runner.report(Done::Digested { round, report });
        }));
    }

    pub(super) fn digested<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        round: Round,
        report: Result<Option<Report>, String>,
    ) {
        if self.computation.take().is_some_and(|computation| computation.is_cancelled()) {
            return;
        }
        match report {
            Ok(Some(report)) => {
                cx.group.metrics.digests.increment();
                broadcast(cx, AuditMessage::Report(round, report));
                let Identity { node, storage, .. } = cx.group.identity;
                self.on_report(cx, round, (node, storage), report);
            }
            Ok(None) => self.rounds.skip(cx.now),
            Err(why) => {
                log!(warn, cx, slot = %round.slot, why, "the state digest could not be computed");
                // Stop requesting rounds, which would only waste the peers' time.
                self.rounds.skip(cx.now);
            }
        }
    }

    fn on_report<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        round: Round,
        from: (NodeId, StorageId),
        report: Report,
    ) {
        let (members, metrics) = (&cx.group.membership, &cx.group.metrics);
        for peer in self.rounds.on_report(cx.now, round, from, report, members) {
            metrics.alarms.increment();
            log!(error, cx, slot = %round.slot, %peer, "alarm: this replica's state digest differs from a peer's");
        }
        metrics.digest_mismatches.set(self.rounds.differing_peers() as u64);
        let Some(verdict) = self.rounds.evaluate(cx.now, round, members) else { return };
        if verdict.is_outvoted {
            cx.replica.quarantine_diverged(round.slot);
        }
        if self.compared <= round.slot {
            self.compared = round.slot;
            cx.io.notify(Notice::Compared(verdict.comparison));
        }
    }
}

/// Sends a message to the other members.
fn broadcast<I: Io>(cx: &mut Context<'_, I>, message: AuditMessage) {
    let members = cx.group.membership.members.iter().map(|member| member.node);
    let peers: Vec<_> = members.filter(|node| *node != cx.group.identity.node).collect();
    cx.io.send_audit(&peers, message);
}
