//! The longest common subsequence of two strings.

use std::ops::Range;

/// The ranges of a contiguous part of the subsequence in the two strings.
pub(crate) type Match = (Range<usize>, Range<usize>);

/// The result of the dynamic program.
pub(crate) struct Subsequence {
    pub(crate) length: u64,
    /// The backtracking table, with one bit per pair of prefixes. If the prefixes end in different bytes, the
    /// bit says whether to drop the last byte of the first string's prefix.
    drop_first: Vec<u64>,
}

impl Subsequence {
    /// Fills the table row by row, keeping only one row of lengths.
    pub(crate) fn of(one: &[u8], other: &[u8]) -> Self {
        let mut drop_first = vec![0; (one.len() * other.len()).div_ceil(64)];
        let mut lengths = vec![0_u32; other.len()];
        let mut at = 0;
        for byte in one {
            let mut before = 0;
            let mut left = 0;
            for (length, other_byte) in lengths.iter_mut().zip(other) {
                let above = *length;
                *length = if byte == other_byte { before + 1 } else { above.max(left) };
                drop_first[at / 64] |= u64::from(above > left) << (at % 64);
                before = above;
                left = *length;
                at += 1;
            }
        }
        Self { length: lengths.last().copied().unwrap_or_default().into(), drop_first }
    }

    /// The matches, from last to first.
    pub(crate) fn matches(&self, one: &[u8], other: &[u8]) -> Vec<Match> {
        let mut matches = Vec::new();
        let mut row = one.len();
        let mut column = other.len();
        while row > 0 && column > 0 {
            let last_row = row;
            let last_column = column;
            while row > 0 && column > 0 && one[row - 1] == other[column - 1] {
                row -= 1;
                column -= 1;
            }
            if row < last_row {
                matches.push((row..last_row, column..last_column));
                continue;
            }
            let at = (row - 1) * other.len() + column - 1;
            if (self.drop_first[at / 64] >> (at % 64)) & 1 == 1 {
                row -= 1;
            } else {
                column -= 1;
            }
        }
        matches
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A brute-force reference for short strings.
    fn longest(one: &[u8], other: &[u8]) -> u64 {
        match (one.split_last(), other.split_last()) {
            (Some((a, one_rest)), Some((b, other_rest))) if a == b => 1 + longest(one_rest, other_rest),
            (Some((_, one_rest)), Some((_, other_rest))) => {
                longest(one_rest, other).max(longest(one, other_rest))
            }
            _ => 0,
        }
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn the_matches_form_a_longest_subsequence(one in "[abc]{0,8}", other in "[abc]{0,8}") {
            let (one, other) = (one.as_bytes(), other.as_bytes());
            let common = Subsequence::of(one, other);
            prop_assert_eq!(common.length, longest(one, other));
            let matches = common.matches(one, other);
            let (mut row, mut column, mut length) = (one.len(), other.len(), 0);
            for (in_one, in_other) in matches {
                prop_assert!(in_one.end <= row && in_other.end <= column);
                row = in_one.start;
                column = in_other.start;
                length += in_one.len() as u64;
                prop_assert_eq!(&one[in_one], &other[in_other]);
            }
            prop_assert_eq!(length, common.length);
        }
    }
}
