//! The decision whether to hand over, and to whom. It is a function of a [`View`] and of the earlier reports.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use super::{
    handover::HandoverReason,
    pace::Pace,
    penalties::{Offense, Penalties},
    rival::{Benchmark, Rival, is_clearly_lower},
    signal::Trial,
};
use crate::planted::{self, Bug};
use crate::types::{GroupId, NodeId, Slot, Time};
use crate::{core::config::Config, support::SmallMap};

/// If a node that took over for latency is itself the slowest within this many election timeouts, the load of
/// leading is the cause, and another handover would not help.
const PROBATION_TIMEOUTS: u32 = 60;

/// That conclusion is dropped after this many election timeouts without a high latency.
const OVERLOAD_TIMEOUTS: u32 = 1_200;

/// Each byte in flight excuses this much of the leader's latency, which is a throughput of 10 MB/s. Any other
/// leader would have the same queue.
const NANOS_PER_BYTE: u64 = 100;

/// A voter, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) node: NodeId,
    pub(crate) priority: u8,
    /// The last slot that it holds. `None` if it cannot take over, and for the leader itself.
    pub(crate) holds: Option<Slot>,
    /// It can take over, lags by at most one window, and has a direct link to the leader.
    pub(crate) is_eligible: bool,
}

/// The state of the leader's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    Working,
    /// It will soon count as stalled, or it does but the other voters could not elect a leader without it.
    Suspect,
    Stalled,
}

/// The leader's knowledge at one moment.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) now: Time,
    pub(crate) config: &'a Config,
    pub(crate) group: GroupId,
    pub(crate) own: NodeId,
    /// In the order of the membership.
    pub(crate) voters: Vec<Voter>,
    pub(crate) penalties: &'a Penalties,
    pub(crate) disk: Disk,
    pub(crate) in_flight_bytes: usize,
    /// For how long the next heartbeat has been due.
    pub(crate) lateness: Duration,
    /// When this leadership began, if its predecessor handed over for latency.
    pub(crate) relieved_at: Option<Time>,
}

impl View<'_> {
    fn own_priority(&self) -> u8 {
        self.voters.iter().find(|voter| voter.node == self.own).map_or(0, |own| own.priority)
    }

    fn priorities(&self) -> impl Iterator<Item = (NodeId, u8)> {
        self.voters.iter().map(|voter| (voter.node, voter.priority))
    }

    fn has(&self, voter: &Voter, offense: Offense) -> bool {
        self.penalties.has(voter.node, offense, self.now)
    }

    /// See [`PROBATION_TIMEOUTS`].
    fn is_on_probation(&self) -> bool {
        let probation = self.config.election_timeout * PROBATION_TIMEOUTS;
        self.relieved_at.is_some_and(|at| self.now.since(at) < probation)
    }

    fn has_failed(&self, voter: &Voter) -> bool {
        self.has(voter, Offense::FailedTakeover) || self.has(voter, Offense::Outage)
    }

    /// The voters that outrank the leader by priority or balance, best first. The group id orders voters of
    /// equal priority. Ineligible voters take part, so that one voter's outage does not move the groups of
    /// the others.
    fn preferred(&self) -> Vec<Voter> {
        let own = self.own_priority();
        let balances = self.config.balance_leaders;
        let competes = |voter: &Voter| voter.priority > own || (balances && voter.priority == own);
        let mut rest: Vec<Voter> = self.voters.iter().copied().filter(competes).collect();
        rest.sort_by_key(|voter| Reverse(voter.priority));
        let mut ranked = Vec::new();
        for level in rest.chunk_by(|one, other| one.priority == other.priority) {
            let mut level = level.to_vec();
            let mut ticket = self.group.0 as usize;
            while !level.is_empty() {
                let place = ticket % level.len();
                ticket /= level.len();
                ranked.push(level.remove(place));
            }
        }
        ranked.into_iter().take_while(|voter| voter.node != self.own).collect()
    }

    /// The successor of a leader that must go now, without evidence.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let able = self.voters.iter().filter(|voter| voter.holds.is_some());
        let merit = |it: &&Voter| (it.is_eligible, !self.has_failed(it), it.priority, it.holds, it.node);
        able.max_by_key(merit).map(|voter| voter.node)
    }
}

/// A reason to put up with the leader's latency, unless it gets much worse.
#[derive(Clone, Debug, Hash)]
enum Tolerance {
    /// A client named this node when the voters had these priorities. `latency` is `None` until it is known.
    Pinned { among: Vec<(NodeId, u8)>, latency: Option<Duration> },
    /// See [`PROBATION_TIMEOUTS`].
    Overloaded { latency: Duration, last_seen: Time },
}

/// What the leader must do after a heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Decision {
    pub(crate) surveys: Vec<(NodeId, Trial)>,
    pub(crate) handover: Option<(NodeId, HandoverReason)>,
}

/// The outcome of one rule.
#[derive(Clone, Copy, Debug)]
enum Choice {
    /// This voter should lead, if it passes the rehearsal.
    Move(NodeId, HandoverReason),
    /// This voter should lead if its next reports are good. The later rules must wait.
    Examine(NodeId),
}

/// The placement state of one leadership.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Policy {
    pub(crate) pace: Pace,
    /// The voters that are being surveyed.
    rivals: SmallMap<NodeId, Rival>,
    tolerance: Option<Tolerance>,
    is_undecided: bool,
}

impl Policy {
    /// Records a client's request for this node to lead.
    pub(crate) fn pin(&mut self, view: &View<'_>) {
        self.tolerance = Some(Tolerance::Pinned { among: view.priorities().collect(), latency: None });
        self.rivals.clear();
    }

    pub(crate) const fn is_pinned(&self) -> bool {
        matches!(self.tolerance, Some(Tolerance::Pinned { .. }))
    }

    #[cfg(feature = "testing")]
    pub(crate) fn forget_times(&mut self) {
        self.pace = Pace::default();
    }

    /// Whether more reports or the end of a penalty may lead to a handover, so the group must not quiesce.
    pub(crate) const fn is_undecided(&self) -> bool {
        self.is_undecided
    }

    /// Handles a report. Returns false if `from` has failed a rehearsal.
    pub(crate) fn on_report(
        &mut self,
        view: &View<'_>,
        from: NodeId,
        report: (Trial, Option<Duration>),
    ) -> bool {
        let leader = self.benchmark(view);
        let Some(rival) = self.rivals.get_mut(&from) else { return true };
        let was_refuted = [rival.reaches.is_refuted(), rival.keeps_up.is_refuted()];
        let has_passed = rival.on_report(view.now, report, leader, view.config);
        self.is_undecided |=
            rival.has_advantage() || was_refuted != [rival.reaches.is_refuted(), rival.keeps_up.is_refuted()];
        has_passed || report.0 != Trial::Rehearsal
    }

    /// Called at every periodic heartbeat.
    pub(crate) fn decide(&mut self, view: &View<'_>) -> Decision {
        self.review_tolerance(view);
        let preferred = self.preferred(view);
        self.select_rivals(view, &preferred);
        self.is_undecided = false;
        let decision =
            if view.disk == Disk::Working { self.optimize(view, &preferred) } else { self.evacuate(view) };
        for rival in self.rivals.values_mut() {
            rival.passed = None;
        }
        decision
    }

    fn benchmark(&self, view: &View<'_>) -> Benchmark {
        let tolerated = match self.tolerance {
            Some(Tolerance::Pinned { latency, .. }) => Some(latency.unwrap_or(Duration::MAX)),
            Some(Tolerance::Overloaded { latency, .. }) => Some(latency),
            None => None,
        };
        let slack = view.config.heartbeat_interval / 4;
        let floor =
            tolerated.map_or(Duration::ZERO, |latency| latency.saturating_mul(2).saturating_add(slack));
        let excused = Duration::from_nanos((view.in_flight_bytes as u64).saturating_mul(NANOS_PER_BYTE));
        Benchmark {
            current: self.pace.current(view.now).max(view.lateness).saturating_sub(excused),
            best: self.pace.best(),
            floor,
        }
    }

    /// Starts and ends tolerances.
    fn review_tolerance(&mut self, view: &View<'_>) {
        let timeout = view.config.election_timeout;
        let is_outpaced = self.rivals.values().any(|rival| rival.is_faster(100, view.config));
        let has_ended = match &mut self.tolerance {
            Some(Tolerance::Pinned { among, latency }) => {
                *latency = latency.or(self.pace.average());
                is_outpaced || !view.priorities().eq(among.iter().copied())
            }
            _ if is_outpaced && view.is_on_probation() && !planted::is(Bug::LoadRotatesLeaders) => {
                let latency = self.pace.average().unwrap_or_default().max(self.pace.current(view.now));
                self.tolerance = Some(Tolerance::Overloaded { latency, last_seen: view.now });
                self.rivals.clear();
                false
            }
            Some(Tolerance::Overloaded { latency, last_seen }) => {
                if self.pace.current(view.now) > *latency / 2 {
                    *last_seen = view.now;
                }
                view.now.since(*last_seen) >= timeout * OVERLOAD_TIMEOUTS
            }
            None => false,
        };
        if has_ended {
            self.tolerance = None;
        }
    }

    /// [`View::preferred`], without the voters that a tolerance overrules.
    fn preferred(&self, view: &View<'_>) -> Vec<Voter> {
        let mut preferred = view.preferred();
        match self.tolerance {
            Some(Tolerance::Pinned { .. }) => preferred.clear(),
            Some(Tolerance::Overloaded { .. }) => preferred.retain(|it| it.priority > view.own_priority()),
            None => {}
        }
        preferred
    }

    /// Tracks exactly the voters that one of the rules could choose.
    fn select_rivals(&mut self, view: &View<'_>, preferred: &[Voter]) {
        let Benchmark { current, floor, .. } = self.benchmark(view);
        // A pin ends when any voter is much faster.
        let least_priority = if self.is_pinned() { 0 } else { view.own_priority() };
        let mut before = core::mem::take(&mut self.rivals);
        for voter in view.voters.iter().filter(|voter| voter.node != view.own) {
            let mut rival = before.remove(&voter.node).unwrap_or_default();
            rival.expire(view.now, view.config);
            let may_be_faster = is_clearly_lower(floor, current) || rival.has_advantage();
            if view.disk != Disk::Working
                || preferred.iter().any(|it| it.node == voter.node)
                || (may_be_faster && voter.priority >= least_priority)
            {
                self.rivals.insert(voter.node, rival);
            }
        }
    }

    /// The rivals that could take over now.
    fn eligible<'a>(&'a self, voters: &'a [Voter]) -> impl Iterator<Item = (&'a Voter, &'a Rival)> + Clone {
        let eligible = voters.iter().filter(|voter| voter.is_eligible);
        eligible.filter_map(|voter| Some((voter, self.rivals.get(&voter.node)?)))
    }

    /// The rule for a leader whose disk does not work.
    fn evacuate(&mut self, view: &View<'_>) -> Decision {
        let must_go = view.disk == Disk::Stalled && !planted::is(Bug::StalledLeaderStays);
        let handover = self.rescuer(view).filter(|_| must_go).map(|node| (node, HandoverReason::DiskStalled));
        Decision { surveys: self.surveys(view, |_, _| Some(Trial::WithoutLeader)), handover }
    }

    /// The best voter that has a quorum without the leader. Penalties only order the candidates.
    fn rescuer(&self, view: &View<'_>) -> Option<NodeId> {
        let proven =
            self.eligible(&view.voters).filter(|(_, rival)| rival.passed == Some(Trial::WithoutLeader));
        let best =
            proven.max_by_key(|(it, rival)| (!view.has_failed(it), it.priority, Reverse(rival.latency)));
        best.map(|(voter, _)| voter.node)
    }

    /// Applies the rules for a healthy leader, in their order.
    fn optimize(&mut self, view: &View<'_>, preferred: &[Voter]) -> Decision {
        let (higher, equal) =
            preferred.split_at(preferred.partition_point(|it| it.priority > view.own_priority()));
        let choice = self
            .first_proven(view, higher, HandoverReason::Priority)
            .or_else(|| self.fastest(view))
            .or_else(|| self.first_proven(view, equal, HandoverReason::Balance));
        let has_advantage = self.eligible(&view.voters).any(|(_, rival)| rival.has_advantage());
        self.is_undecided |= choice.is_some() || has_advantage;
        if let Some(Choice::Move(node, reason)) = choice
            && self.rivals.get(&node).is_some_and(|rival| rival.passed == Some(Trial::Rehearsal))
        {
            // If the handover fails, the evidence must be collected again.
            self.rivals.remove(&node);
            return Decision { surveys: Vec::new(), handover: Some((node, reason)) };
        }
        let surveys = self.surveys(view, |node, rival| match choice {
            Some(Choice::Move(chosen, _)) if chosen == node => Some(Trial::Rehearsal),
            Some(Choice::Examine(chosen)) if chosen == node => Some(Trial::RoundTrip),
            _ => rival.has_advantage().then_some(Trial::RoundTrip),
        });
        Decision { surveys, handover: None }
    }

    /// The first of `voters` that is neither refuted nor penalized.
    fn first_proven(&mut self, view: &View<'_>, voters: &[Voter], reason: HandoverReason) -> Option<Choice> {
        let is_balance = reason == HandoverReason::Balance;
        for voter in voters.iter().filter(|voter| voter.is_eligible) {
            let Some(rival) = self.rivals.get(&voter.node) else { continue };
            let streak = if is_balance { rival.keeps_up } else { rival.reaches };
            if streak.is_refuted() {
                continue;
            }
            let may_be_slow = view.has(voter, Offense::SlowLeader) || view.is_on_probation();
            if view.has_failed(voter) || (is_balance && may_be_slow) {
                self.is_undecided = true;
                continue;
            }
            let node = voter.node;
            return Some(if streak.is_proven() { Choice::Move(node, reason) } else { Choice::Examine(node) });
        }
        None
    }

    /// The fastest voter, once there is enough evidence that any is clearly faster than the leader.
    fn fastest(&self, view: &View<'_>) -> Option<Choice> {
        // If most voters seem to have had an outage, this node's own link is the likely cause.
        let outages = view.voters.iter().filter(|it| it.node != view.own && view.has(it, Offense::Outage));
        let is_own_fault = 2 * outages.count() > view.voters.len();
        let may_lead = |voter: &Voter| {
            voter.priority == view.own_priority()
                && !view.has(voter, Offense::FailedTakeover)
                && !view.has(voter, Offense::SlowLeader)
                && (is_own_fault || !view.has(voter, Offense::Outage))
        };
        let rivals = self.eligible(&view.voters).filter(|(voter, _)| may_lead(voter));
        if !rivals.clone().any(|(_, rival)| rival.is_faster(100, view.config))
            || planted::is(Bug::SlowLeaderStays)
        {
            return None;
        }
        let contenders = rivals.filter(|(_, rival)| rival.is_faster(50, view.config));
        let (after, node) =
            contenders.filter_map(|(voter, rival)| Some((rival.latency?, voter.node))).min()?;
        let before = self.pace.average().unwrap_or_else(|| self.pace.current(view.now));
        Some(Choice::Move(node, HandoverReason::Latency { before, after }))
    }

    /// The surveys that are due. `urgent` selects the trial of the rivals that are asked at every heartbeat.
    fn surveys(
        &mut self,
        view: &View<'_>,
        urgent: impl Fn(NodeId, &Rival) -> Option<Trial>,
    ) -> Vec<(NodeId, Trial)> {
        let survey = |voter: &Voter| {
            let rival = self.rivals.get_mut(&voter.node)?;
            let trial = urgent(voter.node, rival);
            let is_due = rival.take_survey(view.now, trial.is_some(), view.config);
            is_due.then_some((voter.node, trial.unwrap_or(Trial::RoundTrip)))
        };
        view.voters.iter().filter(|voter| voter.is_eligible).filter_map(survey).collect()
    }
}

#[cfg(test)]
mod tests;
