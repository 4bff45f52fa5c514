//! Decides, from a listing alone, what can be restored and what has expired.

use paxos::{GroupId, Slot};
use serde::Serialize;

use super::{
    disputes::{Disputes, Mark},
    error::{Error, Result},
    object::Object,
    segment::Skips,
};
use crate::terminal::utc_millis;

/// The objects of one group, each kind ordered by last slot.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    pub group: GroupId,
    pub bases: Vec<Object>,
    pub segments: Vec<Object>,
    recorded_gaps: Vec<Object>,
    /// The group was still at its last restorable slot at this time.
    pub(super) idle_until: u64,
    pub(super) skips: Skips,
    pub disputes: Disputes,
}

/// Slots and times that can all be restored. The bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Range {
    pub first: Slot,
    pub last: Slot,
    pub from: u64,
    pub to: u64,
}

/// Slots after the first base that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Gap {
    pub first: Slot,
    pub last: Slot,
    /// Whether an uploader has recorded the gap. Otherwise objects are missing.
    pub is_recorded: bool,
}

impl Gap {
    pub(crate) const fn cause(&self) -> &'static str {
        if self.is_recorded {
            "the log was trimmed before it could be uploaded"
        } else {
            "objects are missing"
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Latest,
    Slot(Slot),
    Time(u64),
}

/// The objects that lead to a target.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub base: Object,
    pub(super) segments: Vec<Object>,
    /// The replay ends after this slot, or before the first entry that is later than `until`.
    pub(super) last: Slot,
    pub(super) until: u64,
    /// The entries up to this one precede `until`, whatever times they have.
    pub(super) confirmed: Slot,
    pub(super) skips: Skips,
    pub(super) disputes: Disputes,
}

impl Plan {
    /// Whether the base is from a replica that may have been wrong.
    pub(crate) fn has_suspect_base(&self) -> bool {
        self.disputes.is_suspect(Mark::of(&self.base))
    }

    /// About how many stored bytes will be read.
    pub(crate) fn bytes(&self) -> u64 {
        let whole = self.segments.iter().take_while(|segment| segment.time <= self.until).count();
        self.base.bytes + self.segments.iter().take(whole + 1).map(|segment| segment.bytes).sum::<u64>()
    }
}

impl Catalog {
    pub(super) fn new(
        group: GroupId,
        bases: Vec<Object>,
        segments: Vec<Object>,
        recorded_gaps: Vec<Object>,
    ) -> Self {
        Self {
            group,
            bases,
            segments,
            recorded_gaps,
            idle_until: 0,
            skips: Skips::default(),
            disputes: Disputes::default(),
        }
    }

    /// Omits the suspect bases to which the log leads from an earlier one. The others are the only way to their slots.
    pub(super) fn omit_suspect_bases(&mut self) {
        let mut kept: Vec<Object> = Vec::new();
        for base in &self.bases {
            let is_omitted = self.disputes.is_suspect(Mark::of(base))
                && kept.last().is_some_and(|earlier| self.reach(earlier).last >= base.last);
            kept.extend((!is_omitted).then_some(*base));
        }
        self.bases = kept;
    }

    pub(super) fn segments_after(&self, slot: Slot) -> &[Object] {
        self.segments.split_at(self.segments.partition_point(|segment| segment.last <= slot)).1
    }

    /// What can be restored from `base`.
    fn reach(&self, base: &Object) -> Range {
        let mut range = Range { first: base.last, last: base.last, from: base.time, to: base.time };
        for segment in self.segments_after(base.last.previous()) {
            if segment.first <= range.last.next() {
                range.last = segment.last;
                range.to = range.to.max(segment.time);
            }
        }
        let reached = self.bases.iter().filter(|other| (range.first..=range.last).contains(&other.last));
        range.to = reached.fold(range.to, |to, other| to.max(other.time));
        if self.bases.last().is_some_and(|newest| newest.last <= range.last) {
            range.to = range.to.max(self.idle_until);
        }
        range
    }

    /// Oldest first.
    pub(crate) fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for base in &self.bases {
            if ranges.last().is_none_or(|range| range.last < base.last) {
                ranges.push(self.reach(base));
            }
        }
        ranges
    }

    /// The last slot that any object mentions.
    pub(super) fn end(&self) -> Slot {
        let newest =
            [&self.bases, &self.segments, &self.recorded_gaps].into_iter().filter_map(|list| list.last());
        newest.map(|object| object.last).max().unwrap_or_default()
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let ranges = self.ranges();
        let ends = ranges.iter().skip(1).map(|range| range.first.previous()).chain([self.end()]);
        let gap = |(range, last): (&Range, Slot)| {
            let first = range.last.next();
            let is_recorded = self.recorded_gaps.iter().any(|gap| gap.contains(first));
            (first <= last).then_some(Gap { first, last, is_recorded })
        };
        ranges.iter().zip(ends).filter_map(gap).collect()
    }

    /// Starts from the newest base that is not after `target`.
    pub(crate) fn plan(&self, target: Target) -> Result<Plan> {
        // Bases after the first later one are ignored: their uploader's clock was behind.
        let base = self.bases.iter().take_while(|base| is_at_or_before(base, target)).last();
        let none = || self.refuse(target, "it has no base snapshot yet");
        self.plan_from(base.or(self.bases.first()).ok_or_else(none)?, target)
    }

    pub(crate) fn plan_from(&self, base: &Object, target: Target) -> Result<Plan> {
        let range = self.reach(base);
        if !is_at_or_before(base, target) {
            let why = format!("its archive begins with slot {} at {}", range.first, utc_millis(range.from));
            return Err(self.refuse(target, &why));
        }
        let (last, until, is_reached) = match target {
            Target::Latest => (range.last, u64::MAX, range.last == self.end()),
            Target::Slot(slot) => (slot, u64::MAX, slot <= range.last),
            Target::Time(time) => (range.last, time, time <= range.to),
        };
        if !is_reached {
            return Err(self.refuse(target, &self.explain_end(range)));
        }
        let segments = self.segments_after(base.last).iter().filter(|segment| segment.first <= last);
        Ok(Plan {
            base: *base,
            segments: segments.copied().collect(),
            last,
            until,
            confirmed: Slot::ZERO,
            skips: self.skips.clone(),
            disputes: self.disputes.clone(),
        })
    }

    fn explain_end(&self, range: Range) -> String {
        let end = format!("slot {} at {}", range.last, utc_millis(range.to));
        if range.last == self.end() {
            return format!("its archive ends with {end}; choose an earlier point, or the latest one");
        }
        let gap = self.gaps().into_iter().find(|gap| gap.first == range.last.next());
        let cause = gap.map_or_default(|gap| format!(" ({})", gap.cause()));
        format!("its archive has a gap after {end}{cause}; choose a point that 'archive list' shows")
    }

    fn refuse(&self, target: Target, why: &str) -> Error {
        let target = match target {
            Target::Latest => "the latest point".into(),
            Target::Slot(slot) => format!("slot {slot}"),
            Target::Time(time) => utc_millis(time),
        };
        Error::Unrestorable(format!("group {} cannot be restored to {target}: {why}", self.group))
    }

    /// The bases from which a restore to `time` may start.
    pub(super) fn bases_until(&self, time: u64) -> &[Object] {
        self.bases.split_at(self.bases.iter().take_while(|base| base.time <= time).count()).0
    }

    /// What no restore from `base` or a later base reads. Bases come first, so that an interrupted deletion leaves
    /// no gap. The newest segment remains, because the next uploader continues from it.
    pub(super) fn superseded_by(&self, base: &Object) -> Vec<Object> {
        let segments = self.segments.split_last().map_or(&[][..], |(_, older)| older);
        let all = self.bases.iter().chain(segments).chain(&self.recorded_gaps);
        all.filter(|object| object.last < base.last).copied().collect()
    }
}

fn is_at_or_before(base: &Object, target: Target) -> bool {
    match target {
        Target::Latest => true,
        Target::Slot(slot) => base.last <= slot,
        Target::Time(time) => base.time <= time,
    }
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;

    use super::{super::object::Kind, *};

    /// Slot `n` is applied at the time `10 * n`.
    fn catalog(bases: &[u64], segments: &[(u64, u64)], gaps: &[(u64, u64)]) -> Catalog {
        let list = |kind, spans: &[(u64, u64)]| {
            let group = GroupId(0);
            let node = NodeId(1);
            let object = |&(first, last): &_| Object {
                kind,
                group,
                first: Slot(first),
                last: Slot(last),
                time: 10 * last,
                node,
                bytes: 1,
            };
            let mut objects: Vec<_> = spans.iter().map(object).collect();
            objects.sort_by_key(|object| object.last);
            objects
        };
        let bases: Vec<_> = bases.iter().map(|slot| (*slot, *slot)).collect();
        Catalog::new(
            GroupId(0),
            list(Kind::Base, &bases),
            list(Kind::Segment, segments),
            list(Kind::Gap, gaps),
        )
    }

    #[test]
    fn a_target_outside_the_ranges_is_refused_with_the_reason() {
        let catalog = catalog(&[2, 20], &[(1, 5), (4, 9), (18, 25), (28, 30)], &[(10, 17)]);
        let ranges: Vec<_> =
            catalog.ranges().iter().map(|it| (it.first.0, it.last.0, it.from, it.to)).collect();
        assert_eq!(ranges, [(2, 9, 20, 90), (20, 25, 200, 250)]);
        for (target, why) in [
            (Target::Slot(Slot(1)), "begins with slot 2"),
            (Target::Time(19), "begins with slot 2"),
            (Target::Slot(Slot(19)), "was trimmed"),
            (Target::Time(91), "gap after slot 9"),
            (Target::Latest, "objects are missing"),
        ] {
            let error = catalog.plan(target).unwrap_err().to_string();
            assert!(error.contains(why), "{target:?}: {error}");
        }
    }

    #[test]
    fn a_suspect_base_is_used_only_where_no_earlier_one_leads() {
        let mut catalog = catalog(&[2, 6, 20], &[(1, 9), (18, 25)], &[(10, 17)]);
        catalog.disputes.suspected.insert((Mark { node: NodeId(1), slot: Slot(22), time: 220 }, Slot(4)));
        catalog.omit_suspect_bases();
        let plans = [Target::Slot(Slot(8)), Target::Latest].map(|target| catalog.plan(target).unwrap());
        assert_eq!(plans.map(|plan| (plan.base.last.0, plan.has_suspect_base())), [(2, false), (20, true)]);
    }

    #[test]
    fn random_archives_restore_exactly_the_covered_slots_before_and_after_retention() {
        let mut random = fastrand::Rng::with_seed(paxos_testkit::search::seed(1));
        for _ in 0..paxos_testkit::search::length(500) {
            let bases = [(); 3].map(|()| random.u64(1..40));
            let segments =
                [(); 12].map(|()| (random.u64(1..40), random.u64(..8))).map(|(at, more)| (at, at + more));
            let all = catalog(&bases, &segments, &[]);
            let cutoff = random.u64(..500);
            let expired = all.bases_until(cutoff).last().map_or_default(|base| all.superseded_by(base));
            let mut kept = all.clone();
            kept.bases.retain(|object| !expired.contains(object));
            kept.segments.retain(|object| !expired.contains(object));
            let is_logged = |slot| segments.iter().any(|(first, last)| (*first..=*last).contains(&slot));
            for slot in 1..50 {
                let is_covered = bases.iter().any(|base| *base <= slot && (base + 1..=slot).all(is_logged));
                assert_eq!(
                    all.ranges().iter().any(|it| (it.first.0..=it.last.0).contains(&slot)),
                    is_covered
                );
                for target in [Target::Slot(Slot(slot)), Target::Time(10 * slot)] {
                    assert_eq!(all.plan(target).is_ok(), is_covered, "{target:?} in {all:?}");
                    assert!(
                        10 * slot < cutoff || kept.plan(target).is_ok() == is_covered,
                        "{target:?} in {all:?}"
                    );
                }
            }
        }
    }
}
