//! The rules for which state may serve, and for what counts as evidence that one is wrong; see
//! `paxos/book/operations/divergence.md`.
//!
//! Equal digests may have one cause: a replica has copied the other, both have run a faulty release, or both have loaded a
//! snapshot that changes their behavior. Each of these needs a restart or a restore. So a vote is *independent* only if the
//! voter's state has stayed in one process, and has been changed only by the log, since an *agreement*: a round in which all
//! replicas had the same release and equal states. The empty log is an agreement of those that have applied all of it.

use std::{time::Duration, vec::Vec};

use super::relation::{Coverage, Depth, Relation, is_same_release};
use crate::{
    planted::{self, Bug},
    support::SmallMap,
    types::{Member, Membership, NodeId, Role, Slot, StorageId},
    wire::audit::{Basis, Report, Round, Status, Succession},
};

/// A voter that is up gets this long to decide a difference. If it has missed the round, it needs another one.
pub(super) const MIN_WAIT: Duration = Duration::from_secs(5);
/// It also gets this multiple of the round's cost, which covers the pause between two scans, and the second one.
pub(super) const WAIT_FACTOR: u32 = 12;

pub(super) type Reports = SmallMap<NodeId, (StorageId, Report)>;

/// What a round says about this replica's state. A majority is one of the voters with data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::host) enum Vote {
    /// No voter differs, but too few have reported.
    Open,
    /// A majority has this state.
    Confirmed(Depth),
    /// A voter differs, but those that have yet to report can confirm this state. They get this long.
    Pending(Duration),
    /// A voter differs, and no state has a majority.
    Disputed,
    /// A majority has another state, which is no proof for this reason.
    Outvoted(&'static str),
    /// An independent quorum with this release has the state of these nodes.
    Refuted(Vec<NodeId>),
}

/// What a round says about the results of a new executable. All replicas may have got the same wrong ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::host) enum Review {
    /// A voter that is up has yet to report.
    Open,
    Passed,
    /// A peer with this state has found that clients have seen another at this slot.
    Rewritten(Slot),
    /// These peers differ, and have the previous executable's results of slots that this replica has executed itself.
    Superseded(Vec<NodeId>),
}

/// Whether the state of `one` takes precedence, because more of it is from the previous executable.
fn supersedes(one: &Report, other: &Report) -> bool {
    let (Some(Succession::Waiting(upto) | Succession::Serving(upto)), Some(Succession::Waiting(less))) =
        (one.succession(), other.succession())
    else {
        return false;
    };
    less < upto && is_same_release(one, other) && one.status() == Status::Undisputed
}

/// What has happened to a state since it was loaded. It is never stored: a restart may change the release.
#[derive(Clone, Copy, Default)]
pub(super) struct History {
    is_from_start: bool,
    has_agreed: bool,
    /// Likewise in a full round. Equal digests do not show that the contents were equal.
    has_agreed_fully: bool,
}

impl History {
    pub(super) const AGREED: Self = Self { is_from_start: false, has_agreed: true, has_agreed_fully: true };

    pub(super) const fn new(is_from_start: bool) -> Self {
        Self { is_from_start, has_agreed: false, has_agreed_fully: false }
    }

    pub(super) const fn is_unchecked_replay(self) -> bool {
        self.is_from_start && !self.has_agreed
    }

    pub(super) const fn note_agreement(&mut self, is_full: bool) {
        self.has_agreed = true;
        self.has_agreed_fully |= is_full;
    }

    /// This replica's report for `round`.
    pub(super) const fn sign(self, round: Round, report: Report) -> Report {
        let has_agreed = if round.is_full() { self.has_agreed_fully } else { self.has_agreed };
        report.with_basis(has_agreed, self.is_from_start)
    }
}

/// The reports of one round, among them `own`.
pub(super) struct Tally<'a> {
    pub(super) node: NodeId,
    pub(super) own: &'a Report,
    pub(super) coverage: Coverage,
    pub(super) reports: &'a Reports,
    pub(super) members: &'a Membership,
}

impl Tally<'_> {
    fn report_of(&self, member: &Member) -> Option<&Report> {
        let (disk, report) = self.reports.get(&member.node)?;
        member.admits(*disk).then_some(report)
    }

    fn is_quorum(&self, holds: impl Fn(&Report) -> bool) -> bool {
        self.members.is_quorum(|voter: &Member| self.report_of(voter).is_some_and(&holds))
    }

    fn with_state(&self) -> impl Iterator<Item = &Member> {
        self.members.members.iter().filter(|member| !member.is_witness())
    }

    /// Whether some state has a majority, so that another round would add nothing.
    pub(super) fn is_decided(&self) -> bool {
        let is_equal = |one: &Report, other: &Report| Relation::of(one, other) == Relation::Equal;
        let mut all = self.reports.values().map(|(_, report)| report);
        all.any(|right| self.is_majority(|_, report| report.is_some_and(|it| is_equal(right, it))))
    }

    /// Learners count too: one may be the only replica that has never run a faulty release.
    pub(super) fn is_agreement(&self) -> bool {
        let agrees =
            |it: &Report| is_same_release(self.own, it) && Relation::of(self.own, it) == Relation::Equal;
        self.with_state().all(|member| self.reports.get(&member.node).is_some_and(|(_, it)| agrees(it)))
    }

    /// Whether `holds` is true of most voters with data. A new disk's state counts, although it has no vote yet.
    fn is_majority(&self, holds: impl Fn(NodeId, Option<&Report>) -> bool) -> bool {
        let report = |voter: &Member| self.reports.get(&voter.node).map(|(_, report)| report);
        2 * self.voters().filter(|it| holds(it.node, report(it))).count() > self.voters().count()
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.with_state().filter(|member| member.role == Role::Voter)
    }

    /// The reports of the other voters. Only their states can stop this one, or confirm it without a majority.
    fn peers(&self) -> impl Iterator<Item = &Report> {
        self.voters().filter(|voter| voter.node != self.node).filter_map(|voter| self.report_of(voter))
    }

    /// An outvoted state answers no clients, so it stops no other one while a voter of the majority is down.
    fn rivals(&self) -> impl Iterator<Item = &Report> {
        self.peers().filter(|report| {
            Relation::of(self.own, report).is_difference()
                && report.status() != Status::Outvoted
                && !supersedes(self.own, report)
        })
    }

    pub(super) fn review(&self, is_up: impl Fn(NodeId) -> bool) -> Review {
        let Some(Succession::Waiting(inherited)) = self.own.succession() else { return Review::Passed };
        let is_equal = |report: &Report| Relation::of(self.own, report) == Relation::Equal;
        let rewritten = self.peers().filter(|it| is_equal(it)).find_map(|it| match it.succession()? {
            Succession::Rewritten(slot) if slot > inherited => Some(slot),
            _ => None,
        });
        if let Some(slot) = rewritten {
            return Review::Rewritten(slot);
        }
        let is_donor = |voter: &&Member| {
            self.report_of(voter).is_some_and(|it| !is_equal(it) && supersedes(it, self.own))
        };
        let donors: Vec<_> = self.voters().filter(is_donor).map(|voter| voter.node).collect();
        if !donors.is_empty() {
            return Review::Superseded(donors);
        }
        let is_awaited = |voter: &Member| !self.reports.contains_key(&voter.node) && is_up(voter.node);
        if self.voters().any(is_awaited) { Review::Open } else { Review::Passed }
    }

    /// The reports of the other voters that have this state, and are not outvoted.
    pub(super) fn allies(&self) -> impl Iterator<Item = &Report> {
        self.peers().filter(|report| {
            Relation::of(self.own, report) == Relation::Equal && report.status() != Status::Outvoted
        })
    }

    /// Whether another voter's report differs from `ally`.
    pub(super) fn is_contested(&self, ally: &Report) -> bool {
        self.peers().any(|report| Relation::of(ally, report).is_difference())
    }

    /// How well `report` agrees with this state. Another release may be equal to a rival too, and then decides nothing.
    fn support(&self, report: &Report) -> Option<Depth> {
        if let Some(Succession::Rewritten(_)) = report.succession() {
            return None;
        }
        let depth = Depth::of_match(self.own, report, self.coverage);
        let is_equal = |one: &Report| Relation::of(one, report) == Relation::Equal;
        (is_equal(self.own) && (depth == Depth::Exact || !self.rivals().any(is_equal))).then_some(depth)
    }

    /// The depth that it takes to see all differences to other voters, if there are any.
    pub(super) fn difference(&self) -> Option<Depth> {
        self.rivals().map(|rival| Depth::of_difference(self.own, rival)).max()
    }

    /// A state that may not serve confirms no other, even before the reports that dispute it have arrived.
    pub(super) fn best_match(&self) -> Option<Depth> {
        self.peers()
            .filter(|report| report.status() == Status::Undisputed)
            .filter_map(|report| self.support(report))
            .max()
    }

    pub(super) fn vote(&self, is_up: impl Fn(NodeId) -> bool) -> Vote {
        let support = |report: Option<&Report>| self.support(report?);
        let has_majority = |depth: &Depth| self.is_majority(|_, report| support(report) >= Some(*depth));
        if let Some(depth) = [Depth::Exact, Depth::Whole, Depth::Digest].into_iter().find(has_majority) {
            return Vote::Confirmed(depth);
        }
        let shares = |rival: &Report, report: &Report| {
            // As in `support`, another release that is equal to both counts for the one that it matches exactly.
            let takes_sides = Relation::of(self.own, report).is_difference()
                || (Depth::of_match(rival, report, self.coverage) == Depth::Exact
                    && self.support(report).is_none());
            takes_sides && Relation::of(rival, report) == Relation::Equal
        };
        let wins = |rival: &&Report| self.is_majority(|_, report| report.is_some_and(|it| shares(rival, it)));
        if let Some(winner) = self.rivals().find(wins) {
            return self.against(|report| shares(winner, report));
        }
        if self.difference().is_none() {
            return Vote::Open;
        }
        if self.is_majority(|node, report| support(report).is_some() || (report.is_none() && is_up(node))) {
            let slowest = self.reports.values().map(|(_, report)| report.cost).max().unwrap_or_default();
            return Vote::Pending(MIN_WAIT.saturating_add(slowest.saturating_mul(WAIT_FACTOR)));
        }
        Vote::Disputed
    }

    fn against(&self, is_in_majority: impl Fn(&Report) -> bool) -> Vote {
        let own = self.own.basis.unwrap_or_default();
        let is_independent = |it: Basis| {
            it.has_agreed || (it.is_from_start && own.is_from_start) || planted::is(Bug::CopiesAreEvidence)
        };
        let has_release = |it: &Report| {
            is_same_release(self.own, it)
                || (planted::is(Bug::AnyReleaseIsEvidence)
                    && Relation::of(self.own, it) == Relation::Diverged)
        };
        let is_comparable = |it: &Report| is_in_majority(it) && has_release(it);
        if self.is_quorum(|it| is_comparable(it) && it.basis.is_some_and(is_independent)) {
            let majority = self.reports.iter().filter(|(_, (_, report))| is_in_majority(report));
            return Vote::Refuted(majority.map(|(node, _)| *node).collect());
        }
        Vote::Outvoted(if self.is_quorum(is_comparable) {
            "some of them have restarted or taken a snapshot since all replicas last agreed"
        } else if self.is_majority(|_, report| report.is_some_and(is_comparable)) {
            "they are no majority without witnesses or new disks"
        } else {
            "they run another executable"
        })
    }
}

#[cfg(test)]
mod tests {
    use std::format;

    use super::*;
    use crate::wire::audit::Strict;

    /// Parses reports such as `a1 b1+ b2^`, for nodes 1, 2 and so on: the state, the release, and `+` after an
    /// agreement, `^` from the start, `!` with a digest that is not stable, `~` with another
    /// strict digest, `o` if it was outvoted, `d` if it is disputed, or `x` from a disk that is not admitted. `-` is a
    /// silent voter, `.` one that is down, and `w` a witness. A node after `|` is a learner. A final `W`, `S` or `R` with
    /// a digit is the [`Succession`].
    fn with_tally<T>(own: u64, nodes: &str, look: impl Fn(Tally<'_>) -> T) -> T {
        let parse = |text: &str| {
            let [state, release, ..] = *text.as_bytes() else { return None };
            let digest = state.into();
            let strict =
                Strict { release: release.into(), digest: 2 * digest + u64::from(text.contains('~')) };
            let is_stable = !text.contains('!');
            let plain = Report { digest, is_stable, cost: Duration::ZERO, strict, basis: None, rows: None };
            let status = match text {
                _ if text.contains('o') => Status::Outvoted,
                _ if text.contains('d') => Status::Disputed,
                _ => Status::Undisputed,
            };
            let signed = plain.with_basis(text.contains('+'), text.contains('^')).with_status(status);
            let succession = match *text.as_bytes() {
                [.., b'W', slot] => Some(Succession::Waiting(Slot((slot - b'0').into()))),
                [.., b'S', slot] => Some(Succession::Serving(Slot((slot - b'0').into()))),
                [.., b'R', slot] => Some(Succession::Rewritten(Slot((slot - b'0').into()))),
                _ => None,
            };
            Some((StorageId(1 + u64::from(text.contains('x'))), signed.with_succession(succession)))
        };
        let voters = nodes.split('|').next().unwrap().split_whitespace().count() as u64;
        let nodes = (1..).map(NodeId).zip(nodes.split([' ', '|']).filter(|text| !text.is_empty()));
        let reports: Reports = nodes.clone().filter_map(|(node, text)| Some((node, parse(text)?))).collect();
        let member = |(node, text): (NodeId, &str)| Member {
            storage: Some(if text == "w" { StorageId(1).to_witness() } else { StorageId(1) }),
            role: if node.0 > voters { Role::Learner } else { Role::Voter },
            ..Member::voter(node, "")
        };
        look(Tally {
            node: NodeId(own),
            own: &reports[&NodeId(own)].1,
            coverage: Coverage::CompleteDigest,
            reports: &reports,
            members: &Membership::new(nodes.map(member)),
        })
    }

    fn vote(own: u64, nodes: &str) -> Vote {
        let is_up = |node: NodeId| nodes.split(' ').nth(node.0 as usize - 1) != Some(".");
        with_tally(own, nodes, |tally| tally.vote(is_up))
    }

    #[test]
    fn a_majority_stops_a_state_and_only_an_independent_one_with_the_same_release_refutes_it() {
        for (nodes, expected, situation) in [
            ("a1+ b1+ b1+", "Refuted", "a flipped bit"),
            ("a1 b1+ b1+", "Refuted", "a restart with a wrong setting"),
            ("a1^! b1^! b1^!", "Refuted", "a wrong setting in a new cluster"),
            ("a1+ b1+ b1", "Outvoted", "node 3 has copied node 2"),
            ("a1^ b1 b1", "Outvoted", "nodes 2 and 3 were rolled back"),
            ("a1+ b2 b2", "Outvoted", "nodes 2 and 3 run a faulty release"),
            ("a1+ b1^ b1^", "Outvoted", "nodes 2 and 3 compute other results from the same log"),
            ("a2 b2 b2", "Outvoted", "the faulty release has reached all nodes"),
            ("a2 b2^ b2^", "Outvoted", "likewise, and nodes 2 and 3 have replayed the log with it"),
            ("a2 b1+ b1+", "Outvoted", "the first node of a rollout"),
            ("a2! b1+! b1+!", "Outvoted", "the first node of a rollout, without stable digests"),
            ("a1+ b1+ b1+x", "Outvoted", "the third disk is not admitted"),
            ("a1+ b1+ b1+ w w", "Outvoted", "two replicas are no quorum of five"),
            ("a1+ a1 b1+", "Confirmed(Exact)", "it is in the majority"),
            ("a1+ a1 b1+ w w", "Confirmed(Exact)", "witnesses have no say"),
            ("a1+ a2~ b1+", "Confirmed(Whole)", "another release is equal"),
            ("a1+ a1~ a2", "Confirmed(Exact)", "another release has the same order"),
            ("a1~ a1 a2", "Outvoted", "another release is equal to both, but has the other order"),
            ("a1+ b1+ c1+", "Disputed", "no majority"),
            ("a1+ b1+ w", "Disputed", "two replicas and a witness"),
            ("a1+ b1+ .", "Disputed", "the third voter is down"),
            ("a1+ b1+o .", "Open", "it went down after node 2 was outvoted"),
            ("a1+o b1+ .", "Disputed", "the same for the outvoted node"),
            ("a1+ b1+o b1", "Outvoted", "an outvoted state has gained a majority"),
            ("a1+ b1+ -", "Pending", "the third voter has yet to report"),
            ("a1+ b1+ c1+ | b1+", "Disputed", "a learner decides nothing"),
            ("a1+ . . | b1+", "Open", "a learner stops no voter"),
            ("a1+ b1x w", "Open", "nor does a disk that is not admitted"),
            ("a2o a2oR5 a2oR5", "Open", "rewritten states confirm nothing"),
            ("a2W5 b2W4 b2W4", "Open", "the others have executed slot 5 with the new release"),
            ("a2W5 b2S4 b2S4", "Outvoted", "clients have seen their results"),
        ] {
            let vote = vote(1, nodes);
            assert!(format!("{vote:?}").starts_with(expected), "{situation}: {vote:?}");
        }
    }

    #[test]
    fn a_new_executable_serves_unless_a_peer_knows_that_its_results_are_not_the_previous_ones() {
        for (nodes, expected, situation) in [
            ("a2W5 a1 a1", "Passed", "the first node of a rollout"),
            ("a2W5 a2W4 -", "Open", "the third voter may know better"),
            ("a2W5 a2W4 .", "Passed", "it is down"),
            ("a2W3 a2W3 a2oR5", "Rewritten(Slot(5))", "two nodes have no digest of slot 5"),
            ("a2W5 a2S6 a2oR5", "Passed", "the previous executable has computed slot 5 here"),
            ("a2W3 b2oR5 b2oR5", "Passed", "only the others are wrong"),
            ("a2W4 a2W4 b2W5", "Superseded([NodeId(3)])", "node 3 has stopped later"),
            ("a2W4 b2S5 b2dS6", "Superseded([NodeId(2)])", "a disputed state is no donor"),
            ("a2W4 b1S5 b1S5", "Passed", "a vote decides between different releases"),
            ("a2S4 b2S5 b2S5", "Passed", "clients have seen this state"),
        ] {
            let is_up = |node: NodeId| nodes.split(' ').nth(node.0 as usize - 1) != Some(".");
            assert_eq!(
                format!("{:?}", with_tally(1, nodes, |tally| tally.review(is_up))),
                expected,
                "{situation}"
            );
        }
    }

    #[test]
    fn at_most_one_state_is_confirmed() {
        let kinds = ["a1", "a1~", "a2", "a2~", "b1", "b2", "-"];
        for index in 0..kinds.len().pow(4) {
            let all = [0, 1, 2, 3].map(|place| kinds[index / kinds.len().pow(place) % kinds.len()]);
            for nodes in [&all[..2], &all[..3], &all] {
                let text = nodes.join(" ");
                let is_confirmed = |(own, kind): &(u64, &&str)| {
                    **kind != "-" && matches!(vote(*own, &text), Vote::Confirmed(_))
                };
                let confirmed: Vec<_> = (1..).zip(nodes).filter(is_confirmed).map(|(own, _)| own).collect();
                for own in &confirmed {
                    let differs = |tally: Tally<'_>| {
                        let report = |peer: &u64| &tally.reports[&NodeId(*peer)].1;
                        confirmed.iter().any(|peer| Relation::of(tally.own, report(peer)).is_difference())
                    };
                    assert!(!with_tally(*own, &text, differs), "{text}: {confirmed:?}");
                }
            }
        }
    }

    #[test]
    fn a_replica_on_standby_sides_only_with_a_voter_that_may_serve_and_is_contested() {
        for (nodes, expected, situation) in [
            ("a2 a1+ b1+", true, "two voters differ"),
            ("a2 a1+ a1+~", true, "only their scans differ"),
            ("a2 a1+ b1+o", true, "a disputed voter still needs a majority"),
            ("a2 a1+ a1+", false, "all are equal"),
            ("a2 b1+ b1+", false, "its version computes other results"),
            ("a2 b1+ c1+", false, "it equals neither"),
            ("a2 a1+o b1+", false, "it equals an outvoted state"),
            ("a2 b1+ . | a1+", false, "it equals only a learner"),
        ] {
            let sides = with_tally(1, nodes, |tally| tally.allies().any(|ally| tally.is_contested(ally)));
            assert_eq!(sides, expected, "{situation}");
        }
    }

    #[test]
    fn only_a_voter_that_may_serve_confirms_a_new_replica() {
        let found = ["a1 - - | a1", "a1d - - | a1", "a1o - - | a1"]
            .map(|it| with_tally(4, it, |tally| tally.best_match()));
        assert_eq!(found, [Some(Depth::Exact), None, None]);
    }

    #[test]
    fn an_agreement_needs_every_replica_and_one_release() {
        let found = ["a1 a1 a1", "a1 a1 -", "a1 a1 a2", "a1 a1 b1"]
            .map(|it| with_tally(1, it, |tally| tally.is_agreement()));
        assert_eq!(found, [true, false, false, false]);
    }

    #[test]
    fn an_agreement_of_digests_makes_no_scan_independent() {
        let mut history = History::default();
        history.note_agreement(false);
        let round = Round { slot: Slot(1), nonce: 0 };
        let has_agreed =
            |round| with_tally(1, "a1", |tally| history.sign(round, *tally.own).basis.unwrap().has_agreed);
        assert_eq!([round, round.full()].map(has_agreed), [true, false]);
    }
}
