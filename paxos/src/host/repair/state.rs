//! The decisions of a repair: a pure function from a state, an event and the situation to the next state and its effects.

use std::{collections::VecDeque, format, mem, string::String, time::Duration, vec, vec::Vec};

use super::{
    case::{Case, MAX_TIMEOUT, Phase, TIMEOUT},
    record::{Aside, Finding, Ground, Record, Replaced, Saved},
    trust::{Evidence, Trust},
};
use crate::{
    core::Restraint,
    host::{
        audit::{Review, Ruling, Vote},
        condition::Condition,
    },
    planted::{self, Bug},
    support::SmallMap,
    types::{NodeId, Slot, Time},
};

/// How often the peers are asked for their condition.
const INTERVAL: Duration = Duration::from_secs(1);
/// A fault that returns after each repair gets this many per [`PERIOD`].
const MAX_REPAIRS: usize = 3;
const PERIOD: Duration = Duration::from_hours(1);
const BEHIND: &str = "it fell behind the log while it was disputed";
const REPLAYED: &str = "its replay of the log has not reproduced the state of the voters";
const SUPERSEDED: &str =
    "this executable has got other results than the previous one had on a node that stopped later";

#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) trust: Trust,
    pub(super) case: Option<Case>,
    pub(super) replaced: Option<Replaced>,
    /// When the last attempt has ended, with the cause of the repair or of the failure.
    pub(super) last: Option<(Time, Result<String, String>)>,
    /// When the last repairs were completed, oldest first.
    completed: VecDeque<Time>,
    ask_at: Time,
    /// Whether each peer that has answered since the last question is healthy.
    answers: SmallMap<NodeId, bool>,
}

/// What a decision depends on, besides the state.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    pub(super) now: Time,
    /// Those that have data. `None` until the replica knows its group's members.
    pub(super) other_voters: Option<Vec<NodeId>>,
    pub(super) is_voter: bool,
    pub(super) leads: bool,
    pub(super) has_left: bool,
    pub(super) has_snapshots: bool,
    pub(super) machine: Machine,
    /// The last slot of which the machine has anything.
    pub(super) reached: Slot,
    pub(super) record: Record,
    /// The bytes of the running fetch so far.
    pub(super) fetched: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Machine {
    Idle,
    /// Its part in memory is behind its database.
    Uneven,
    /// A job has it, or is setting its state aside.
    Busy,
    /// A run has hit damage.
    Broken,
    Restoring,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    Tick,
    Evidence(Evidence),
    Damaged(String),
    Healthy,
    /// The state must be replaced by that of one of `donors`.
    Condemned {
        why: String,
        donors: Vec<NodeId>,
        ground: Ground,
    },
    /// An operator has chosen the state of this node, which overrides the limit on repairs.
    Adopt(NodeId),
    /// An operator has chosen this state. That has no effect on one that is damaged or as good as replaced.
    Keep,
    /// An operator has seen the report of the replaced states.
    Dismiss,
    /// A replica that has fallen behind fetches a snapshot without a repair, and the store then deletes its own.
    SnapshotArrives,
    Answer {
        from: NodeId,
        is_healthy: bool,
    },
    SetAside(Result<Aside, CopyFailure>),
    Restored,
}

#[derive(Clone, Debug)]
pub(super) enum CopyFailure {
    /// The machine or the store provides no snapshots.
    Unsupported,
    Unreadable(String),
    Unwritable(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    SetAside(Aside),
    /// Stops applying, and fetches a snapshot from one of these peers.
    Fetch(Vec<NodeId>),
    RefuseSnapshot,
    /// Asks the other voters for their condition.
    Ask,
    /// To any peer, if none is named.
    HandOver(Option<NodeId>),
    Quarantine(Slot),
    /// The machine cannot continue, and no peer can replace its state.
    Halt,
    /// A peer's state has replaced this one, for this reason.
    Repaired(String),
}

impl State {
    pub(super) fn new(saved: &Saved, now: Time) -> Self {
        let is_kept = !planted::is(Bug::RestartForgetsWrongState);
        let case = |finding| Case::new(finding, Phase::Waiting { until: now });
        Self {
            trust: if is_kept { saved.trust() } else { Trust::Confirmed },
            case: saved.finding.clone().filter(|_| is_kept).map(case),
            replaced: saved.replaced.clone(),
            last: None,
            completed: VecDeque::new(),
            ask_at: now,
            answers: SmallMap::new(),
        }
    }

    pub(super) fn step(&mut self, event: Event, situation: &Situation) -> Vec<Effect> {
        match event {
            Event::Tick => {
                self.note(&Evidence::Silence, situation);
                return self.proceed(situation).into_iter().chain(self.ask(situation)).collect();
            }
            Event::Evidence(Evidence::Round(ruling)) => return self.on_round(ruling, situation),
            Event::Evidence(evidence) => self.note(&evidence, situation),
            Event::Damaged(why) => return self.on_damage(why, situation),
            Event::Healthy => _ = self.case.take_if(|case| case.phase == Phase::Tolerated),
            Event::Condemned { why, donors, ground } => self.condemn(why, donors, ground, situation),
            Event::Adopt(donor) => self.adopt(donor, situation),
            Event::Keep => self.keep(situation),
            Event::Dismiss => {
                self.replaced = None;
                if situation.has_left {
                    self.note(&Evidence::Dismissed, situation);
                }
            }
            Event::SnapshotArrives => return self.on_snapshot(situation),
            Event::Answer { from, is_healthy } => {
                if self.asks() {
                    self.answers.insert(from, is_healthy);
                }
            }
            Event::SetAside(result) => self.on_set_aside(result, situation),
            Event::Restored => return self.on_restored(situation),
        }
        vec![]
    }

    fn note(&mut self, evidence: &Evidence, situation: &Situation) {
        self.trust = self.trust.clone().after(evidence, situation.now);
    }

    fn on_round(&mut self, ruling: Ruling, situation: &Situation) -> Vec<Effect> {
        // Clients have never seen this state, and it has no vote, so it only holds up the rebuild.
        if self.trust == Trust::Unconfirmed
            && !situation.is_voter
            && self.last.is_none()
            && situation.has_snapshots
            && !ruling.declines_repair
            && matches!(ruling.vote, Vote::Disputed | Vote::Outvoted(_) | Vote::Refuted(_))
        {
            self.condemn(REPLAYED.into(), vec![], Ground::Defect, situation);
            return vec![];
        }
        self.note(&Evidence::Round(ruling.clone()), situation);
        if let (Trust::Inherited(_), Review::Superseded(donors)) = (&self.trust, ruling.review) {
            self.condemn(SUPERSEDED.into(), donors, Ground::Difference, situation);
            return vec![];
        }
        let (Trust::Outvoted { why, .. }, Vote::Refuted(donors)) = (&self.trust, ruling.vote) else {
            return vec![];
        };
        if ruling.is_stable && !(situation.has_snapshots && situation.record != Record::NoStore) {
            // Only the log can remember it.
            return vec![Effect::Quarantine(ruling.round.slot)];
        }
        self.condemn(why.clone(), donors, Ground::Difference, situation);
        vec![]
    }

    fn on_damage(&mut self, why: String, situation: &Situation) -> Vec<Effect> {
        if self.case.is_none() {
            if situation.has_snapshots
                && situation.other_voters.as_ref().is_some_and(|voters| !voters.is_empty())
            {
                self.condemn(why, vec![], Ground::Defect, situation);
            } else {
                self.case = Some(Case::of(why, vec![], self.ground(Ground::Defect), Phase::Tolerated));
            }
        }
        if let Some(case) = &mut self.case {
            case.is_damaged = true;
        }
        Vec::from_iter(
            (self.tolerated().is_some() && situation.machine == Machine::Broken).then_some(Effect::Halt),
        )
    }

    const fn ground(&self, otherwise: Ground) -> Ground {
        if self.trust.has_differed() { Ground::Difference } else { otherwise }
    }

    fn condemn(&mut self, why: String, donors: Vec<NodeId>, ground: Ground, situation: &Situation) {
        let oldest = self.completed.front().filter(|_| self.completed.len() == MAX_REPAIRS);
        let soonest = soonest_fetch(situation);
        let until = oldest.map_or(soonest, |oldest| oldest.plus(PERIOD).max(soonest));
        self.open(Case::of(why, donors, self.ground(ground), Phase::Waiting { until }), situation);
    }

    /// Earlier answers may be outdated.
    fn open(&mut self, case: Case, situation: &Situation) {
        self.case = Some(case);
        self.answers.clear();
        self.ask_at = situation.now;
    }

    fn adopt(&mut self, donor: NodeId, situation: &Situation) {
        if !situation.has_snapshots {
            return self.fail("the node has no snapshot store".into(), situation);
        }
        let phase = Phase::Waiting { until: soonest_fetch(situation) };
        if self.case.is_none() {
            let why = format!("an operator has chosen that of node {donor}");
            self.open(Case::of(why, vec![], Ground::Choice, phase), situation);
        }
        let Some(case) = &mut self.case else { return };
        case.chosen = Some(donor);
        if mem::replace(&mut case.finding.donors, vec![donor]) != [donor] || !case.is_fetching() {
            case.phase = phase;
        }
    }

    fn keep(&mut self, situation: &Situation) {
        if situation.machine == Machine::Restoring || self.pending().is_some_and(|case| case.is_damaged) {
            return;
        }
        if self.case.take_if(|case| case.phase != Phase::Tolerated).is_some() {
            self.last = Some((situation.now, Err("an operator has chosen this replica's own state".into())));
        }
        self.note(&Evidence::Kept, situation);
    }

    /// A state that may be the only right one is first set aside.
    fn on_snapshot(&mut self, situation: &Situation) -> Vec<Effect> {
        let is_unprotected = self.case.as_ref().map_or(self.trust.has_differed(), |case| !case.is_fetching());
        if situation.reached == Slot::ZERO || !is_unprotected || planted::is(Bug::CatchUpDropsDisputedState) {
            return vec![];
        }
        if self.case.is_none() {
            self.condemn(BEHIND.into(), vec![], Ground::Difference, situation);
        }
        if let Some(case) = &mut self.case {
            case.is_behind = true;
            if case.failures == 0 {
                case.phase = Phase::Waiting { until: situation.now };
            }
        }
        vec![Effect::RefuseSnapshot]
    }

    /// Takes the next step of a replacement, if it is due and the machine is available.
    fn proceed(&mut self, situation: &Situation) -> Option<Effect> {
        let now = situation.now;
        let case = self.case.as_mut().filter(|case| is_waiting_over(case, now) && situation.has_snapshots)?;
        let has_copy = match situation.machine {
            Machine::Busy | Machine::Restoring => return None,
            // The part that is in memory has to catch up first, if it can.
            Machine::Uneven if !case.is_behind => return None,
            Machine::Idle | Machine::Uneven => case.finding.is_set_aside || situation.reached == Slot::ZERO,
            Machine::Broken => true,
        };
        if !has_copy {
            let is_second = self.replaced.as_ref().is_some_and(Replaced::protects_first_copy);
            return Some(Effect::SetAside(Aside { slot: situation.reached, is_second }));
        }
        // After a crash, only the record protects the copy and reports the replacement.
        match situation.record {
            _ if case.finding.ground != Some(Ground::Difference) => {}
            Record::NoStore | Record::Durable => {}
            Record::Pending => return None,
            Record::Failed => {
                self.fail("its record cannot be written".into(), situation);
                return None;
            }
        }
        let mut donors = situation.other_voters.clone().unwrap_or_default();
        donors.extend(&case.finding.donors);
        donors.retain(|donor| case.accepts(*donor));
        case.phase = Phase::Fetching { bytes: 0, progress_at: now, heard_at: now };
        self.ask_at = now;
        Some(Effect::Fetch(donors))
    }

    fn on_set_aside(&mut self, result: Result<Aside, CopyFailure>, situation: &Situation) {
        let Some(case) = self.case.as_mut().filter(|case| matches!(case.phase, Phase::Waiting { .. })) else {
            return;
        };
        match result {
            Ok(copy) => case.finding.copy = Some(copy),
            // Waiting would not help. A damaged database keeps its own file.
            Err(CopyFailure::Unsupported) => {}
            Err(CopyFailure::Unreadable(_)) if case.is_damaged => {}
            Err(CopyFailure::Unreadable(why) | CopyFailure::Unwritable(why)) => {
                return self.fail(format!("the state cannot be set aside: {why}"), situation);
            }
        }
        case.finding.is_set_aside = true;
    }

    /// Evaluates the peers' answers, and asks again.
    fn ask(&mut self, situation: &Situation) -> Vec<Effect> {
        let now = situation.now;
        if !self.asks() || now < self.ask_at {
            return vec![];
        }
        self.ask_at = now.plus(INTERVAL);
        let answers = mem::take(&mut self.answers);
        let is_accepted = |peer: NodeId| self.case.as_ref().is_none_or(|case| case.accepts(peer));
        let donor = answers.iter().find(|(peer, is_healthy)| **is_healthy && is_accepted(**peer));
        let donor = donor.map(|(peer, _)| *peer);
        let are_all_unhealthy =
            |voters: &Vec<NodeId>| voters.iter().all(|it| answers.get(it) == Some(&false));
        let is_last_copy = situation.other_voters.as_ref().is_some_and(are_all_unhealthy)
            && !planted::is(Bug::LastCopyIsWithheld);
        let mut effects = vec![Effect::Ask];
        match self.case.as_ref().map(|case| case.phase) {
            _ if situation.machine == Machine::Restoring => {}
            // The next check of the machine's health decides again.
            Some(Phase::Tolerated) if donor.is_some() && situation.has_snapshots => self.case = None,
            _ if is_last_copy => self.on_last_copy(situation),
            Some(Phase::Fetching { .. }) => self.watch_fetch(donor.is_some(), situation),
            _ if !situation.leads => {}
            _ if self.restraint() == Restraint::Withheld => effects.push(Effect::HandOver(None)),
            // All replicas may refuse, and one of them must lead the rounds.
            _ if self.is_healthy() || self.condition().may_lead() => {}
            _ => effects.extend(donor.map(|peer| Effect::HandOver(Some(peer)))),
        }
        effects
    }

    fn on_last_copy(&mut self, situation: &Situation) {
        self.note(&Evidence::LastCopy, situation);
        if let Some(mut case) = self.case.take_if(|case| case.phase != Phase::Tolerated) {
            self.last = Some((situation.now, Err("no other voter has a healthy state".into())));
            case.phase = Phase::Tolerated;
            case.forget_donors();
            self.case = case.is_damaged.then_some(case);
        }
    }

    fn watch_fetch(&mut self, has_donor: bool, situation: &Situation) {
        let now = situation.now;
        let Some(case) = &mut self.case else { return };
        let timeout = case.timeout();
        let Phase::Fetching { bytes, progress_at, heard_at } = &mut case.phase else { return };
        if situation.fetched > *bytes {
            *bytes = situation.fetched;
            *progress_at = now;
        }
        if has_donor || *progress_at == now {
            *heard_at = now;
        }
        // The log cannot be trimmed during a fetch.
        if now.since(*heard_at) >= timeout || now.since(*progress_at) >= MAX_TIMEOUT {
            case.forget_donors();
            self.fail("no healthy peer has provided a snapshot".into(), situation);
        }
    }

    fn fail(&mut self, why: String, situation: &Situation) {
        self.last = Some((situation.now, Err(why)));
        self.case.take_if(|case| case.is_voluntary());
        if let Some(case) = self.case.as_mut().filter(|case| case.phase != Phase::Tolerated) {
            case.phase = Phase::Waiting { until: situation.now.plus(case.timeout().min(TIMEOUT * 6)) };
            case.failures = case.failures.saturating_add(1);
        }
    }

    fn on_restored(&mut self, situation: &Situation) -> Vec<Effect> {
        let case = self.case.take();
        let behind = self.trust.has_differed().then(|| Finding { why: BEHIND.into(), ..Finding::default() });
        self.note(
            &Evidence::Restored { is_adopted: case.as_ref().is_some_and(Case::is_voluntary) },
            situation,
        );
        let Some(finding) = case.map(|case| case.finding).or(behind) else { return vec![] };
        // Any later replacement is counted too, because it may overwrite the second copy.
        if self.replaced.is_some() || matches!(finding.ground, None | Some(Ground::Difference)) {
            self.replaced.get_or_insert_default().add(&finding);
        }
        if self.completed.len() == MAX_REPAIRS {
            self.completed.pop_front();
        }
        self.completed.push_back(situation.now);
        self.last = Some((situation.now, Ok(finding.why.clone())));
        vec![Effect::Repaired(finding.why)]
    }
}

/// What follows from the state.
impl State {
    /// The replacement that is under way.
    pub(super) fn pending(&self) -> Option<&Case> {
        self.case.as_ref().filter(|case| case.phase != Phase::Tolerated)
    }

    pub(super) fn tolerated(&self) -> Option<&Case> {
        self.case.as_ref().filter(|case| case.phase == Phase::Tolerated)
    }

    pub(super) fn condition(&self) -> Condition {
        if self.pending().is_some() { Condition::Withheld } else { self.trust.condition() }
    }

    pub(super) fn restraint(&self) -> Restraint {
        if self.pending().is_some() { Restraint::Withheld } else { self.trust.restraint() }
    }

    /// Whether a peer may take this state, at least soon.
    pub(super) fn is_healthy(&self) -> bool {
        self.case.is_none() && (!self.trust.is_suspect() || self.trust.is_chosen())
    }

    fn asks(&self) -> bool {
        self.case.is_some() || self.trust.is_suspect()
    }

    /// When the next [`Event::Tick`] is due at the latest.
    pub(super) fn deadline(&self) -> Option<Time> {
        let challenge = if let Trust::Challenged { until, .. } = self.trust { until } else { None };
        challenge.into_iter().chain(self.asks().then_some(self.ask_at)).min()
    }

    /// Whether an [`Event::Tick`] may have an effect.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.deadline().is_some_and(|at| at <= now)
            || self.case.as_ref().is_some_and(|case| is_waiting_over(case, now))
    }

    /// Explains the [`condition`](Self::condition) to an operator.
    pub(super) fn reason(&self, now: Time) -> String {
        let withheld =
            |why: &str, outlook: &str| format!("this replica withholds its state: {why}. {outlook}");
        if let Some(case) = self.pending() {
            let outlook = match (case.phase, &self.last) {
                (_, Some((_, Err(why)))) if case.failures > 0 => format!("The repair will be retried: {why}"),
                (Phase::Waiting { until }, _) if until.since(now) > INTERVAL => format!(
                    "It has been repaired {MAX_REPAIRS} times within an hour; remove the cause, and restart the node"
                ),
                _ => "It is taking a peer's state".into(),
            };
            return withheld(&case.finding.why, &outlook);
        }
        match &self.trust {
            Trust::Outvoted { why, .. } => withheld(
                why,
                "It is not replaced until an operator chooses a state with 'member diff' and 'member adopt'",
            ),
            Trust::Rewritten(slot) => withheld(
                &format!(
                    "this executable has replayed the log, and has not reached the state that the previous one had at slot {slot}"
                ),
                "To keep what clients have seen, start the previous release once and stop it gracefully. Or choose a state with 'member adopt'",
            ),
            Trust::Unverified => withheld(
                "the checksums of its database had to be computed again",
                "It serves once a peer has the same rows, or 'member adopt' has chosen it",
            ),
            Trust::Chosen { .. } => {
                "this replica answers no clients until 'member adopt' has completed".into()
            }
            Trust::Disputed { .. } => {
                "this replica answers no clients until an operator chooses a state with 'member adopt'".into()
            }
            Trust::Abandoned => withheld("it has left its group in a dispute", "Its files may be deleted"),
            Trust::Confirmed
            | Trust::Unconfirmed
            | Trust::Replaying
            | Trust::Inherited(_)
            | Trust::Challenged { .. } => String::new(),
        }
    }

    /// What a restart continues with. An adoption ends with the process.
    pub(super) fn saved(&self) -> Saved {
        let finding = self.pending().filter(|case| !case.is_voluntary()).map(|case| case.finding.clone());
        Saved::new(&self.trust, finding, self.replaced.clone())
    }
}

fn is_waiting_over(case: &Case, now: Time) -> bool {
    matches!(case.phase, Phase::Waiting { until } if until <= now)
}

/// A handover is faster than the election that a leader's fetch would force.
fn soonest_fetch(situation: &Situation) -> Time {
    if situation.leads { situation.now.plus(INTERVAL) } else { situation.now }
}
