//! Sorted sets: members ordered by score, with ties broken by name.
//!
//! The first table has one row per member, keyed by score and name, so a row's position is the member's rank.
//! In a large set, the second table maps members to scores and is ordered by the hash of the name; a small
//! set is searched linearly. The encoding depends only on the content, so a replica restored from a snapshot
//! behaves like the others.

use std::ops::Range;

use crate::spec::{Outcome, invalid};
use crate::store::{Choice, Kind, Layout, Row, Rows, Table, Tables, TablesRef, key_hash};

/// Maximum number of members in the small encoding.
const MAX_SMALL_MEMBERS: usize = 128;

/// Index of the table ordered by score.
const RANKS: usize = 0;

/// Index of the table that maps members to scores. Empty in the small encoding.
const SCORES: usize = 1;

/// The number of hash bits in a scan cursor. Clients that use doubles for all numbers can represent 53 bits
/// exactly.
const POSITION_BITS: u32 = 53;

/// The number of members that a bulk change copies at a time.
const BATCH_MEMBERS: usize = 64;

/// Removing one row from `SCORES` is assumed to take as long as copying this many.
const COPIES_PER_REMOVAL: usize = 16;

/// The size of the score prefix in a row key.
pub(crate) const SCORE_BYTES: usize = 8;

/// A member and its score.
pub(crate) type Scored<'a> = (&'a [u8], f64);

/// Encodes a score so that byte order matches numeric order. Negative zero is normalized to zero.
fn ordered(score: f64) -> [u8; SCORE_BYTES] {
    let bits = (score + 0.0).to_bits();
    let is_negative = bits >> 63 == 1;
    (if is_negative { !bits } else { bits | 1 << 63 }).to_be_bytes()
}

/// The inverse of [`ordered`].
fn score_of(ordered: [u8; SCORE_BYTES]) -> f64 {
    let bits = u64::from_be_bytes(ordered);
    let is_negative = bits >> 63 == 0;
    f64::from_bits(if is_negative { !bits } else { bits & !(1 << 63) })
}

/// A member's key in the `RANKS` table.
fn rank_key(member: &[u8], score: f64) -> Vec<u8> {
    [&ordered(score), member].concat()
}

/// A member's key in the `SCORES` table.
fn hashed_key(member: &[u8]) -> Vec<u8> {
    [&key_hash(member).to_be_bytes(), member].concat()
}

/// Splits a row key into its 8-byte prefix and the member name.
fn split(key: &[u8]) -> ([u8; 8], &[u8]) {
    key.split_first_chunk().map_or_default(|(first, name)| (*first, name))
}

fn decode_rank_key(key: &[u8]) -> Scored<'_> {
    let (score, member) = split(key);
    (member, score_of(score))
}

/// A read-only view of a sorted set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SortedSet<'a> {
    ranks: Rows<'a>,
    scores: Rows<'a>,
}

impl<'a> SortedSet<'a> {
    pub(crate) fn of(value: TablesRef<'a>) -> Self {
        Self { ranks: value.table(RANKS), scores: value.table(SCORES) }
    }

    pub(crate) const fn len(self) -> usize {
        self.ranks.len()
    }

    /// The total size of the members and their scores.
    pub(crate) fn bytes(self) -> usize {
        self.ranks.bytes()
    }

    /// The score of a member, if it exists.
    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        if self.len() <= MAX_SMALL_MEMBERS {
            return self
                .scan(0..self.len(), |(name, score)| (name == member).then_some(score))
                .flatten()
                .next();
        }
        self.scores.map_keyed(&hashed_key(member), |row| score_of(split(row.value).0))
    }

    /// The rank and score of a member.
    pub(crate) fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.ranks.find(&rank_key(member, score)).ok()?, score))
    }

    /// The number of members with a score below `score`, or also equal to it if `or_equal` is set.
    pub(crate) fn below(self, score: f64, or_equal: bool) -> usize {
        let next = u64::from_be_bytes(ordered(score)) + u64::from(or_equal);
        self.ranks.find(&next.to_be_bytes()).unwrap_or_else(|at| at)
    }

    /// The number of members that sort before `name`, including `name` itself if `or_equal` is set. Assumes
    /// that the names ascend with the ranks, as they do if all scores are equal.
    pub(crate) fn before(self, name: &[u8], or_equal: bool) -> usize {
        let score_at = |rank| self.at(rank).map(|(_, score)| ordered(score));
        if score_at(0) == score_at(self.len().saturating_sub(1)) {
            return self.before_at_lowest_score(name, or_equal);
        }
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.at(middle).is_some_and(|(member, _)| member < name || or_equal && member == name) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Like [`before`](Self::before), but counts only the members that have the lowest score.
    pub(crate) fn before_at_lowest_score(self, name: &[u8], or_equal: bool) -> usize {
        let score = self.at(0).map_or(0.0, |(_, score)| score);
        match self.ranks.find(&rank_key(name, score)) {
            Ok(at) => at + usize::from(or_equal),
            Err(at) => at,
        }
    }

    /// The member at `rank`.
    pub(crate) fn at(self, rank: usize) -> Option<Scored<'a>> {
        self.ranks.at(rank).map(|row| decode_rank_key(row.key))
    }

    /// The length of the member at `rank`, or 0 if there is none.
    pub(crate) fn length_at(self, rank: usize) -> usize {
        self.ranks.map_at(rank, |row| split(row.key).1.len()).unwrap_or_default()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Scored<'a>> + Clone {
        self.ranks.iter().map(|row| decode_rank_key(row.key))
    }

    /// The members in a range of ranks.
    pub(crate) fn range(self, ranks: Range<usize>) -> impl Iterator<Item = Scored<'a>> + Clone {
        self.ranks.range(ranks).map(|row| decode_rank_key(row.key))
    }

    /// Maps the members in a range of ranks. See [`Rows::scan`].
    pub(crate) fn scan<T>(
        self,
        ranks: Range<usize>,
        mut map: impl FnMut(Scored<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        self.ranks.scan(ranks, move |row| map(decode_rank_key(row.key)))
    }

    /// Like [`scan`](Self::scan), in reverse order.
    pub(crate) fn scan_back<T>(
        self,
        ranks: Range<usize>,
        mut map: impl FnMut(Scored<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        self.ranks.scan_back(ranks, move |row| map(decode_rank_key(row.key)))
    }

    /// The members in a range of ranks that `choose` takes. See [`Rows::select`].
    pub(crate) fn select<T>(
        self,
        ranks: Range<usize>,
        mut choose: impl FnMut(Scored<'_>) -> Choice<T>,
    ) -> impl Iterator<Item = (&'a [u8], T)> {
        let chosen = self.ranks.select(ranks, move |row| choose(decode_rank_key(row.key)));
        chosen.map(|(row, value)| (split(row.key).1, value))
    }

    /// The members that `choose` takes, given their scan positions and names, from the cursor `from` on. The
    /// order is independent of the scores, so a cursor stays valid across writes. A small set ignores the
    /// cursor and reports every member at position 0.
    pub(crate) fn walk(
        self,
        from: u64,
        mut choose: impl FnMut(u64, &[u8]) -> Choice<()>,
    ) -> impl Iterator<Item = Scored<'a>> {
        const UNUSED_BITS: u32 = u64::BITS - POSITION_BITS;
        let is_small = self.len() <= MAX_SMALL_MEMBERS;
        let rows = if is_small { self.ranks } else { self.scores };
        let start = self.scores.find(&(from << UNUSED_BITS).to_be_bytes()).unwrap_or_else(|at| at);
        let chosen = rows.select(start..rows.len(), move |row| {
            let (hash, member) = split(row.key);
            choose(if is_small { 0 } else { u64::from_be_bytes(hash) >> UNUSED_BITS }, member)
        });
        chosen.map(move |(row, ())| {
            (split(row.key).1, score_of(split(if is_small { row.key } else { row.value }).0))
        })
    }
}

/// Builds the `SCORES` table, which is empty for a small set.
fn scores<'a>(members: impl Iterator<Item = Scored<'a>>) -> Table {
    let mut rows: Vec<_> = members.map(|(member, score)| (hashed_key(member), ordered(score))).collect();
    if rows.len() <= MAX_SMALL_MEMBERS {
        return Table::default();
    }
    rows.sort_unstable();
    Table::of_rows(rows.iter().map(|(key, score)| Row { key, value: score }))
}

/// Write access to a sorted set.
pub(crate) struct SortedSetMut<'a>(pub(crate) &'a mut Tables);

impl SortedSetMut<'_> {
    pub(crate) fn view(&self) -> SortedSet<'_> {
        SortedSet::of(self.0.view())
    }

    /// Sets the score of a member whose current score is `present`. Returns whether it changed; if not,
    /// nothing is written.
    pub(crate) fn set_score(&mut self, member: &[u8], score: f64, present: Option<f64>) -> bool {
        let key = rank_key(member, score);
        if let Some(present) = present {
            let old = rank_key(member, present);
            if old == key {
                return false;
            }
            self.0[RANKS].unset(&old);
        }
        self.0[RANKS].set(&key, &[]);
        if self.0[SCORES].is_empty() {
            self.rebuild_scores();
        } else {
            self.0[SCORES].set(&hashed_key(member), &ordered(score));
        }
        true
    }

    /// Adds members or updates their scores, as `ZADD` does.
    pub(crate) fn add(&mut self, members: &[Scored<'_>], options: AddOptions) -> Outcome<Added> {
        let mut result = Added::default();
        for (member, score) in members {
            let present = self.view().score(member);
            let score = if options.increment { present.unwrap_or_default() + score } else { *score };
            // Only an increment can yield NaN, and it takes a single member, so nothing has changed yet.
            if score.is_nan() {
                return Err(invalid("resulting score is not a number (NaN)"));
            }
            let is_allowed = match present {
                None => !options.only_existing,
                Some(_) if options.only_new => false,
                Some(present) => {
                    !(options.only_greater && score <= present || options.only_less && score >= present)
                }
            };
            if is_allowed {
                let is_written = self.set_score(member, score, present);
                result.new += u64::from(present.is_none());
                result.updated += u64::from(present.is_some() && is_written);
                result.last_score = Some(score);
            }
        }
        Ok(result)
    }

    /// Removes a member and returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let found = self.view().rank(member);
        found.inspect(|(rank, _)| self.remove_ranks(*rank..rank + 1)).is_some()
    }

    /// Removes the members in a range of ranks.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        let len = self.view().len();
        let ranks = ranks.start..ranks.end.min(len);
        if ranks.is_empty() {
            return;
        }
        // Earlier releases repack `SCORES` only if more than half of the members are removed.
        let copies_per_removal = if self.0.layout == Layout::Repacked { 2 } else { COPIES_PER_REMOVAL };
        if len - ranks.len() <= MAX_SMALL_MEMBERS {
            self.0[SCORES] = Table::default();
        } else if ranks.len() <= len / copies_per_removal {
            self.remove_scores(ranks.clone());
        } else {
            self.filter_scores(ranks.clone());
        }
        self.0[RANKS].remove(ranks);
    }

    /// Removes the members in a range of ranks from `SCORES`, one by one.
    fn remove_scores(&mut self, ranks: Range<usize>) {
        for start in ranks.clone().step_by(BATCH_MEMBERS) {
            let batch = start..ranks.end.min(start + BATCH_MEMBERS);
            let keys: Vec<_> = self.view().scan(batch, |(member, _)| hashed_key(member)).collect();
            keys.iter().for_each(|key| _ = self.0[SCORES].unset(key));
        }
    }

    /// Like [`remove_scores`](Self::remove_scores), in one pass over the table. `ranks` must not be empty.
    fn filter_scores(&mut self, ranks: Range<usize>) {
        let [first, last] = [ranks.start, ranks.end - 1]
            .map(|rank| self.view().ranks.map_at(rank, |row| row.key.to_vec()).unwrap_or_default());
        let removed = split(&first)..=split(&last);
        self.0.retain(SCORES, |row| !removed.contains(&(split(row.value).0, split(row.key).1)));
    }

    /// Rebuilds the `SCORES` table for a large set, or clears it for a small one.
    fn rebuild_scores(&mut self) {
        let is_needed = self.view().len() > MAX_SMALL_MEMBERS || !self.view().scores.is_empty();
        if is_needed {
            let scores = scores(self.view().iter());
            self.0[SCORES] = scores;
        }
    }
}

/// The options `NX`, `XX`, `GT`, `LT` and `INCR` of `ZADD`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddOptions {
    pub(crate) only_new: bool,
    pub(crate) only_existing: bool,
    pub(crate) only_greater: bool,
    pub(crate) only_less: bool,
    pub(crate) increment: bool,
}

/// The result of [`SortedSetMut::add`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Added {
    pub(crate) new: u64,
    pub(crate) updated: u64,
    /// The score of the last member that the options did not exclude.
    pub(crate) last_score: Option<f64>,
}

/// Builds a sorted set from distinct members.
pub(crate) fn build<'a>(members: impl Iterator<Item = Scored<'a>> + Clone) -> Tables {
    let mut tables = Tables::new(Kind::Zset);
    let mut keys: Vec<_> = members.clone().map(|(member, score)| rank_key(member, score)).collect();
    keys.sort_unstable();
    tables[RANKS] = Table::of_rows(keys.iter().map(|key| Row { key, value: &[] }));
    tables[SCORES] = scores(members);
    tables
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    #[test]
    fn scores_keep_their_order_as_bytes() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -1.0, -5e-324, 0.0, 5e-324, 1.0, 1.5, f64::INFINITY];
        assert!(scores.map(ordered).is_sorted());
        assert_eq!(scores.map(|score| score_of(ordered(score)).to_bits()), scores.map(f64::to_bits));
        assert_eq!(ordered(-0.0), ordered(0.0));
    }

    type Model = BTreeMap<Vec<u8>, f64>;

    fn in_order(model: &Model) -> Vec<Scored<'_>> {
        let mut members: Vec<_> = model.iter().map(|(member, score)| (&member[..], *score)).collect();
        members.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
        members
    }

    /// The members returned by a full scan whose pages have at least nine members.
    fn found_by_scan(zset: SortedSet<'_>) -> Model {
        let mut found = Model::new();
        let mut next = Some(0);
        while let Some(from) = next.take() {
            let mut last = from;
            let mut count = 0;
            let page = zset.walk(from, |cursor, _| {
                if count >= 9 && cursor != last {
                    next = Some(cursor);
                    return Choice::Stop;
                }
                last = cursor;
                count += 1;
                Choice::Take(())
            });
            found.extend(page.map(|(member, score)| (member.to_vec(), score)));
        }
        found
    }

    fn check(tables: &Tables, model: &Model) -> Result<(), TestCaseError> {
        let zset = SortedSet::of(tables.view());
        let members = in_order(model);
        prop_assert!(zset.iter().eq(members.iter().copied()));
        prop_assert_eq!(&found_by_scan(zset), model);
        let third = members.len() / 3..members.len();
        prop_assert!(zset.range(third.clone()).eq(members[third.clone()].iter().copied()));
        let mut expected = members[third.clone()].iter().rev().copied();
        prop_assert!(zset.scan_back(third, |it| Some(it) == expected.next()).all(|is_equal| is_equal));
        prop_assert_eq!(expected.next(), None);
        for (rank, (member, score)) in members.iter().enumerate().step_by(7) {
            prop_assert_eq!(zset.rank(member), Some((rank, *score)));
            let below = members.iter().filter(|(_, other)| other < score).count();
            let or_equal = members.iter().filter(|(_, other)| other <= score).count();
            prop_assert_eq!((zset.below(*score, false), zset.below(*score, true)), (below, or_equal));
        }
        prop_assert_eq!(zset.score(b"missing"), None);
        // The encoding depends only on the content.
        prop_assert_eq!(tables.sums(), build(members.iter().copied()).sums());
        Ok(())
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(64))]

        /// After any sequence of writes, members and ranks match a model, and snapshots are unchanged.
        #[test]
        #[ignore = "slow"]
        fn a_sorted_set_is_a_map_with_ranks(
            steps in prop::collection::vec((0..8_u8, 0..250_u16, 1..80_u16, -3..3_i8), 0..40)
        ) {
            let (mut tables, mut model) = (Tables::new(Kind::Zset), Model::new());
            let mut frozen = Vec::new();
            for (step, first, count, score) in steps {
                match step {
                    0..5 => for member in first..first + count {
                        let score = f64::from(score) * f64::from(member % 5);
                        let member = member.to_string().into_bytes();
                        let present = SortedSet::of(tables.view()).score(&member);
                        prop_assert_eq!(present, model.get(&member).copied());
                        SortedSetMut(&mut tables).set_score(&member, score, present);
                        model.insert(member, score + 0.0);
                    },
                    5 => frozen.push((tables.clone(), model.clone())),
                    _ => {
                        let ranks = usize::from(first)..usize::from(first + count);
                        let removed = in_order(&model).into_iter().skip(ranks.start).take(ranks.len());
                        let removed: Vec<_> = removed.map(|(member, _)| member.to_vec()).collect();
                        removed.iter().for_each(|member| _ = model.remove(member));
                        SortedSetMut(&mut tables).remove_ranks(ranks);
                    }
                }
            }
            frozen.push((tables, model));
            for (tables, model) in frozen {
                check(&tables, &model)?;
            }
        }
    }
}
