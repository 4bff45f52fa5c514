//! Replaces a state that a [vote](super::audit::Vote) has refuted, that is damaged, or that an operator has rejected.
//!
//! 1. The replica *withholds* its state: it refuses requests, hands over its leadership, and provides no snapshots. It still
//!    votes and applies, so the group keeps its majority and the log is trimmed. A state that is outvoted without proof
//!    stays here, *suspended*.
//! 2. It sets a copy of the state aside, and records that.
//! 3. It stops applying, and fetches a healthy peer's snapshot. Any restore ends the repair.
//!
//! The state is intact until that restore, so every step can be undone. That happens if all other voters report that they
//! have no healthy state either, or if an operator keeps this one.

mod case;
mod record;

use std::{
    collections::VecDeque,
    format, mem,
    string::{String, ToString},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
    vec,
    vec::Vec,
};

pub(super) use self::record::Ground;
pub(crate) use self::record::RepairRecord;
use self::{
    case::{Case, MAX_TIMEOUT, Phase, TIMEOUT},
    record::{Aside, Finding, Replaced, Saved, Suspension},
};
use super::{
    alarms,
    audit::{Ruling, Vote},
    condition::Condition,
    context::{Context, GroupView},
    end::End,
    fault::Fault,
    health::Cause,
    io::{Io, Notice},
    job::{Done, Job, JobKind},
    status::RepairStatus,
    store::{self, Cancel, CancelOnDrop},
};
use crate::{
    alarm::AlarmKind,
    core::Input,
    planted::{self, Bug},
    snapshot::{SnapshotError, SnapshotHeader},
    state_machine::FaultKind,
    types::{Member, NodeId, Role, Slot, StorageId, Time},
    wire::audit::Extension,
};

/// How often the peers are asked for their condition.
const INTERVAL: Duration = Duration::from_secs(1);
/// A fault that returns after each repair gets this many per [`PERIOD`].
const MAX_REPAIRS: usize = 3;
const PERIOD: Duration = Duration::from_hours(1);
const BEHIND: &str = "it fell behind the log while it was disputed";

pub(super) struct Repair {
    record: RepairRecord,
    case: Option<Case>,
    /// When the last repairs were completed, oldest first.
    completed: VecDeque<Time>,
    last: Option<(Time, Result<String, String>)>,
    /// Set while a job sets the state aside.
    copying: Option<(Aside, CancelOnDrop)>,
    /// The state has differed from a peer's, and no majority has confirmed it since. It may be the only right one.
    is_disputed: bool,
    /// An operator has chosen this state, so no vote counts against it until the dispute has ended.
    is_kept: bool,
    replaced: Option<Replaced>,
    /// How many requests of operators have been handled.
    requests: u64,
    /// Applies unless a case withholds the state.
    restriction: Option<Restriction>,
    /// The machine reports damage, and no peer can replace its state.
    serves_damage: bool,
}

/// What a replica on [standby](super::standby) may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restriction {
    MayVote,
    MayLead,
}

impl Repair {
    pub(super) fn new(record: RepairRecord, now: Time) -> Self {
        let Saved { finding, suspension, is_disputed, replaced } = record.saved.clone();
        let decided = finding.map(|finding| Case::new(finding, Phase::Waiting { until: now }, now));
        let case = decided.or_else(|| Some(Case::suspended(suspension?, now)));
        Self {
            record,
            case: case.filter(|_| !planted::is(Bug::RestartForgetsWrongState)),
            completed: VecDeque::new(),
            last: None,
            copying: None,
            is_disputed,
            is_kept: false,
            replaced,
            requests: 0,
            restriction: None,
            serves_damage: false,
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        Some(self.case.as_ref()?.ask_at)
    }

    pub(super) fn is_pending(&self) -> bool {
        self.case.as_ref().is_some_and(|case| case.phase != Phase::Tolerated)
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.case.as_ref().is_some_and(|case| case.phase == Phase::Suspended)
    }

    pub(super) const fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    pub(super) fn restrict<I: Io>(&mut self, cx: &mut Context<'_, I>, restriction: Option<Restriction>) {
        if mem::replace(&mut self.restriction, restriction) != restriction && !self.is_pending() {
            self.enforce(cx);
        }
    }

    fn enforce<I: Io>(&self, cx: &mut Context<'_, I>) {
        let is_on_standby = cx.machine.is_on_standby();
        cx.replica.withhold_state(
            self.is_pending() || (is_on_standby && self.restriction != Some(Restriction::MayLead)),
        );
        cx.is_busy = true;
    }

    /// Why the state is withheld, if it is.
    fn reason(&self, now: Time) -> Option<String> {
        let case = self.case.as_ref().filter(|case| case.phase != Phase::Tolerated)?;
        let outlook = match (case.phase, &self.last) {
            (Phase::Suspended, _) => {
                "It is not replaced until an operator chooses a state with 'member diff' and 'member adopt'"
                    .into()
            }
            (_, Some((_, Err(why)))) if case.failures > 0 => format!("The repair will be retried: {why}"),
            (Phase::Waiting { until }, _) if until.since(now) > INTERVAL => format!(
                "It has been repaired {MAX_REPAIRS} times within an hour; remove the cause, and restart the node"
            ),
            _ => "It is taking a peer's state".into(),
        };
        Some(format!("this replica withholds its state: {}. {outlook}", case.finding.why))
    }

    /// Makes the condition and the alarms follow the case.
    pub(super) fn show(&self, now: Time, group: &mut GroupView) {
        group.is_suspended = self.is_suspended();
        let health = &group.health;
        let tolerated = self.case.as_ref().filter(|case| case.phase == Phase::Tolerated);
        let text = |case: &Case| {
            format!("serves its own state, because no other voter has a healthy one: {}", case.finding.why)
        };
        health.alarms.set(AlarmKind::StateDamaged, tolerated.map(text));
        self.show_past(now, group);
        match self.reason(now) {
            Some(why) => health.enter(Condition::Withheld, why),
            None => health.leave(Cause::Withheld),
        }
    }

    pub(super) fn show_past(&self, now: Time, group: &GroupView) {
        group.health.has_unique_state.store(self.is_disputed || self.replaced.is_some(), Relaxed);
        let left = "has left its group while its state was disputed, and keeps that state";
        let left = (self.is_disputed && group.has_left()).then(|| left.into());
        group
            .health
            .alarms
            .set(AlarmKind::StateReplaced, self.replaced.as_ref().map(Replaced::describe).or(left));
        let text = self.last.as_ref().and_then(|(at, outcome)| {
            let age = Some(now.since(*at)).filter(|age| *age < alarms::SHOWN)?.as_secs();
            Some(format!(
                "was repaired with a peer's state {age} s ago; the cause was: {}",
                outcome.as_ref().ok()?
            ))
        });
        group.health.alarms.set(AlarmKind::Repaired, text);
    }

    #[inline]
    pub(super) fn on_healthy<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if mem::take(&mut self.serves_damage) {
            self.show(cx.now, cx.group);
        }
    }

    /// Acts on the reports of a round.
    pub(super) fn on_ruling<I: Io>(&mut self, cx: &mut Context<'_, I>, ruling: Ruling) {
        let Ruling { round, vote, is_stable, is_disputed } = ruling;
        if !cx.group.is_compared() {
            return;
        }
        let suspension = self.case.as_ref().and_then(|case| case.suspension.as_ref());
        let is_sufficient = round.is_full() || suspension.is_none_or(|it| !it.needs_full);
        let is_disputed = is_disputed.filter(|is_disputed| *is_disputed || is_sufficient);
        let was_disputed = self.is_disputed;
        self.is_disputed = is_disputed.unwrap_or(was_disputed);
        self.is_kept &= is_disputed != Some(false);
        let why = || format!("it differed from the majority's at slot {}", round.slot);
        match vote {
            Vote::Refuted(_) | Vote::Outvoted(_) if self.is_kept => {}
            Vote::Refuted(_)
                if is_stable && !(cx.group.settings.replica.snapshots && self.record.has_store()) =>
            {
                // Only the log can remember it.
                cx.replica.quarantine_diverged(round.slot);
            }
            Vote::Refuted(donors) => self.withhold(cx, why(), donors, Ground::Difference),
            Vote::Outvoted(doubt) if !self.is_suspended() => {
                let why = format!("{}, which proves nothing because {doubt}", why());
                self.is_disputed = true;
                self.case = Some(Case::suspended(Suspension { why, needs_full: round.is_full() }, cx.now));
                self.publish(cx);
            }
            Vote::Confirmed | Vote::Disputed
                if self.is_suspended() && is_disputed.is_some() && is_sufficient =>
            {
                log!(info, cx, slot = %round.slot, "the state is no longer outvoted, and serves again");
                self.case = None;
                self.publish(cx);
            }
            _ => {}
        }
        if self.is_disputed != was_disputed {
            self.save(cx);
        }
    }

    /// Acts on the machine's health, or on its failure to apply a run.
    #[cold]
    pub(super) fn on_failure<I: Io>(&mut self, cx: &mut Context<'_, I>, error: Fault) -> Result<(), End> {
        let is_last_copy = self.case.as_ref().map_or_else(
            || other_voters(cx).is_empty() || !cx.group.settings.replica.snapshots,
            |case| case.phase == Phase::Tolerated,
        );
        if error.kind != FaultKind::Damaged {
            return Err(End::of_failure(&error));
        }
        if is_last_copy && cx.machine.is_broken() {
            return Err(End::Halted(cx.group.guard.blame_command(error).to_string()));
        }
        if !is_last_copy && (self.case.is_none() || self.is_suspended()) {
            self.withhold(cx, error.why, Vec::new(), Ground::Defect);
        } else if self.case.is_none() && !mem::replace(&mut self.serves_damage, true) {
            let text = format!("serves a damaged state, because no other voter has a copy: {}", error.why);
            cx.group.health.alarms.set(AlarmKind::StateDamaged, Some(text));
        }
        if let Some(case) = &mut self.case {
            case.is_damaged = true;
        }
        Ok(())
    }

    /// An operator has chosen the state of `donor`, which overrides the limit on repairs.
    pub(super) fn adopt<I: Io>(&mut self, cx: &mut Context<'_, I>, donor: NodeId) {
        if !cx.group.settings.replica.snapshots {
            return self.fail(cx, "the node has no snapshot store".into());
        }
        let phase = Phase::Waiting { until: soonest_fetch(cx) };
        if self.case.is_none() || self.is_suspended() {
            let why = format!("an operator has chosen that of node {donor}");
            let suspension = self.case.take().and_then(|case| case.suspension);
            self.case =
                Some(Case { suspension, ..Case::waiting(why, Vec::new(), Ground::Choice, cx.now, cx.now) });
        }
        let Some(case) = &mut self.case else { return };
        if mem::replace(&mut case.finding.donors, vec![donor]) != [donor]
            || !matches!(case.phase, Phase::Fetching { .. })
        {
            case.phase = phase;
            self.publish(cx);
        }
    }

    /// An operator has chosen this replica's state. That has no effect on one that is damaged or as good as replaced.
    pub(super) fn keep<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.requests += 1;
        if !cx.machine.awaits_restore() && self.case.as_ref().is_none_or(|case| !case.is_damaged) {
            if self.case.take().is_some() {
                log!(warn, cx, "an operator has chosen this replica's state, so it serves again");
                self.is_disputed = true;
                self.last = Some((cx.now, Err("an operator has chosen this replica's own state".into())));
            }
            self.is_kept = true;
        }
        self.publish(cx);
    }

    /// An operator has seen the report of the replaced states.
    pub(super) fn dismiss<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.requests += 1;
        self.replaced = None;
        self.is_disputed &= !cx.group.has_left();
        self.save(cx);
    }

    pub(super) fn withhold<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        why: String,
        donors: Vec<NodeId>,
        ground: Ground,
    ) {
        let oldest = self.completed.front().filter(|_| self.completed.len() == MAX_REPAIRS);
        let soonest = soonest_fetch(cx);
        let until = oldest.map_or(soonest, |oldest| oldest.plus(PERIOD).max(soonest));
        let ground = if self.is_disputed { Ground::Difference } else { ground };
        self.case = Some(Case::waiting(why, donors, ground, cx.now, until));
        self.publish(cx);
    }

    /// Whether a chunk of the snapshot at `upto` may be stored. A replica that has fallen behind fetches one without a
    /// repair, and the store then deletes its own. So a state that may be the only right one is first set aside.
    pub(super) fn admits_snapshot<I: Io>(&mut self, cx: &mut Context<'_, I>, upto: Slot) -> bool {
        let has_state = cx.machine.reaches() > Slot::ZERO;
        let phase = self.case.as_ref().map(|case| case.phase);
        let is_unprotected = phase.map_or(self.is_disputed, |phase| !matches!(phase, Phase::Fetching { .. }));
        if !has_state || !is_unprotected || planted::is(Bug::CatchUpDropsDisputedState) {
            return true;
        }
        cx.step(Input::SnapshotFailed { upto });
        if self.case.as_ref().is_none_or(|case| case.finding.ground.is_none()) {
            self.withhold(cx, BEHIND.into(), Vec::new(), Ground::Difference);
        }
        if let Some(case) = &mut self.case {
            case.is_behind = true;
            if case.failures == 0 {
                case.phase = Phase::Waiting { until: cx.now };
            }
        }
        self.publish(cx);
        false
    }

    /// Makes the replica, the record and the node follow a change of the case. It ends any fetch.
    fn publish<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.show(cx.now, cx.group);
        self.enforce(cx);
        self.save(cx);
    }

    fn save<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let case = self.case.as_ref().filter(|_| self.is_pending());
        let saved = Saved {
            finding: case.filter(|case| case.is_decided()).map(|case| case.finding.clone()),
            suspension: case.and_then(|case| case.suspension.clone()),
            is_disputed: self.is_disputed,
            replaced: self.replaced.clone(),
        };
        self.show_past(cx.now, cx.group);
        self.record.save(cx, saved);
        cx.io.notify(Notice::Repair(RepairStatus { last: self.last.clone(), requests: self.requests }));
    }

    /// `from` has trimmed its log up to `trimmed`, and cannot write a snapshot for a replica that is further behind.
    pub(super) fn on_seek<I: Io>(&self, cx: &mut Context<'_, I>, from: NodeId, needs: Slot, trimmed: Slot) {
        // A replica on standby provides no snapshot, but may soon, like one that is down.
        if self.case.is_some() || !cx.machine.is_on_standby() {
            let status = cx.replica.status(cx.now);
            let can_catch_up = status.chosen >= trimmed || planted::is(Bug::EmptyPeerIsHealthy);
            let is_healthy = self.case.is_none() && !status.lacks_snapshot && can_catch_up;
            cx.io.send_audit(&[from], Extension::Condition { is_healthy }.into());
        }
        cx.replica.fill(needs);
    }

    pub(super) fn on_condition<I: Io>(
        &mut self,
        cx: &Context<'_, I>,
        (from, storage): (NodeId, StorageId),
        is_healthy: bool,
    ) {
        // Only a leader can admit a rebuilt voter, and this replica may be the only one that could lead.
        let is_admitted = cx.group.membership.member(from).is_some_and(|member| member.admits(storage));
        if let Some(case) = &mut self.case {
            case.answers.insert(from, is_healthy && (is_admitted || planted::is(Bug::EmptyPeerIsHealthy)));
        }
    }

    #[inline]
    pub(super) fn poll<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        if self.case.is_some() {
            self.proceed(cx);
            self.ask(cx);
        }
    }

    /// Takes the next step of a repair, if it is due and the machine is available.
    fn proceed<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let Some(case) = &mut self.case else { return };
        let is_due = matches!(case.phase, Phase::Waiting { until } if until <= cx.now);
        if !is_due
            || self.copying.is_some()
            || !cx.group.settings.replica.snapshots
            || cx.machine.awaits_restore()
        {
            return;
        }
        let reached = match cx.machine.get() {
            // The part that is in memory has to catch up first, if it can.
            Some(_) if !cx.machine.is_at(cx.machine.applied()) && !case.is_behind => return,
            None if !cx.machine.is_broken() => return,
            _ => cx.machine.reaches(),
        };
        if case.finding.is_set_aside || cx.machine.is_broken() || reached == Slot::ZERO {
            // After a crash, only the record protects the copy and reports the replacement.
            if case.finding.ground == Some(Ground::Difference) && !self.record.is_current() {
                if self.record.has_failed() {
                    self.fail(cx, "its record cannot be written".into());
                }
                return;
            }
            let mut donors = other_voters(cx);
            donors.extend(&case.finding.donors);
            donors.retain(|donor| case.accepts(*donor));
            let needs = cx.replica.replace_state(reached, donors);
            case.phase = Phase::Fetching { needs, bytes: 0, progress_at: cx.now, heard_at: cx.now };
            case.ask_at = cx.now;
        } else if let Some(machine) = cx.machine.get() {
            let membership = cx.replica.chosen_membership().clone();
            let header =
                SnapshotHeader { group: cx.group.id, upto: reached, membership, ..SnapshotHeader::default() };
            let source = machine.try_snapshot().map_err(SnapshotError::Source);
            let is_second = self.replaced.as_ref().is_some_and(Replaced::protects_first_copy);
            let (_, cancel) =
                self.copying.insert((Aside { slot: reached, is_second }, CancelOnDrop::default()));
            let cancel = Cancel::clone(cancel);
            cx.io.spawn(Job::new(JobKind::SetAside, move |runner| {
                let result = runner
                    .store()
                    .and_then(|store| store::set_aside(store, &header, source?, is_second, cancel));
                runner.report(Done::SetAside(result));
            }));
        }
    }

    pub(super) fn on_set_aside<I: Io>(&mut self, cx: &mut Context<'_, I>, result: Result<(), SnapshotError>) {
        let copy = self.copying.take().map(|(copy, _)| copy);
        let Some(case) = self.case.as_mut().filter(|case| matches!(case.phase, Phase::Waiting { .. })) else {
            return;
        };
        match result {
            Ok(()) => {
                log!(info, cx, "the state has been set aside");
                case.finding.copy = copy;
            }
            // Waiting would not help. A damaged database keeps its own file.
            Err(error @ (SnapshotError::Off(_) | SnapshotError::Source(_)))
                if case.is_damaged || matches!(error, SnapshotError::Off(_)) =>
            {
                log!(warn, cx, %error, "the snapshot store gets no copy of the state that is being replaced");
            }
            Err(error) => return self.fail(cx, format!("the state cannot be set aside: {error}")),
        }
        case.finding.is_set_aside = true;
        self.publish(cx);
    }

    /// Evaluates the peers' answers, and asks again.
    fn ask<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let now = cx.now;
        let Some(case) = self.case.as_mut().filter(|case| case.ask_at <= now) else { return };
        case.ask_at = now.plus(INTERVAL);
        let answers = mem::take(&mut case.answers);
        let has_donor = answers.iter().any(|(peer, is_healthy)| *is_healthy && case.accepts(*peer));
        let voters = other_voters(cx);
        let is_last_copy =
            cx.group.membership.version > 0 && voters.iter().all(|voter| answers.get(voter) == Some(&false));
        let timeout = case.timeout();
        let needs = if let Phase::Fetching { needs, .. } = case.phase { needs } else { Slot::ZERO };
        // A state that is only outvoted must not become the source of a peer that lags.
        let trimmed = if case.is_damaged { cx.replica.status(now).trimmed } else { Slot::ZERO };
        cx.io.send_audit(&voters, Extension::Seek { needs, trimmed }.into());
        match &mut case.phase {
            _ if cx.machine.awaits_restore() => {}
            // The next check of the machine's health decides again.
            Phase::Tolerated if has_donor || (cx.machine.get().is_some() && cx.machine.health().is_ok()) => {
                self.case = None;
                self.show(now, cx.group);
            }
            Phase::Tolerated => {}
            _ if is_last_copy && !planted::is(Bug::LastCopyIsWithheld) => {
                case.phase = Phase::Tolerated;
                case.finding.donors.clear();
                self.last = Some((now, Err("no other voter has a healthy state".into())));
                self.publish(cx);
            }
            Phase::Suspended | Phase::Waiting { .. } => cx.hand_over(),
            Phase::Fetching { bytes, progress_at, heard_at, .. } => {
                let fetched = cx.replica.status(now).fetch.map_or(0, |fetch| fetch.done_bytes);
                if fetched > *bytes {
                    *bytes = fetched;
                    *progress_at = now;
                }
                if has_donor || *progress_at == now {
                    *heard_at = now;
                }
                // The log cannot be trimmed during a fetch.
                if now.since(*heard_at) >= timeout || now.since(*progress_at) >= MAX_TIMEOUT {
                    case.finding.donors.clear();
                    self.fail(cx, "no healthy peer has provided a snapshot".to_string());
                }
            }
        }
    }

    fn fail<I: Io>(&mut self, cx: &mut Context<'_, I>, why: String) {
        log!(warn, cx, why, "the state could not be replaced");
        self.last = Some((cx.now, Err(why)));
        if let Some(adoption) = self.case.take_if(|case| case.is_voluntary()) {
            self.case = adoption.suspension.map(|suspension| Case::suspended(suspension, cx.now));
        } else if let Some(case) = self.case.as_mut().filter(|case| case.phase != Phase::Suspended) {
            case.phase = Phase::Waiting { until: cx.now.plus(case.timeout().min(TIMEOUT * 6)) };
            case.failures = case.failures.saturating_add(1);
        }
        self.publish(cx);
    }

    /// The machine has a peer's state now.
    pub(super) fn on_restored<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        self.is_kept = false;
        let was_disputed = mem::take(&mut self.is_disputed);
        let finding = self.case.take().map(|case| case.finding);
        let behind = || was_disputed.then(|| Finding { why: BEHIND.into(), ..Finding::default() });
        let Some(finding) = finding.or_else(behind) else { return };
        // Any later replacement is counted too, because it may overwrite the second copy.
        if self.replaced.is_some() || matches!(finding.ground, None | Some(Ground::Difference)) {
            self.replaced.get_or_insert_default().add(&finding);
        }
        let why = finding.why;
        log!(warn, cx, why, "the state has been replaced by a peer's");
        cx.group.metrics.state_repairs.increment();
        if self.completed.len() == MAX_REPAIRS {
            self.completed.pop_front();
        }
        self.completed.push_back(cx.now);
        self.last = Some((cx.now, Ok(why)));
        self.publish(cx);
    }
}

/// A handover is faster than the election that a leader's fetch would force.
fn soonest_fetch<I: Io>(cx: &Context<'_, I>) -> Time {
    if cx.group.leads() { cx.now.plus(INTERVAL) } else { cx.now }
}

/// Those that have state.
fn other_voters<I: Io>(cx: &Context<'_, I>) -> Vec<NodeId> {
    let is_other =
        |it: &&Member| it.role == Role::Voter && !it.is_witness() && it.node != cx.group.identity.node;
    cx.group.membership.members.iter().filter(is_other).map(|member| member.node).collect()
}
