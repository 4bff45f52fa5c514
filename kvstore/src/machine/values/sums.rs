//! Counts, bytes and digests of rows, kept up while rows come and go.

use super::{super::digest::row_digest, run::Row};

/// What is known of rows without a look at them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) rows: usize,
    /// In runs.
    pub(super) bytes: usize,
    /// Depends on the rows and their order, not on how they are dealt out to nodes.
    pub(super) digest: u64,
    /// By what the digest of rows in front of these is multiplied.
    power: u64,
}

impl Sums {
    pub(super) const NONE: Self = Self { rows: 0, bytes: 0, digest: 0, power: 1 };

    /// The order of rows counts only if they have no keys: a sum is easier to keep up.
    pub(super) fn of(row: Row<'_>) -> Self {
        let power = if row.key.is_empty() { BASE } else { 1 };
        Self { rows: 1, bytes: row.bytes(), digest: row_digest(row.key, row.value), power }
    }

    pub(super) fn then(self, next: Self) -> Self {
        Self {
            rows: self.rows + next.rows,
            bytes: self.bytes + next.bytes,
            digest: self.digest.wrapping_mul(next.power).wrapping_add(next.digest),
            power: self.power.wrapping_mul(next.power),
        }
    }

    /// Whether it says nothing about their order where this one stands among these rows.
    pub(super) const fn are_a_set(self, row: Row<'_>) -> bool {
        self.power == 1 && !row.key.is_empty()
    }

    /// These rows without one that is at their beginning or end, or whose [place does not count](Self::are_a_set).
    pub(super) fn without(self, row: Row<'_>, is_first: bool) -> Self {
        let gone = Self::of(row);
        let inverse = if row.key.is_empty() { BASE_INVERSE } else { 1 };
        let power = self.power.wrapping_mul(inverse);
        let digest = if is_first {
            self.digest.wrapping_sub(gone.digest.wrapping_mul(power))
        } else {
            self.digest.wrapping_sub(gone.digest).wrapping_mul(inverse)
        };
        Self { rows: self.rows - 1, bytes: self.bytes - gone.bytes, digest, power }
    }

    /// These rows after some of them have changed; nothing if their order counts.
    pub(super) fn with(self, before: Self, now: Self) -> Option<Self> {
        ([self, before, now].iter().all(|sums| sums.power == 1)).then(|| Self {
            rows: self.rows - before.rows + now.rows,
            bytes: self.bytes - before.bytes + now.bytes,
            digest: self.digest.wrapping_sub(before.digest).wrapping_add(now.digest),
            power: 1,
        })
    }
}

/// Odd, so that it has an inverse, and no row's part of a digest is lost.
const BASE: u64 = 0x9e37_79b9_7f4a_7c15;
const BASE_INVERSE: u64 = inverse(BASE);

/// Each round doubles the number of bits that are right.
const fn inverse(odd: u64) -> u64 {
    let (mut inverse, mut round) = (odd, 0);
    while round < 5 {
        inverse = inverse.wrapping_mul(2_u64.wrapping_sub(odd.wrapping_mul(inverse)));
        round += 1;
    }
    inverse
}
