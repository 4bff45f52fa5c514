//! Sorted sets: members ordered by score, with ties broken by name.
//!
//! The first table has one row per member, keyed by score and name, so a row's position is the member's rank.
//! In a large set, the second table maps members to scores and is ordered by the hash of the name; a small
//! set is searched linearly. The encoding depends only on the content, so a replica restored from a snapshot
//! behaves like the others.

use std::ops::Range;

use super::{super::digest::key_hash, Kind, Row, Rows, Table, Tables, Value};

/// Maximum number of members in the small encoding.
const FEW: usize = 128;

/// Index of the table ordered by score.
const RANKS: usize = 0;
/// Index of the table that maps members to scores. Empty in the small encoding.
const SCORES: usize = 1;

/// The number of hash bits in a scan cursor. Clients that use doubles for all numbers can represent 53
/// exactly.
const PLACE_BITS: u32 = 53;

/// The size of the score prefix in a row key.
const SCORE_BYTES: usize = 8;

/// A member and its score.
pub(in crate::machine) type Ranked<'a> = (&'a [u8], f64);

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
fn ranked_key(member: &[u8], score: f64) -> Vec<u8> {
    [&ordered(score), member].concat()
}

/// A member's key in the `SCORES` table.
fn hashed_key(member: &[u8]) -> Vec<u8> {
    [&key_hash(member).to_be_bytes(), member].concat()
}

/// Splits a row key into its 8-byte prefix and the member name.
fn split(key: &[u8]) -> ([u8; 8], &[u8]) {
    key.split_first_chunk().map(|(first, name)| (*first, name)).unwrap_or_default()
}

fn ranked(key: &[u8]) -> Ranked<'_> {
    let (score, member) = split(key);
    (member, score_of(score))
}

/// A read-only view of a sorted set.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct Ranking<'a> {
    ranks: Rows<'a>,
    scores: Rows<'a>,
}

impl<'a> Ranking<'a> {
    pub(in crate::machine) fn of(value: Value<'a>) -> Self {
        Self { ranks: value.table(RANKS), scores: value.table(SCORES) }
    }

    pub(in crate::machine) const fn len(self) -> usize {
        self.ranks.len()
    }

    /// The total size of the members and their scores.
    pub(in crate::machine) fn bytes(self) -> usize {
        self.ranks.bytes()
    }

    /// The score of a member, if it exists.
    pub(in crate::machine) fn score(self, member: &[u8]) -> Option<f64> {
        if self.len() <= FEW {
            return self.iter().find(|(name, _)| *name == member).map(|(_, score)| score);
        }
        self.scores.get(&hashed_key(member)).map(|score| score_of(split(score).0))
    }

    /// The rank and score of a member.
    pub(in crate::machine) fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        Some((self.ranks.find(&ranked_key(member, score)).ok()?, score))
    }

    /// The number of members with a score below `score`, or also equal to it if `or_equal` is set.
    pub(in crate::machine) fn below(self, score: f64, or_equal: bool) -> usize {
        let next = u64::from_be_bytes(ordered(score)) + u64::from(or_equal);
        self.ranks.find(&next.to_be_bytes()).unwrap_or_else(|at| at)
    }

    /// The number of members that sort before `name`, or also equal it if `or_equal` is set. Assumes that all
    /// members have the same score.
    pub(in crate::machine) fn before(self, name: &[u8], or_equal: bool) -> usize {
        let score = self.at(0).map_or(0.0, |(_, score)| score);
        match self.ranks.find(&ranked_key(name, score)) {
            Ok(at) => at + usize::from(or_equal),
            Err(at) => at,
        }
    }

    /// The member at `rank`.
    pub(in crate::machine) fn at(self, rank: usize) -> Option<Ranked<'a>> {
        self.ranks.at(rank).map(|row| ranked(row.key))
    }

    pub(in crate::machine) fn iter(self) -> impl Iterator<Item = Ranked<'a>> + Clone {
        self.ranks.iter().map(|row| ranked(row.key))
    }

    /// The members in a range of ranks.
    pub(in crate::machine) fn range(self, ranks: Range<usize>) -> impl Iterator<Item = Ranked<'a>> + Clone {
        self.ranks.range(ranks).map(|row| ranked(row.key))
    }

    /// The members in a range of ranks, in reverse order.
    pub(in crate::machine) fn back(self, ranks: Range<usize>) -> impl Iterator<Item = Ranked<'a>> {
        self.ranks.back_from(ranks.end).take(ranks.len()).map(|row| ranked(row.key))
    }

    /// Iterates from the cursor `from`, yielding each member with its scan position. The order is independent
    /// of the scores, so a cursor stays valid across writes. A small set ignores the cursor and reports every
    /// member at position 0. Decode the rows with [`scanned`].
    pub(in crate::machine) fn walk(self, from: u64) -> impl Iterator<Item = (u64, Row<'a>)> {
        const UNUSED_BITS: u32 = u64::BITS - PLACE_BITS;
        let few = if self.len() <= FEW { self.ranks } else { Rows::default() };
        let few = few.iter().filter_map(|row| row.key.split_at_checked(SCORE_BYTES));
        let position = self.scores.find(&(from << UNUSED_BITS).to_be_bytes()).unwrap_or_else(|at| at);
        let many = self.scores.from(position).map(|row| {
            let (hash, member) = split(row.key);
            (u64::from_be_bytes(hash) >> UNUSED_BITS, Row { key: member, value: row.value })
        });
        few.map(|(score, member)| (0, Row { key: member, value: score })).chain(many)
    }
}

/// Decodes a row returned by [`walk`](Ranking::walk).
pub(in crate::machine) fn scanned(row: Row<'_>) -> Ranked<'_> {
    (row.key, score_of(split(row.value).0))
}

/// Builds the `SCORES` table, which is empty for a small set.
fn scores<'a>(members: impl Iterator<Item = Ranked<'a>>) -> Table {
    let mut rows: Vec<_> = members.map(|(member, score)| (hashed_key(member), ordered(score))).collect();
    if rows.len() <= FEW {
        return Table::default();
    }
    rows.sort_unstable();
    Table::of_rows(rows.iter().map(|(key, score)| Row { key, value: score }))
}

impl Tables {
    /// Builds a sorted set from distinct members.
    pub(in crate::machine) fn of_ranked<'a>(members: impl Iterator<Item = Ranked<'a>> + Clone) -> Self {
        let mut tables = Self::new(Kind::Zset);
        let mut keys: Vec<_> = members.clone().map(|(member, score)| ranked_key(member, score)).collect();
        keys.sort_unstable();
        tables[RANKS] = Table::of_rows(keys.iter().map(|key| Row { key, value: &[] }));
        tables[SCORES] = scores(members);
        tables
    }

    pub(in crate::machine) fn ranking(&self) -> Ranking<'_> {
        Ranking::of(self.value())
    }

    /// Sets the score of a member whose current score is `present`. Returns whether it changed; if not,
    /// nothing is written.
    pub(in crate::machine) fn set_score(&mut self, member: &[u8], score: f64, present: Option<f64>) -> bool {
        let key = ranked_key(member, score);
        if let Some(present) = present {
            let old = ranked_key(member, present);
            if old == key {
                return false;
            }
            self[RANKS].unset(&old);
        }
        self[RANKS].set(&key, &[]);
        if self[SCORES].is_empty() {
            self.settle_scores();
        } else {
            self[SCORES].set(&hashed_key(member), &ordered(score));
        }
        true
    }

    /// Removes the members in a range of ranks.
    pub(in crate::machine) fn remove_ranks(&mut self, ranks: Range<usize>) {
        let len = self.ranking().len();
        let ranks = ranks.start..ranks.end.min(len);
        if ranks.is_empty() {
            return;
        }
        // Either delete the removed members from `SCORES` or rebuild it from the rest, whichever is less
        // work.
        if len > FEW && ranks.len() <= len / 2 {
            let gone: Vec<_> =
                self.ranking().range(ranks.clone()).map(|(member, _)| hashed_key(member)).collect();
            gone.iter().for_each(|key| _ = self[SCORES].unset(key));
            self[RANKS].remove(ranks);
            if self.ranking().len() <= FEW {
                self[SCORES] = Table::default();
            }
        } else {
            self[RANKS].remove(ranks);
            if len > FEW {
                self.settle_scores();
            }
        }
    }

    /// Rebuilds the `SCORES` table for a large set, or clears it for a small one.
    fn settle_scores(&mut self) {
        let is_needed = self.ranking().len() > FEW || !self.ranking().scores.is_empty();
        if is_needed {
            let scores = scores(self.ranking().iter());
            self[SCORES] = scores;
        }
    }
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

    fn in_order(model: &Model) -> Vec<Ranked<'_>> {
        let mut members: Vec<_> = model.iter().map(|(member, score)| (&member[..], *score)).collect();
        members.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(other.0)));
        members
    }

    /// The members returned by a full scan with pages of at least nine.
    fn found_by_scan(ranking: Ranking<'_>) -> Model {
        let (mut found, mut from) = (Model::new(), 0);
        loop {
            let mut rest = ranking.walk(from).peekable();
            let (mut last, mut count) = (from, 0);
            while let Some((place, row)) = rest.next_if(|(place, _)| count < 9 || *place == last) {
                let (member, score) = scanned(row);
                found.insert(member.to_vec(), score);
                (last, count) = (place, count + 1);
            }
            match rest.peek() {
                Some((next, _)) => from = *next,
                None => return found,
            }
        }
    }

    fn check(tables: &Tables, model: &Model) -> Result<(), TestCaseError> {
        let (ranking, members) = (tables.ranking(), in_order(model));
        prop_assert!(ranking.iter().eq(members.iter().copied()));
        prop_assert_eq!(&found_by_scan(ranking), model);
        let third = members.len() / 3..members.len();
        prop_assert!(ranking.range(third.clone()).eq(members[third.clone()].iter().copied()));
        prop_assert!(ranking.back(third.clone()).eq(members[third].iter().rev().copied()));
        for (rank, (member, score)) in members.iter().enumerate().step_by(7) {
            prop_assert_eq!(ranking.rank(member), Some((rank, *score)));
            let below = members.iter().filter(|(_, other)| other < score).count();
            let or_equal = members.iter().filter(|(_, other)| other <= score).count();
            prop_assert_eq!((ranking.below(*score, false), ranking.below(*score, true)), (below, or_equal));
        }
        prop_assert_eq!(ranking.score(b"missing"), None);
        // The encoding depends only on the content.
        prop_assert_eq!(tables.sums(), Tables::of_ranked(members.iter().copied()).sums());
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// After any sequence of writes, members and ranks match a model, and snapshots are unchanged.
        #[test]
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
                        let present = tables.ranking().score(&member);
                        prop_assert_eq!(present, model.get(&member).copied());
                        tables.set_score(&member, score, present);
                        model.insert(member, score + 0.0);
                    },
                    5 => frozen.push((tables.clone(), model.clone())),
                    _ => {
                        let ranks = usize::from(first)..usize::from(first + count);
                        let gone = in_order(&model).into_iter().skip(ranks.start).take(ranks.len());
                        let gone: Vec<_> = gone.map(|(member, _)| member.to_vec()).collect();
                        gone.iter().for_each(|member| _ = model.remove(member));
                        tables.remove_ranks(ranks);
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
