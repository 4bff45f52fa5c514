//! Replaces a state that is outvoted or damaged, or that an operator has rejected.
//!
//! 1. The replica *withholds* its state: it refuses requests, hands over its leadership, and provides neither snapshots nor
//!    digests. It still votes and applies, so the group keeps its majority and the log is trimmed.
//! 2. It sets a copy of the state aside.
//! 3. It stops applying, and fetches a healthy peer's snapshot. Any restore ends the repair.
//!
//! The state is intact until that restore, so every step can be undone. That happens if all other voters report that they
//! have no healthy state either.

mod record;

use std::{
    collections::{BTreeMap, VecDeque},
    format, mem,
    string::{String, ToString},
    time::Duration,
    vec,
    vec::Vec,
};

use self::record::Finding;
pub(crate) use self::record::RepairRecord;
use super::{
    alarms,
    condition::Condition,
    context::Context,
    end::End,
    fault::Fault,
    health::{Cause, Health},
    io::{Io, Notice},
    job::{Done, Job, JobKind},
    status::RepairStatus,
    store::{self, Cancel, CancelOnDrop},
};
use crate::{
    alarm::AlarmKind,
    planted::{self, Bug},
    snapshot::{SnapshotError, SnapshotHeader},
    state_machine::FaultKind,
    types::{Member, NodeId, Role, Slot, Time},
    wire::audit::Extension,
};

/// How often the peers are asked for their condition.
const INTERVAL: Duration = Duration::from_secs(1);
/// A fault that returns after each repair gets this many per [`PERIOD`].
const MAX_REPAIRS: usize = 3;
const PERIOD: Duration = Duration::from_hours(1);
/// How long a fetch may lack both progress and a healthy donor, and the first pause after a failure. It doubles each time, up to
/// [`PERIOD`] for a fetch: a donor of release 0.2.4 does not report its condition while it writes its snapshot.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Repair {
    record: RepairRecord,
    case: Option<Case>,
    /// When the last repairs were completed, oldest first.
    completed: VecDeque<Time>,
    last: Option<(Time, Result<String, String>)>,
    /// Set while a job sets the state aside.
    copying: Option<CancelOnDrop>,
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

struct Case {
    finding: Finding,
    phase: Phase,
    /// Nothing is wrong but for the operator's choice, so a failure or a restart ends the case.
    is_voluntary: bool,
    /// The machine has reported damage, so it may be unable to write a snapshot.
    is_damaged: bool,
    failures: u32,
    ask_at: Time,
    /// Whether each peer that has answered since the last question is healthy.
    answers: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The state is damaged, but serves because no voter has a better one.
    Tolerated,
    Waiting {
        until: Time,
    },
    Fetching {
        needs: Slot,
        bytes: u64,
        progress_at: Time,
        heard_at: Time,
    },
}

impl Case {
    const fn new(finding: Finding, phase: Phase, now: Time) -> Self {
        Self {
            finding,
            phase,
            is_voluntary: false,
            is_damaged: false,
            failures: 0,
            ask_at: now,
            answers: BTreeMap::new(),
        }
    }

    fn timeout(&self) -> Duration {
        (TIMEOUT * (1 << self.failures.min(10))).min(PERIOD)
    }

    fn accepts(&self, donor: NodeId) -> bool {
        self.finding.donors.is_empty() || self.finding.donors.contains(&donor)
    }
}

impl Repair {
    pub(super) fn new(mut record: RepairRecord, now: Time) -> Self {
        let restored = record.restored.take().filter(|_| !planted::is(Bug::RestartForgetsWrongState));
        let case = restored.map(|finding| Case::new(finding, Phase::Waiting { until: now }, now));
        Self {
            record,
            case,
            completed: VecDeque::new(),
            last: None,
            copying: None,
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
            (_, Some((_, Err(why)))) if case.failures > 0 => format!("The repair will be retried: {why}"),
            (Phase::Waiting { until }, _) if until.since(now) > INTERVAL => format!(
                "It has been repaired {MAX_REPAIRS} times within an hour; remove the cause, and restart the node"
            ),
            _ => "It is taking a peer's state".into(),
        };
        Some(format!("this replica withholds its state: {}. {outlook}", case.finding.why))
    }

    /// Makes the condition and the alarms follow the case.
    pub(super) fn show(&self, now: Time, health: &Health) {
        let tolerated = self.case.as_ref().filter(|case| case.phase == Phase::Tolerated);
        let text = |case: &Case| {
            format!("serves its own state, because no other voter has a healthy one: {}", case.finding.why)
        };
        health.alarms.set(AlarmKind::StateDamaged, tolerated.map(text));
        self.show_last(now, health);
        match self.reason(now) {
            Some(why) => health.enter(Condition::Withheld, why),
            None => health.leave(Cause::Withheld),
        }
    }

    pub(super) fn show_last(&self, now: Time, health: &Health) {
        let text = self.last.as_ref().and_then(|(at, outcome)| {
            let age = Some(now.since(*at)).filter(|age| *age < alarms::SHOWN)?.as_secs();
            Some(format!(
                "was repaired with a peer's state {age} s ago; the cause was: {}",
                outcome.as_ref().ok()?
            ))
        });
        health.alarms.set(AlarmKind::Repaired, text);
    }

    #[inline]
    pub(super) fn on_healthy<I: Io>(&mut self, cx: &Context<'_, I>) {
        if mem::take(&mut self.serves_damage) {
            self.show(cx.now, &cx.group.health);
        }
    }

    /// `donors` agree on another state at `slot`.
    pub(super) fn on_outvoted<I: Io>(
        &mut self,
        cx: &mut Context<'_, I>,
        slot: Slot,
        donors: Vec<NodeId>,
        is_stable: bool,
    ) {
        if is_stable && !(cx.group.settings.replica.snapshots && self.record.is_durable()) {
            // Only the log can remember it.
            cx.replica.quarantine_diverged(slot);
        } else if cx.group.is_visible() {
            self.withhold(cx, format!("it differed from the majority's at slot {slot}"), donors);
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
        if !is_last_copy && self.case.is_none() {
            self.withhold(cx, error.why, Vec::new());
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
        let case = self.case.get_or_insert_with(|| {
            let why = format!("an operator has chosen that of node {donor}");
            Case {
                is_voluntary: true,
                ..Case::new(Finding { why, donors: Vec::new(), is_set_aside: false }, phase, cx.now)
            }
        });
        if mem::replace(&mut case.finding.donors, vec![donor]) != [donor]
            || !matches!(case.phase, Phase::Fetching { .. })
        {
            case.phase = phase;
            self.publish(cx);
        }
    }

    pub(super) fn withhold<I: Io>(&mut self, cx: &mut Context<'_, I>, why: String, donors: Vec<NodeId>) {
        let oldest = self.completed.front().filter(|_| self.completed.len() == MAX_REPAIRS);
        let soonest = soonest_fetch(cx);
        let until = oldest.map_or(soonest, |oldest| oldest.plus(PERIOD).max(soonest));
        self.case =
            Some(Case::new(Finding { why, donors, is_set_aside: false }, Phase::Waiting { until }, cx.now));
        self.publish(cx);
    }

    /// Makes the replica, the record and the node follow a change of the case. It ends any fetch.
    fn publish<I: Io>(&self, cx: &mut Context<'_, I>) {
        self.show(cx.now, &cx.group.health);
        self.enforce(cx);
        let case = self.case.as_ref().filter(|case| self.is_pending() && !case.is_voluntary);
        self.record.save(cx, case.map(|case| &case.finding));
        cx.io.notify(Notice::Repair(RepairStatus { last: self.last.clone() }));
    }

    pub(super) fn on_seek<I: Io>(&self, cx: &mut Context<'_, I>, from: NodeId, needs: Slot) {
        // A replica on standby provides no snapshot, but may soon, like one that is down.
        if self.case.is_some() || !cx.machine.is_on_standby() {
            let is_healthy = self.case.is_none() && !cx.replica.status(cx.now).lacks_snapshot;
            cx.io.send_audit(&[from], Extension::Condition { is_healthy }.into());
        }
        cx.replica.fill(needs);
    }

    pub(super) fn on_condition(&mut self, from: NodeId, is_healthy: bool) {
        if let Some(case) = &mut self.case {
            case.answers.insert(from, is_healthy);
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
            // The part that is in memory has to catch up first.
            Some(_) if !cx.machine.is_at(cx.machine.applied()) => return,
            None if !cx.machine.is_broken() => return,
            _ => cx.machine.applied(),
        };
        if case.finding.is_set_aside || cx.machine.is_broken() || reached == Slot::ZERO {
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
            let cancel = Cancel::clone(self.copying.insert(CancelOnDrop::default()));
            cx.io.spawn(Job::new(JobKind::SetAside, move |runner| {
                let result =
                    runner.store().and_then(|store| store::set_aside(store, &header, source?, cancel));
                runner.report(Done::SetAside(result));
            }));
        }
    }

    pub(super) fn on_set_aside<I: Io>(&mut self, cx: &mut Context<'_, I>, result: Result<(), SnapshotError>) {
        self.copying = None;
        let Some(case) = &mut self.case else { return };
        match result {
            Ok(()) => log!(info, cx, "the state has been set aside"),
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
        cx.io.send_audit(&voters, Extension::Seek { needs }.into());
        match &mut case.phase {
            _ if cx.machine.awaits_restore() => {}
            // The next check of the machine's health decides again.
            Phase::Tolerated if has_donor || (cx.machine.get().is_some() && cx.machine.health().is_ok()) => {
                self.case = None;
                self.show(now, &cx.group.health);
            }
            Phase::Tolerated => {}
            _ if is_last_copy && !planted::is(Bug::LastCopyIsWithheld) => {
                case.phase = Phase::Tolerated;
                case.finding.donors.clear();
                self.last = Some((now, Err("no other voter has a healthy state".into())));
                self.publish(cx);
            }
            Phase::Waiting { .. } => cx.hand_over(),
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
                if now.since(*heard_at) >= timeout || now.since(*progress_at) >= PERIOD {
                    case.finding.donors.clear();
                    self.fail(cx, "no healthy peer has provided a snapshot".to_string());
                }
            }
        }
    }

    fn fail<I: Io>(&mut self, cx: &mut Context<'_, I>, why: String) {
        log!(warn, cx, why, "the state could not be replaced");
        self.last = Some((cx.now, Err(why)));
        self.case.take_if(|case| case.is_voluntary);
        if let Some(case) = &mut self.case {
            case.phase = Phase::Waiting { until: cx.now.plus(case.timeout().min(TIMEOUT * 6)) };
            case.failures = case.failures.saturating_add(1);
        }
        self.publish(cx);
    }

    /// The machine has a peer's state now.
    pub(super) fn on_restored<I: Io>(&mut self, cx: &mut Context<'_, I>) {
        let Some(Case { finding: Finding { why, .. }, .. }) = self.case.take() else { return };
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
