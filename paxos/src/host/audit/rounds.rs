//! When rounds of comparison are due, and what their reports mean.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
    vec::Vec,
};

use crate::{
    host::status::DigestComparison,
    types::{MAX_MEMBERS, Member, Membership, NodeId, Slot, StorageId, Time},
    wire::audit::{Report, Round},
};

/// The shortest pause between two rounds, and the delay before a replica's first request.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The pause between periodic rounds, if digests are cheap.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a digest is this multiple of the time that it took to compute, so digests use at most 0.5%
/// of the slowest replica's time.
const COST_FACTOR: u32 = 200;
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// How many rounds are remembered, for replicas that lag.
const MAX_ROUNDS: usize = 8;

pub(super) struct Verdict {
    pub(super) comparison: DigestComparison,
    /// A quorum agrees on a different digest, and both that digest and this replica's are declared stable.
    pub(super) is_outvoted: bool,
}

type Reports = BTreeMap<NodeId, (StorageId, Report)>;

pub(super) struct Rounds {
    own: NodeId,
    leader: Option<NodeId>,
    /// Recent rounds, oldest first.
    recent: VecDeque<(Round, Reports)>,
    /// Rounds whose slot this replica has not reached.
    targets: VecDeque<Round>,
    /// The members that have reported, with their disks. Any other member is new, so its request for a round
    /// does not wait for the cost budget.
    reported: BTreeMap<NodeId, StorageId>,
    /// The peers whose digest differed when it was last compared.
    differing: BTreeSet<NodeId>,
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
    pub(super) const fn new(own: NodeId, now: Time) -> Self {
        Self {
            own,
            leader: None,
            recent: VecDeque::new(),
            targets: VecDeque::new(),
            reported: BTreeMap::new(),
            differing: BTreeSet::new(),
            request_at: Some(now.plus(MIN_PAUSE)),
            backoff: MIN_PAUSE,
            is_urgent: false,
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
        self.requested_for.into_iter().chain(periodic).min().map(|at| at.max(self.earliest))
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
        self.request_at = None;
        self.requested_for = None;
        self.has_advanced = false;
        self.is_urgent = false;
        self.differing.clear();
    }

    /// The state was replaced, so it must be verified again.
    pub(super) const fn reverify(&mut self, now: Time) {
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
        Some((leader, self.is_urgent))
    }

    pub(super) fn on_request(&mut self, now: Time, from: NodeId, storage: StorageId, is_urgent: bool) {
        let is_new = self.reported.get(&from) != Some(&storage);
        let at = if is_urgent || is_new { now } else { self.affordable_at };
        self.requested_for = Some(self.requested_for.map_or(at, |other| other.min(at)));
    }

    /// The round that this leader starts now, if one is due. `last` is the last slot of its log.
    pub(super) fn due_round(&self, now: Time, last: Slot) -> Option<Round> {
        let nonce = now.since_origin().as_nanos() as u64;
        self.start_at().is_some_and(|at| at <= now).then_some(Round { slot: last, nonce })
    }

    /// Records the start of a round. Returns whether the digest is needed now, because the round's slot
    /// equals `queued`, the last slot given to the machine.
    pub(super) fn on_start(&mut self, now: Time, round: Round, queued: Slot) -> bool {
        self.requested_for = None;
        self.has_advanced = false;
        self.earliest = now.plus(MIN_PAUSE);
        self.affordable_at = self.affordable_at.max(now.plus(INTERVAL));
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
        self.differing.retain(is_member);
        if !is_member(&from) {
            return Vec::new();
        }
        self.reported.insert(from, storage);
        self.affordable_at = self.affordable_at.max(now.plus(report.cost.saturating_mul(COST_FACTOR)));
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
        let Some((_, own)) = reports.get(&self.own) else { return Vec::new() };
        let mut mismatches = Vec::new();
        let is_newly_compared = |peer: NodeId| peer != self.own && (from == self.own || from == peer);
        for (peer, (_, theirs)) in reports.iter().filter(|(peer, _)| is_newly_compared(**peer)) {
            if theirs.digest == own.digest {
                self.differing.remove(peer);
            } else {
                self.differing.insert(*peer);
                mismatches.push(*peer);
            }
        }
        mismatches
    }

    fn reports(&self, round: Round) -> Option<&Reports> {
        self.recent.iter().find(|(known, _)| *known == round).map(|(_, reports)| reports)
    }

    /// Judges this replica by the reports so far. Returns `None` until its own report and at least one peer's
    /// have arrived.
    pub(super) fn evaluate(&mut self, now: Time, round: Round, members: &Membership) -> Option<Verdict> {
        let reports = self.reports(round).filter(|reports| reports.len() > 1)?;
        let (_, own) = *reports.get(&self.own)?;
        let quorum = |holds: &dyn Fn(&Report) -> bool| {
            members.is_quorum(|voter: &Member| {
                reports.get(&voter.node).is_some_and(|(disk, report)| voter.admits(*disk) && holds(report))
            })
        };
        let mut digests = reports.values().map(|(_, report)| report.digest);
        let agreed = digests.find(|digest| quorum(&|report| report.digest == *digest));
        let is_outvoted = own.is_stable
            && agreed.is_some_and(|agreed| {
                agreed != own.digest && quorum(&|report| report.digest == agreed && report.is_stable)
            });
        let peers = reports.keys().copied().filter(|peer| *peer != self.own);
        let (equal, different): (Vec<_>, Vec<_>) =
            peers.partition(|peer| reports[peer].1.digest == own.digest);
        if agreed.is_some() && !self.is_urgent {
            self.request_at = None;
        } else if !different.is_empty() && self.request_at.is_none() {
            // Digests differ but the result is undecided, perhaps because a report was lost. Request another
            // round, since an idle group would not start one by itself.
            self.reverify(now);
        }
        let comparison = DigestComparison { slot: round.slot, digest: own.digest, equal, different };
        Some(Verdict { comparison, is_outvoted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Round = Round { slot: Slot(9), nonce: 0 };

    fn at(seconds: u64) -> Time {
        Time::at(Duration::from_secs(seconds))
    }

    fn voters() -> Membership {
        let voter = |node| Member { storage: Some(StorageId(1)), ..Member::voter(NodeId(node), "") };
        Membership::new([1, 2, 3].map(voter))
    }

    /// Whether node 1 is outvoted by these reports, each of the form `(node, disk, digest, is_stable)`.
    fn is_outvoted(reports: &[(u64, u64, u64, bool)]) -> bool {
        let mut audit = Rounds::new(NodeId(1), at(0));
        for &(node, disk, digest, is_stable) in reports {
            let report = Report { digest, is_stable, cost: Duration::ZERO };
            audit.on_report(at(0), ROUND, (NodeId(node), StorageId(disk)), report, &voters());
        }
        audit.evaluate(at(0), ROUND, &voters()).unwrap().is_outvoted
    }

    #[test]
    fn only_a_quorum_of_admitted_voters_with_stable_digests_outvotes_a_replica() {
        let (own, second) = ((1, 1, 7, true), (2, 1, 8, true));
        assert!(is_outvoted(&[own, second, (3, 1, 8, true)]));
        assert!(!is_outvoted(&[own, second]), "the third voter is silent");
        assert!(!is_outvoted(&[own, second, second]), "a duplicate counts once");
        assert!(!is_outvoted(&[own, second, (3, 1, 7, true)]), "it is in the majority");
        assert!(!is_outvoted(&[own, second, (3, 1, 9, true)]), "there is no majority");
        assert!(!is_outvoted(&[own, second, (3, 2, 8, true)]), "the third disk is not admitted");
        assert!(!is_outvoted(&[own, second, (4, 1, 8, true)]), "node 4 is not a member");
        assert!(!is_outvoted(&[own, second, (3, 1, 8, false)]), "a peer's digest is not stable");
        assert!(!is_outvoted(&[(1, 1, 7, false), second, (3, 1, 8, true)]), "its own is not stable");
    }

    #[test]
    fn the_slowest_digest_sets_the_pause_for_all_but_new_members() {
        let mut audit = Rounds::new(NodeId(1), at(0));
        audit.set_leader(Some(NodeId(1)));
        audit.on_start(at(0), ROUND, ROUND.slot);
        let slow = Report { digest: 7, is_stable: true, cost: Duration::from_secs(5) };
        audit.on_report(at(5), ROUND, (NodeId(2), StorageId(1)), slow, &voters());
        assert_eq!(audit.start_at(), None, "an idle group starts no round");
        audit.on_entry(Slot(10));
        audit.on_request(at(6), NodeId(2), StorageId(1), false);
        assert_eq!(audit.start_at(), Some(at(1_005)));
        audit.on_request(at(6), NodeId(2), StorageId(2), false);
        assert_eq!(audit.start_at(), Some(at(6)));
    }
}
