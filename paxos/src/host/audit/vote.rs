//! The rule for what counts as evidence that a state is wrong; see `paxos/book/operations/divergence.md`.
//!
//! Equal digests may have one cause: a replica has copied the other, both have run a faulty release, or both have loaded a
//! snapshot that changes their behavior. Each of these needs a restart or a restore. So a vote is *independent* only if the
//! voter's state has stayed in one process, and has been changed only by the log, since an *agreement*: a round in which all
//! replicas had the same release and equal states. The empty log is an agreement of those that have applied all of it.

use std::{collections::BTreeMap, vec::Vec};

use super::relation::{Relation, is_same_release};
use crate::{
    planted::{self, Bug},
    types::{Member, Membership, NodeId, Role, StorageId},
    wire::audit::{Basis, Report, Round},
};

pub(super) type Reports = BTreeMap<NodeId, (StorageId, Report)>;

/// What a round says about this replica's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::host) enum Vote {
    /// Reports are missing, or cannot be compared.
    Open,
    /// A majority has this state.
    Confirmed,
    /// No other state has a better claim.
    Disputed,
    /// A majority has another state, which is no proof for this reason.
    Outvoted(&'static str),
    /// An independent majority with this release has the state of these nodes.
    Refuted(Vec<NodeId>),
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
    pub(super) own: &'a Report,
    pub(super) reports: &'a Reports,
    pub(super) members: &'a Membership,
}

impl Tally<'_> {
    fn report_of(&self, member: &Member) -> Option<&Report> {
        let (disk, report) = self.reports.get(&member.node)?;
        member.admits(*disk).then_some(report)
    }

    pub(super) fn is_quorum(&self, holds: impl Fn(&Report) -> bool) -> bool {
        self.members.is_quorum(|voter: &Member| self.report_of(voter).is_some_and(&holds))
    }

    fn with_state(&self) -> impl Iterator<Item = &Member> {
        self.members.members.iter().filter(|member| !member.is_witness())
    }

    /// Learners count too: one may be the only replica that has never run a faulty release.
    pub(super) fn is_agreement(&self) -> bool {
        let agrees =
            |it: &Report| is_same_release(self.own, it) && Relation::of(self.own, it) == Relation::Equal;
        self.with_state().all(|member| self.reports.get(&member.node).is_some_and(|(_, it)| agrees(it)))
    }

    pub(super) fn vote(&self) -> Vote {
        let relation = |report: &Report| Relation::of(self.own, report);
        if self.is_quorum(|report| relation(report) == Relation::Equal) {
            return Vote::Confirmed;
        }
        let rival = |other: &Report, report: &Report| {
            relation(report) == Relation::Diverged && Relation::of(other, report) == Relation::Equal
        };
        let mut all = self.reports.values().map(|(_, report)| report);
        if let Some(other) = all.find(|other| rival(other, other) && self.is_quorum(|it| rival(other, it))) {
            return self.against(|report| rival(other, report));
        }
        let is_compared = |it: &Report| matches!(relation(it), Relation::Equal | Relation::Diverged);
        let mut voters = self.with_state().filter(|member| member.role == Role::Voter);
        if voters.all(|voter| self.report_of(voter).is_some_and(is_compared)) {
            Vote::Disputed
        } else {
            Vote::Open
        }
    }

    fn against(&self, is_in_majority: impl Fn(&Report) -> bool) -> Vote {
        let own = self.own.basis.unwrap_or_default();
        let is_independent = |it: Basis| {
            it.has_agreed || (it.is_from_start && own.is_from_start) || planted::is(Bug::CopiesAreEvidence)
        };
        let has_release =
            |it: &Report| is_same_release(self.own, it) || planted::is(Bug::AnyReleaseIsEvidence);
        if self.is_quorum(|it| is_in_majority(it) && has_release(it) && it.basis.is_some_and(is_independent))
        {
            let majority = self.reports.iter().filter(|(_, (_, report))| is_in_majority(report));
            return Vote::Refuted(majority.map(|(node, _)| *node).collect());
        }
        // Releases up to 0.2.5 report no basis, so their majority may be independent.
        let may_be_independent =
            self.is_quorum(|it| is_in_majority(it) && it.basis.is_none_or(is_independent));
        if !may_be_independent && (own.has_agreed || own.is_from_start) {
            Vote::Disputed
        } else if self.is_quorum(|it| is_in_majority(it) && has_release(it)) {
            Vote::Outvoted("some of them have restarted or taken a snapshot since all replicas last agreed")
        } else {
            Vote::Outvoted("they run another executable")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::wire::audit::Strict;

    /// Parses reports such as `a1 b1+ b2^`, for nodes 1, 2 and so on: the state, the release, and `+` after an agreement, `^`
    /// from the start, `?` from release 0.2.5, `!` with a digest that is not stable, or `x` from a disk that is not admitted.
    fn with_tally<T>(reports: &str, look: impl Fn(Tally<'_>) -> T) -> T {
        let parse = |text: &str| {
            let digest = text.as_bytes()[0].into();
            let strict = Some(Strict { release: text.as_bytes()[1].into(), digest });
            let is_stable = !text.contains('!');
            let plain = Report { digest, is_stable, cost: Duration::ZERO, strict, basis: None, rows: None };
            let signed = plain.with_basis(text.contains('+'), text.contains('^'));
            (StorageId(1 + u64::from(text.contains('x'))), if text.contains('?') { plain } else { signed })
        };
        let reports: Reports = (1..).map(NodeId).zip(reports.split(' ').map(parse)).collect();
        let voter = |node| Member { storage: Some(StorageId(1)), ..Member::voter(NodeId(node), "") };
        look(Tally {
            own: &reports[&NodeId(1)].1,
            reports: &reports,
            members: &Membership::new([1, 2, 3].map(voter)),
        })
    }

    #[test]
    fn only_an_independent_majority_with_the_same_release_refutes_a_state() {
        for (reports, expected, situation) in [
            ("a1+ b1+ b1+", "Refuted", "a flipped bit"),
            ("a1 b1+ b1+", "Refuted", "a restart with a wrong setting"),
            ("a1^! b1^! b1^!", "Refuted", "a wrong setting in a new cluster"),
            ("a1+ b1+ b1", "Disputed", "node 3 has copied node 2"),
            ("a1^ b1 b1", "Disputed", "nodes 2 and 3 were rolled back"),
            ("a1+ b2 b2", "Disputed", "nodes 2 and 3 run a faulty release"),
            ("a1+ b1^ b1^", "Disputed", "nodes 2 and 3 compute other results from the same log"),
            ("a2 b2 b2", "Outvoted", "the faulty release has reached all nodes"),
            ("a2 b2^ b2^", "Outvoted", "likewise, and nodes 2 and 3 have replayed the log with it"),
            ("a2 b1+ b1+", "Outvoted", "the first node of a rollout"),
            ("a2^ b1? b1?", "Outvoted", "the first node of an upgrade from 0.2.5"),
            ("a2! b1+! b1+!", "Open", "another release may serialize differently"),
            ("a1+ a1 b1+", "Confirmed", "it is in the majority"),
            ("a1+ b1+ c1+", "Disputed", "no majority"),
            ("a1+ b1+", "Open", "the third voter is silent"),
            ("a1+ b1+ b1+x", "Open", "the third disk is not admitted"),
            ("a1+ b1+ c1+ b1+", "Disputed", "node 4 is not a member"),
        ] {
            let vote = with_tally(reports, |tally| tally.vote());
            assert!(std::format!("{vote:?}").starts_with(expected), "{situation}: {vote:?}");
        }
    }

    #[test]
    fn an_agreement_needs_every_replica_and_one_release() {
        let found = ["a1 a1 a1", "a1 a1", "a1 a1 a2", "a1 a1 b1"]
            .map(|it| with_tally(it, |tally| tally.is_agreement()));
        assert_eq!(found, [true, false, false, false]);
    }

    #[test]
    fn an_agreement_of_digests_makes_no_scan_independent() {
        let mut history = History::default();
        history.note_agreement(false);
        let round = Round { slot: crate::Slot(1), nonce: 0 };
        let has_agreed =
            |round| with_tally("a1", |tally| history.sign(round, *tally.own).basis.unwrap().has_agreed);
        assert_eq!([round, round.full()].map(has_agreed), [true, false]);
    }
}
