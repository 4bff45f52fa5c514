//! Incrementally maintained row counts, sizes and digests.

use super::run::Row;
use crate::store::digest::row_digest;

/// A summary of a sequence of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(in crate::store) rows: usize,
    /// The total encoded size.
    pub(crate) bytes: usize,
    /// Depends on the rows and their order, but not on how they are distributed over nodes.
    pub(crate) digest: u64,
    /// The factor by which the digest of preceding rows is multiplied on concatenation.
    pub(super) power: u64,
}

impl Summary {
    pub(in crate::store) const NONE: Self = Self { rows: 0, bytes: 0, digest: 0, power: 1 };

    /// Order affects the digest only for rows without keys. Keyed rows use a plain sum, which is cheaper to
    /// maintain.
    pub(crate) fn of(row: Row<'_>) -> Self {
        let power = if row.key.is_empty() { BASE } else { 1 };
        Self { rows: 1, bytes: row.bytes(), digest: row_digest(row.key, row.value), power }
    }

    pub(in crate::store) fn then(self, next: Self) -> Self {
        Self {
            rows: self.rows + next.rows,
            bytes: self.bytes + next.bytes,
            digest: self.digest.wrapping_mul(next.power).wrapping_add(next.digest),
            power: self.power.wrapping_mul(next.power),
        }
    }

    /// Whether the digest is independent of the position of `row` among these rows.
    pub(super) const fn is_order_independent(self, row: Row<'_>) -> bool {
        self.power == 1 && !row.key.is_empty()
    }

    /// Subtracts a row, which must be first, last, or [position-independent](Self::is_order_independent).
    pub(super) fn without(self, row: Row<'_>, is_first: bool) -> Self {
        let removed = Self::of(row);
        let inverse = if row.key.is_empty() { BASE_INVERSE } else { 1 };
        let power = self.power.wrapping_mul(inverse);
        let digest = if is_first {
            self.digest.wrapping_sub(removed.digest.wrapping_mul(power))
        } else {
            self.digest.wrapping_sub(removed.digest).wrapping_mul(inverse)
        };
        Self { rows: self.rows - 1, bytes: self.bytes - removed.bytes, digest, power }
    }

    /// Replaces the contribution `before` with `now`. Returns `None` if the digest depends on row order.
    pub(super) fn with(self, before: Self, now: Self) -> Option<Self> {
        ([self, before, now].iter().all(|summary| summary.power == 1)).then(|| Self {
            rows: self.rows - before.rows + now.rows,
            bytes: self.bytes - before.bytes + now.bytes,
            digest: self.digest.wrapping_sub(before.digest).wrapping_add(now.digest),
            power: 1,
        })
    }
}

/// Odd, so that it is invertible modulo 2^64 and multiplying by it loses no row's contribution.
const BASE: u64 = 0x9e37_79b9_7f4a_7c15;

const BASE_INVERSE: u64 = inverse(BASE);

/// The inverse modulo 2^64 by Newton's method. Each iteration doubles the number of correct bits.
const fn inverse(odd: u64) -> u64 {
    let mut inverse = odd;
    let mut round = 0;
    while round < 5 {
        inverse = inverse.wrapping_mul(2_u64.wrapping_sub(odd.wrapping_mul(inverse)));
        round += 1;
    }
    inverse
}
