//! When rounds of comparison are due, and what their reports mean.

use std::{collections::VecDeque, mem, time::Duration, vec::Vec};

use super::{
    relation::{Coverage, Depth, Relation, is_same_release},
    scans::Scans,
    vote::{History, Reports, Review, Tally, Vote},
};
use crate::{
    host::status::DigestComparison,
    state_machine::row_digests,
    support::SmallMap,
    types::{MAX_MEMBERS, Membership, NodeId, Slot, StorageId, Time},
    wire::audit::{Report, Round},
};

/// The shortest pause between two rounds, and the delay before a replica's first request.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The pause between periodic rounds, if digests are cheap.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a digest is this multiple of the time that it took to compute, so digests use at most 0.5%
/// of the slowest replica's time.
pub(super) const COST_FACTOR: u32 = 200;
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// How many rounds are remembered, for replicas that lag.
pub(super) const MAX_ROUNDS: usize = 8;
/// Replaces [`COST_FACTOR`] while the replicas have different releases, so that a faulty rollout shows early.
const ROLLOUT_COST_FACTOR: u32 = 10;

pub(super) struct Verdict {
    pub(super) comparison: DigestComparison,
    pub(super) vote: Vote,
    pub(super) review: Review,
    pub(super) difference: Option<Depth>,
    pub(super) best_match: Option<Depth>,
    /// Whether a peer could compare a scan.
    pub(super) has_same_release: bool,
    /// Whether one with another release differs.
    pub(super) do_releases_differ: bool,
}

pub(super) struct Rounds {
    own: NodeId,
    leader: Option<NodeId>,
    /// Recent rounds, oldest first.
    recent: VecDeque<(Round, Reports)>,
    /// Rounds whose slot this replica has not reached.
    targets: VecDeque<Round>,
    /// The members that have reported, with their disks. Any other member is new, so its request for a round
    /// does not wait for the cost budget.
    reported: SmallMap<NodeId, StorageId>,
    /// The peers whose digest differed when it was last compared, and whether only a full round has shown that.
    differing: SmallMap<NodeId, bool>,
    /// Likewise for [`DigestComparison::is_disputed`].
    disputed: Option<bool>,
    /// That of this replica's last report.
    release: Option<u64>,
    pub(super) history: History,
    pub(super) scans: Scans,
    /// The depth of the comparison that the replica needs for its confirmation, if it does.
    awaited: Option<Depth>,
    /// When this replica next requests a round; `None` once it is verified.
    request_at: Option<Time>,
    backoff: Duration,
    is_urgent: bool,
    /// When the leader starts a round that was requested.
    requested_for: Option<Time>,
    has_advanced: bool,
    /// No round starts before this time.
    earliest: Time,
    /// When the cost budget allows the next round.
    affordable_at: Time,
}

impl Rounds {
    pub(super) const fn new(own: NodeId, history: History, now: Time) -> Self {
        Self {
            own,
            leader: None,
            recent: VecDeque::new(),
            targets: VecDeque::new(),
            reported: SmallMap::new(),
            differing: SmallMap::new(),
            disputed: None,
            release: None,
            history,
            scans: Scans::NONE,
            awaited: None,
            request_at: Some(now.plus(MIN_PAUSE)),
            backoff: MIN_PAUSE,
            // The process may have a new release. One digest costs less than the start has.
            is_urgent: true,
            requested_for: None,
            has_advanced: false,
            earliest: now,
            affordable_at: now.plus(INTERVAL),
        }
    }

    pub(super) const fn set_leader(&mut self, leader: Option<NodeId>) {
        self.leader = leader;
    }

    pub(super) fn differing_peers(&self) -> usize {
        self.differing.len()
    }

    pub(super) const fn awaited(&self) -> Option<Depth> {
        self.awaited
    }

    /// Requests rounds for as long as a comparison is awaited.
    pub(super) fn set_awaited(&mut self, now: Time, awaited: Option<Depth>) {
        match (mem::replace(&mut self.awaited, awaited), awaited) {
            (None, Some(_)) => self.reverify(now),
            (Some(_), None) if !self.is_urgent => self.request_at = None,
            _ => {}
        }
    }

    /// When a request or a round is due. An idle, verified replica has no timer.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.leader?;
        self.request_at.into_iter().chain(self.start_at()).min()
    }

    fn start_at(&self) -> Option<Time> {
        if self.leader != Some(self.own) {
            return None;
        }
        let periodic = self.has_advanced.then_some(self.affordable_at);
        self.requested_for
            .into_iter()
            .chain(periodic)
            .chain(self.scans.start_at())
            .min()
            .map(|at| at.max(self.earliest))
    }

    /// Delays requests and rounds, because the replica is computing a digest or catching up.
    pub(super) fn postpone(&mut self, now: Time) {
        self.earliest = now.plus(MIN_PAUSE);
        self.request_at = self.request_at.map(|at| at.max(self.earliest));
    }

    /// Cancels pending requests when there is nothing to compare: the group has one member, or the machine
    /// has no digest.
    pub(super) fn skip(&mut self, now: Time) {
        self.affordable_at = self.affordable_at.max(now.plus(INTERVAL));
        self.stop_requesting();
        self.requested_for = None;
        self.has_advanced = false;
    }

    pub(super) const fn stop_requesting(&mut self) {
        if self.awaited.is_none() {
            self.request_at = None;
        }
        self.is_urgent = false;
    }

    /// Forgets all results, so that no late report is held against a new state.
    pub(super) fn forget(&mut self) {
        self.recent.clear();
        self.differing.clear();
        self.disputed = None;
        self.scans = Scans::NONE;
    }

    pub(super) fn wants_full(&self, now: Time, epoch: Option<u64>) -> bool {
        epoch.is_some_and(|epoch| {
            self.scans.is_wanted(now, epoch, self.differing.values().any(|needs_full| *needs_full))
        })
    }

    /// Until the next agreement, this replica's vote cannot repair a peer.
    pub(super) const fn reverify_urgently(&mut self, now: Time) {
        self.reverify(now);
        self.is_urgent = true;
    }

    const fn reverify(&mut self, now: Time) {
        self.request_at = Some(now.plus(MIN_PAUSE));
        self.backoff = MIN_PAUSE;
    }

    pub(super) const fn request_urgently(&mut self, now: Time) {
        self.request_at = Some(now);
        self.backoff = MIN_PAUSE;
        self.is_urgent = true;
    }

    /// If a request for a round is due, returns the leader to send it to and whether it is urgent.
    pub(super) fn take_request(&mut self, now: Time) -> Option<(NodeId, bool)> {
        let leader = self.leader.filter(|_| self.request_at.is_some_and(|at| at <= now))?;
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
        self.request_at = Some(now.plus(self.backoff));
        Some((leader, self.is_urgent || self.awaited.is_some()))
    }

    pub(super) fn on_request(&mut self, now: Time, from: NodeId, storage: StorageId, is_urgent: bool) {
        let is_new = self.reported.get(&from) != Some(&storage);
        let at = if is_urgent || is_new { now } else { self.affordable_at };
        self.requested_for = Some(self.requested_for.map_or(at, |other| other.min(at)));
    }

    /// The round that this leader starts now, if one is due. `last` is the last slot of its log.
    pub(super) fn due_round(&self, now: Time, last: Slot) -> Option<Round> {
        let round = Round { slot: last, nonce: now.since_origin().as_nanos() as u64 };
        let round = if self.scans.start_at().is_some_and(|at| at <= now) { round.full() } else { round };
        self.start_at().is_some_and(|at| at <= now).then_some(round)
    }

    /// Records the start of a round. Returns whether the digest is needed now, because the round's slot
    /// equals `queued`, the last slot given to the machine.
    pub(super) fn on_start(&mut self, now: Time, round: Round, queued: Slot) -> bool {
        self.requested_for = None;
        self.has_advanced = false;
        self.earliest = now.plus(MIN_PAUSE);
        self.affordable_at = self.affordable_at.max(now.plus(INTERVAL));
        if round.is_full() {
            self.scans.note_start(now);
        }
        if round.slot > queued {
            // The new round supersedes those at the same or a later slot. This also keeps `targets` sorted.
            self.targets.retain(|target| target.slot < round.slot);
            if self.targets.len() == MAX_ROUNDS {
                self.targets.pop_front();
            }
            self.targets.push_back(round);
        }
        round.slot == queued
    }

    /// Called when the entry at `slot` is given to the machine. Returns the round, if any, that needs a
    /// digest right after that entry.
    pub(super) fn on_entry(&mut self, slot: Slot) -> Option<Round> {
        while let Some(round) = self.targets.pop_front_if(|round| round.slot <= slot) {
            if round.slot == slot {
                return Some(round);
            }
        }
        self.has_advanced = true;
        None
    }

    /// Records this replica's or a peer's digest. Returns the peers newly found to differ from this replica.
    pub(super) fn on_report(
        &mut self,
        now: Time,
        round: Round,
        (from, storage): (NodeId, StorageId),
        report: Report,
        members: &Membership,
    ) -> Vec<NodeId> {
        let is_member = |node: &NodeId| members.member(*node).is_some();
        self.reported.retain(|node, _| is_member(node));
        self.differing.retain(|node, _| is_member(node));
        if !is_member(&from) {
            return Vec::new();
        }
        self.reported.insert(from, storage);
        if round.is_full() {
            self.scans.note_cost(report.cost);
        } else {
            self.affordable_at = self.affordable_at.max(now.plus(report.cost.saturating_mul(COST_FACTOR)));
        }
        self.is_urgent &= from != self.own;
        if self.reports(round).is_none() {
            if self.recent.len() == MAX_ROUNDS {
                self.recent.pop_front();
            }
            self.recent.push_back((round, Reports::new()));
        }
        let Some((_, reports)) = self.recent.iter_mut().find(|(known, _)| *known == round) else {
            return Vec::new();
        };
        if reports.len() == MAX_MEMBERS || reports.insert(from, (storage, report)).is_some() {
            return Vec::new();
        }
        // This replica may have missed the round, so its release is remembered.
        if from == self.own {
            self.release = Some(report.strict.release);
        }
        let release = self.release.unwrap_or(report.strict.release);
        if !round.is_full() && reports.values().any(|(_, it)| it.strict.release != release) {
            let slowest = reports.values().map(|(_, it)| it.cost).max().unwrap_or_default();
            let pause = slowest.saturating_mul(ROLLOUT_COST_FACTOR).max(INTERVAL);
            self.affordable_at = self.affordable_at.min(now.plus(pause));
        }
        let Some((_, own)) = reports.get(&self.own) else { return Vec::new() };
        let mut mismatches = Vec::new();
        let is_newly_compared = |peer: NodeId| peer != self.own && (from == self.own || from == peer);
        for (peer, (_, theirs)) in reports.iter().filter(|(peer, _)| is_newly_compared(**peer)) {
            if Relation::of(own, theirs) != Relation::Equal {
                self.differing.insert(*peer, round.is_full());
                mismatches.push(*peer);
            } else if round.is_full() || self.differing.get(peer) == Some(&false) {
                self.differing.remove(peer);
            }
        }
        mismatches
    }

    pub(super) fn reports(&self, round: Round) -> Option<&Reports> {
        self.recent.iter().find(|(known, _)| *known == round).map(|(_, reports)| reports)
    }

    /// Judges this replica by the reports so far. Returns `None` until its own report and at least one peer's
    /// have arrived.
    pub(super) fn evaluate(
        &mut self,
        now: Time,
        (round, coverage): (Round, Coverage),
        members: &Membership,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Option<Verdict> {
        let reports = self.reports(round).filter(|reports| reports.len() > 1)?;
        let (_, own) = *reports.get(&self.own)?;
        let tally = Tally { node: self.own, own: &own, coverage, reports, members };
        let nodes = |holds: &dyn Fn(&Report) -> bool| -> Vec<NodeId> {
            reports
                .iter()
                .filter(|(node, (_, report))| **node != self.own && holds(report))
                .map(|(node, _)| *node)
                .collect()
        };
        let relation = |report: &Report| Relation::of(&own, report);
        let is_decided = tally.is_decided();
        let vote = tally.vote(&is_up);
        let review = tally.review(is_up);
        let difference = tally.difference();
        let best_match = tally.best_match();
        let is_agreement = tally.is_agreement();
        let has_diverged = !nodes(&|report| relation(report) == Relation::Diverged).is_empty();
        let is_confirmed = matches!(vote, Vote::Confirmed(_));
        let has_same_release = !nodes(&|report| is_same_release(&own, report)).is_empty();
        let other_releases = nodes(&|report| !is_same_release(&own, report));
        let equal = nodes(&|report| relation(report) == Relation::Equal);
        let mut different = nodes(&|report| relation(report) != Relation::Equal);
        different.retain(|peer| self.differing.contains_key(peer));
        if is_agreement {
            self.history.note_agreement(round.is_full());
        }
        if has_diverged && matches!(vote, Vote::Disputed | Vote::Outvoted(_) | Vote::Refuted(_)) {
            self.disputed = Some(round.is_full());
        } else if self.differing.is_empty()
            || (is_confirmed && (round.is_full() || self.disputed == Some(false)))
        {
            self.disputed = None;
        }
        if is_decided && !self.is_urgent && self.awaited.is_none() {
            self.request_at = None;
        } else if !different.is_empty() && self.request_at.is_none() {
            // Digests differ but the result is undecided, perhaps because a report was lost. Request another
            // round, since an idle group would not start one by itself.
            self.reverify(now);
        }
        let do_releases_differ = other_releases.iter().any(|peer| different.contains(peer));
        let comparison = DigestComparison {
            slot: round.slot,
            digest: row_digests::summary((own.digest, own.rows)),
            equal,
            different,
            is_disputed: self.disputed.is_some(),
        };
        Some(Verdict {
            comparison,
            vote,
            review,
            difference,
            best_match,
            has_same_release,
            do_releases_differ,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{types::Member, wire::audit::Strict};

    const ROUND: Round = Round { slot: Slot(9), nonce: 0 };

    fn at(seconds: u64) -> Time {
        Time::at(Duration::from_secs(seconds))
    }

    fn voters() -> Membership {
        let voter = |node| Member { storage: Some(StorageId(1)), ..Member::voter(NodeId(node), "") };
        Membership::new([1, 2, 3].map(voter))
    }

    fn report(digest: u64, release: u64, seconds: u64) -> Report {
        let strict = Strict { release, digest };
        Report {
            digest,
            is_stable: false,
            cost: Duration::from_secs(seconds),
            strict,
            basis: None,
            rows: None,
        }
    }

    fn leader() -> Rounds {
        let mut audit = Rounds::new(NodeId(1), History::default(), at(0));
        audit.set_leader(Some(NodeId(1)));
        audit.on_start(at(0), ROUND, ROUND.slot);
        audit
    }

    #[test]
    fn another_release_is_compared_within_a_minute_and_its_difference_counts_at_once() {
        let mut audit = leader();
        for (node, report) in [(1, report(7, 1, 5)), (2, report(8, 2, 5))] {
            audit.on_report(at(5), ROUND, (NodeId(node), StorageId(1)), report, &voters());
        }
        let verdict = audit.evaluate(at(5), (ROUND, Coverage::CompleteDigest), &voters(), |_| true).unwrap();
        assert!(verdict.do_releases_differ && verdict.comparison.different == [NodeId(2)]);
        audit.on_entry(Slot(10));
        assert_eq!(audit.start_at(), Some(at(55)));
    }

    #[test]
    fn a_leader_that_misses_a_round_of_a_rollout_starts_the_next_as_early() {
        let mut audit = leader();
        let next = Round { nonce: 1, ..ROUND };
        for (round, node, report) in
            [(ROUND, 1, report(7, 1, 0)), (next, 2, report(7, 2, 5)), (next, 3, report(7, 2, 4))]
        {
            audit.on_report(at(5), round, (NodeId(node), StorageId(1)), report, &voters());
        }
        audit.on_entry(Slot(10));
        assert_eq!(audit.start_at(), Some(at(55)));
    }

    #[test]
    fn the_slowest_digest_sets_the_pause_for_all_but_new_members() {
        let mut audit = leader();
        audit.on_report(at(5), ROUND, (NodeId(2), StorageId(1)), report(7, 1, 5), &voters());
        assert_eq!(audit.start_at(), None, "an idle group starts no round");
        audit.on_entry(Slot(10));
        audit.on_request(at(6), NodeId(2), StorageId(1), false);
        assert_eq!(audit.start_at(), Some(at(1_005)));
        audit.on_request(at(6), NodeId(2), StorageId(2), false);
        assert_eq!(audit.start_at(), Some(at(6)));
    }
}
