//! Decides whether a replica's state may serve, and replaces one that a [vote](super::audit::Vote) has refuted, that is
//! damaged, or that an operator has rejected.
//!
//! [`trust`] follows the comparisons. A replacement takes three steps:
//!
//! 1. The replica *withholds* its state: it refuses requests, hands over its leadership, and provides no snapshots.
//!    It still votes and applies, so the group keeps its majority and the log is trimmed.
//! 2. It sets a copy of the state aside, and records that.
//! 3. It stops applying, and fetches a healthy peer's snapshot. Any restore ends the repair.
//!
//! The state is intact until that restore, so every step can be undone. That happens if all other voters report that
//! they have no healthy state either, or if an operator keeps this one.
//!
//! All decisions are in [`state`]. This module provides their inputs, and executes their effects.

mod case;
mod record;
mod state;
#[cfg(test)]
mod tests;
mod trust;

use std::{
    boxed::Box,
    format, mem,
    string::{String, ToString},
    sync::{Arc, atomic::Ordering::Relaxed},
    vec::Vec,
};

pub(super) use self::record::Ground;
pub(crate) use self::record::RepairRecord;
use self::{
    case::Case,
    record::{Aside, Replaced},
    state::{CopyFailure, Effect, Event, Machine, Situation, State},
    trust::{Evidence, Trust},
};
use super::{
    alarms,
    audit::{Depth, Finding, Replay},
    condition::Condition,
    context::{Context, GroupView},
    end::End,
    health::Cause,
    io::{Io, Notice},
    job::{Done, Job, JobKind},
    status::RepairStatus,
    store::{self, Cancel, CancelOnDrop},
};
use crate::{
    alarm::AlarmKind,
    core::{Input, Replica, Restraint},
    planted::{self, Bug},
    snapshot::{SnapshotError, SnapshotHeader},
    state_machine::{FaultKind, FileCheck, MachineError},
    types::{Identity, Member, Membership, NodeId, Role, Slot, StorageId, Time},
    wire::audit::Extension,
};

pub(super) struct Repair {
    state: State,
    record: RepairRecord,
    /// Those of a machine with a database.
    files: Option<Arc<dyn FileCheck>>,
    /// The database reports lost checksums at each start until it is told that its contents are right.
    owes_verification: bool,
    /// The log was empty at the start, and nothing is known about the state yet. A leader hears that a new disk has
    /// caught up before the host finds that it is replaying.
    is_blank: bool,
    /// Set while a job sets the state aside.
    copying: Option<(Aside, CancelOnDrop)>,
    /// During a fetch, the slot that the log must reach.
    needs: Slot,
    /// Applies while the machine is on standby.
    restriction: Option<Restriction>,
    /// What the node was last shown.
    status: RepairStatus,
}

/// What a replica on [standby](super::standby) may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restriction {
    MayVote,
    MayLead,
}

impl Repair {
    pub(super) fn new(
        record: RepairRecord,
        files: Option<Box<dyn FileCheck>>,
        replay: Replay,
        replica: &Replica,
        own: Identity,
        now: Time,
    ) -> Self {
        let mut state = State::new(&record.saved, now);
        let owes_verification = files.as_ref().is_some_and(|files| files.take_lost_checksums());
        if is_sole_voter(replica, own) {
            state.trust = state.trust.after(&Evidence::NothingToCompare, now);
        } else if owes_verification {
            state.trust = state.trust.after(&Evidence::ChecksumsLost, now);
        }
        state.trust = state.trust.after(&Evidence::Replayed(replay), now);
        Self {
            state,
            record,
            files: files.map(Arc::from),
            owes_verification,
            is_blank: replica.status(now).last == Slot::ZERO && !own.storage.is_witness(),
            copying: None,
            needs: Slot::ZERO,
            restriction: None,
            status: RepairStatus::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.state.deadline()
    }

    /// Whether the state is outvoted, or is being replaced.
    pub(super) fn is_pending(&self) -> bool {
        self.state.condition() == Condition::Withheld
    }

    pub(super) const fn is_disputed(&self) -> bool {
        self.state.trust.has_differed()
    }

    /// The depth of the comparison that the replica is waiting for.
    #[inline]
    pub(super) fn awaits(&self, group: &GroupView) -> Option<Depth> {
        self.state.trust.awaits().filter(|_| self.state.pending().is_none() && !group.has_left())
    }

    pub(super) fn restraint(&self, is_on_standby: bool) -> Restraint {
        if is_on_standby && self.restriction != Some(Restriction::MayLead) {
            Restraint::Withheld
        } else if self.is_blank && self.state.restraint() == Restraint::None {
            Restraint::NoPromotion
        } else {
            self.state.restraint()
        }
    }

    pub(super) fn restrict<I: Io>(&mut self, cx: &mut Context<'_, I>, restriction: Option<Restriction>) {
        self.restriction = restriction;
        self.enforce(cx);
    }

    fn enforce<I: Io>(&self, cx: &mut Context<'_, I>) {
        cx.is_busy |= cx.replica.restrain(self.restraint(cx.machine.is_on_standby()));
    }

    /// Makes the condition and the alarms follow the state.
    pub(super) fn show(&self, now: Time, group: &mut GroupView) {
        let condition = self.state.condition();
        group.is_suspended = self.state.pending().is_none() && !condition.serves();
        group.doubts_replay = self.state.trust.doubts_replay();
        group.succession = self.state.trust.succession(group.succession);
        let health = &group.health;
        let text = |case: &Case| {
            format!("serves a damaged state, because no other voter has a healthy one: {}", case.finding.why)
        };
        health.alarms.set(AlarmKind::StateDamaged, self.state.tolerated().map(text));
        self.show_past(now, group);
        // In this order, no request gets through between two conditions that refuse it.
        health.enter(condition, self.state.reason(now));
        for cause in Cause::WITHHOLDING.into_iter().chain([Cause::Unconfirmed]) {
            if Cause::of(condition) != Some(cause) {
                health.leave(cause);
            }
        }
    }

    pub(super) fn show_past(&self, now: Time, group: &GroupView) {
        let State { replaced, last, .. } = &self.state;
        group.health.has_unique_state.store(self.is_disputed() || replaced.is_some(), Relaxed);
        let left = "has left its group while its state was disputed, and keeps that state";
        let left = (self.is_disputed() && group.has_left()).then(|| left.into());
        group.health.alarms.set(AlarmKind::StateReplaced, replaced.as_ref().map(Replaced::describe).or(left));
        let text = last.as_ref().and_then(|(at, outcome)| {
            let age = Some(now.since(*at)).filter(|age| *age < alarms::SHOWN)?.as_secs();
            Some(format!(
                "was repaired with a peer's state {age} s ago; the cause was: {}",
                outcome.as_ref().ok()?
            ))
        });
        group.health.alarms.set(AlarmKind::Repaired, text);
    }
}

/// The events.
impl Repair {
    #[inline]
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let has_lost_checksums = self.files.as_ref().is_some_and(|files| files.take_lost_checksums());
        self.owes_verification |= has_lost_checksums;
        if (has_lost_checksums || self.state.trust != Trust::Confirmed)
            && is_sole_voter(cx.replica, cx.group.identity)
        {
            self.step(cx, Event::Evidence(Evidence::NothingToCompare));
        } else if has_lost_checksums {
            self.step(cx, Event::Evidence(Evidence::ChecksumsLost));
        }
        if self.state.is_due(cx.now) {
            self.step(cx, Event::Tick);
        }
        if self.owes_verification && matches!(self.state.trust, Trust::Confirmed | Trust::Chosen { .. }) {
            self.note_verified(cx);
        }
    }

    #[inline]
    pub(super) fn on_healthy<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if self.state.tolerated().is_some() {
            self.step(cx, Event::Healthy);
        }
    }

    pub(super) fn on_finding<I: Io>(&mut self, cx: &mut Context<'_, I>, finding: Option<Finding>) {
        let evidence = match finding {
            Some(Finding::Round(ruling)) if cx.group.is_compared() => Evidence::Round(ruling),
            // A replica that had a log is only applying an old membership again.
            Some(Finding::NewDisk) if self.is_blank => Evidence::NewDisk,
            Some(Finding::Round(_) | Finding::NewDisk) | None => return,
            Some(Finding::Replayed(replay)) => Evidence::Replayed(replay),
            Some(Finding::NoDigest) => Evidence::NothingToCompare,
            Some(Finding::NoPeerReports) => Evidence::NoPeerReports,
        };
        self.step(cx, Event::Evidence(evidence));
    }

    /// Acts on the machine's health, or on its failure to apply a run.
    #[cold]
    pub(super) fn on_failure<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        error: MachineError,
    ) -> Result<(), End> {
        if error.kind != FaultKind::Damaged {
            return Err(End::of_failure(&error));
        }
        let is_known =
            self.state.case.as_ref().is_some_and(|case| case.is_damaged) && !cx.machine.is_broken();
        if !is_known && self.step(cx, Event::Damaged(error.why.clone())).contains(&Effect::Halt) {
            return Err(End::Halted(cx.group.guard.blame_command(error).to_string()));
        }
        Ok(())
    }

    pub(super) fn adopt<I: Io>(&mut self, cx: &mut Context<'_, I>, donor: NodeId) {
        self.step(cx, Event::Adopt(donor));
    }

    pub(super) fn keep<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.obey(cx, Event::Keep);
    }

    pub(super) fn dismiss<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.obey(cx, Event::Dismiss);
    }

    fn obey<I: Io>(&mut self, cx: &mut Context<'_, I>, request: Event) {
        self.step(cx, request);
        self.status.requests += 1;
        cx.io.notify(Notice::Repair(self.status.clone()));
    }

    pub(super) fn withhold<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        why: String,
        donors: Vec<NodeId>,
        ground: Ground,
    ) {
        self.step(cx, Event::Condemned { why, donors, ground });
    }

    /// Whether a chunk of the snapshot at `upto` may be stored.
    pub(super) fn admits_snapshot<I: Io>(&mut self, cx: &mut Context<'_, I>, upto: Slot) -> bool {
        let is_refused = self.step(cx, Event::SnapshotArrives).contains(&Effect::RefuseSnapshot);
        if is_refused {
            cx.step(Input::SnapshotFailed { upto });
        }
        !is_refused
    }

    /// `from` has trimmed its log up to `trimmed`, and cannot write a snapshot for a replica that is further behind.
    pub(super) fn on_seek<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        from: NodeId,
        (needs, trimmed): (Slot, Slot),
        chosen: Option<NodeId>,
    ) {
        if chosen == Some(cx.group.identity.node) && self.state.pending().is_none() {
            self.step(cx, Event::Evidence(Evidence::Requested));
        }
        // A replica on standby provides no snapshot, but may soon, like one that is down.
        if !self.state.is_healthy() || !cx.machine.is_on_standby() {
            let status = cx.replica.status(cx.now);
            let can_catch_up = status.chosen >= trimmed || planted::is(Bug::EmptyPeerIsHealthy);
            let offers_state = !status.lacks_snapshot && !status.withholds_state;
            let is_healthy = self.state.is_healthy() && offers_state && can_catch_up;
            cx.io.send_audit(&[from], Extension::Condition { is_healthy }.into());
        }
        cx.replica.fill(needs);
    }

    pub(super) fn on_condition<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        (from, storage): (NodeId, StorageId),
        is_healthy: bool,
    ) {
        // Only a leader can admit a rebuilt voter, and this replica may be the only one that could lead.
        let is_admitted = cx.group.membership.member(from).is_some_and(|member| member.admits(storage));
        let is_healthy = is_healthy && (is_admitted || planted::is(Bug::EmptyPeerIsHealthy));
        self.step(cx, Event::Answer { from, is_healthy });
    }

    pub(super) fn on_set_aside<I: Io>(&mut self, cx: &mut Context<'_, I>, result: Result<(), SnapshotError>) {
        let Some((copy, _)) = self.copying.take() else { return };
        match &result {
            Ok(()) => log!(info, cx, "the state has been set aside"),
            Err(error) => log!(warn, cx, %error, "the snapshot store has got no copy of the state"),
        }
        let result = result.map(|()| copy).map_err(|error| match error {
            SnapshotError::Off(_) => CopyFailure::Unsupported,
            SnapshotError::Source(_) => CopyFailure::Unreadable(error.to_string()),
            _ => CopyFailure::Unwritable(error.to_string()),
        });
        self.step(cx, Event::SetAside(result));
    }

    /// The machine has a peer's state now.
    pub(super) fn on_restored<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.step(cx, Event::Restored);
    }
}

/// The effects.
impl Repair {
    /// Returns the effects, of which the caller executes [`Effect::Halt`] and [`Effect::RefuseSnapshot`].
    #[cold]
    fn step<I: Io>(&mut self, cx: &mut Context<'_, I>, event: Event) -> Vec<Effect> {
        self.is_blank &= !matches!(event, Event::Evidence(_) | Event::Restored);
        let situation = self.situation(cx);
        let outline = |state: &State| (state.condition(), state.trust.awaits(), state.is_due(situation.now));
        let before = outline(&self.state);
        let was_chosen = self.state.trust.is_chosen();
        let effects = self.state.step(event, &situation);
        if self.state.trust.is_chosen() && !was_chosen {
            log!(warn, cx, "an operator has chosen this replica's state");
        }
        cx.is_busy |= outline(&self.state) != before || !effects.is_empty();
        if !self.state.case.as_ref().is_some_and(Case::is_fetching) && mem::take(&mut self.needs) > Slot::ZERO
        {
            cx.replica.cancel_replacement();
            cx.is_busy = true;
        }
        self.show(cx.now, cx.group);
        self.enforce(cx);
        self.record.save(cx, self.state.saved());
        for effect in &effects {
            self.execute(cx, effect);
        }
        self.report(cx);
        effects
    }

    fn situation<I: Io>(&self, cx: &Context<'_, I>) -> Situation {
        let machine = match cx.machine.get() {
            _ if cx.machine.awaits_restore() => Machine::Restoring,
            _ if self.copying.is_some() => Machine::Busy,
            _ if cx.machine.is_broken() => Machine::Broken,
            Some(_) if cx.machine.is_at(cx.machine.applied()) => Machine::Idle,
            Some(_) => Machine::Uneven,
            None => Machine::Busy,
        };
        let membership = &cx.group.membership;
        Situation {
            now: cx.now,
            other_voters: (membership.version > 0)
                .then(|| other_voters(membership, cx.group.identity.node).collect()),
            is_voter: membership.may_vote(cx.group.identity.node, cx.group.identity.storage),
            leads: cx.group.leads(),
            has_left: cx.group.has_left(),
            has_snapshots: cx.group.settings.replica.snapshots,
            machine,
            reached: cx.machine.reaches(),
            record: self.record.progress(),
            fetched: cx.replica.status(cx.now).fetch.map_or(0, |fetch| fetch.done_bytes),
        }
    }

    fn report<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if self.state.last != self.status.last {
            if let Some((_, Err(why))) = &self.state.last {
                log!(warn, cx, why, "the state has not been replaced");
            }
            self.status.last.clone_from(&self.state.last);
            cx.io.notify(Notice::Repair(self.status.clone()));
        }
    }

    fn execute<I: Io>(&mut self, cx: &mut Context<'_, I>, effect: &Effect) {
        match effect {
            Effect::SetAside(copy) => self.set_aside(cx, *copy),
            Effect::Fetch(donors) => {
                self.needs = cx.replica.replace_state(cx.machine.reaches(), donors.clone());
            }
            Effect::Ask => {
                let case = self.state.case.as_ref();
                // A state that is only outvoted must not become the source of a peer that lags.
                let is_damaged = case.is_some_and(|case| case.is_damaged);
                let trimmed = if is_damaged { cx.replica.status(cx.now).trimmed } else { Slot::ZERO };
                let seek =
                    Extension::Seek { needs: self.needs, trimmed, chosen: case.and_then(|case| case.chosen) };
                let voters: Vec<_> = other_voters(&cx.group.membership, cx.group.identity.node).collect();
                cx.io.send_audit(&voters, seek.into());
            }
            Effect::HandOver(to) => {
                let token = cx.waiting.next_token();
                cx.step(Input::TransferLeadership { token, to: *to });
            }
            Effect::Quarantine(slot) => cx.replica.quarantine_diverged(*slot),
            Effect::Repaired(why) => {
                log!(warn, cx, why, "the state has been replaced by a peer's");
                cx.group.metrics.state_repairs.increment();
            }
            Effect::Halt | Effect::RefuseSnapshot => {}
        }
    }

    fn set_aside<I: Io>(&mut self, cx: &mut Context<'_, I>, copy: Aside) {
        let Some(machine) = cx.machine.get() else { return };
        let membership = cx.replica.chosen_membership().clone();
        let header =
            SnapshotHeader { group: cx.group.id, upto: copy.slot, membership, ..SnapshotHeader::default() };
        let source = machine.try_snapshot().map_err(SnapshotError::Source);
        let (_, cancel) = self.copying.insert((copy, CancelOnDrop::default()));
        let cancel = Cancel::clone(cancel);
        cx.io.spawn(Job::new(JobKind::SetAside, move |runner| {
            let result = runner
                .store()
                .and_then(|store| store::set_aside(store, &header, source?, copy.is_second, cancel));
            runner.report(Done::SetAside(result));
        }));
    }

    #[cold]
    fn note_verified<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.owes_verification = false;
        if let Some(files) = self.files.clone() {
            cx.io.spawn(Job::new(JobKind::SaveRepair, move |_| files.note_verified()));
        }
    }
}

/// Whether no peer could confirm or dispute the state.
fn is_sole_voter(replica: &Replica, own: Identity) -> bool {
    let membership = &replica.chosen_membership().membership;
    membership.may_vote(own.node, own.storage) && other_voters(membership, own.node).next().is_none()
}

/// Those that have state.
fn other_voters(membership: &Membership, own: NodeId) -> impl Iterator<Item = NodeId> {
    let is_other = move |it: &&Member| it.role == Role::Voter && !it.is_witness() && it.node != own;
    membership.members.iter().filter(is_other).map(|member| member.node)
}
