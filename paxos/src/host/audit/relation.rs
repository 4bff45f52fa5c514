//! What two reports of one round say about their states.

use serde::{Deserialize, Serialize};

use crate::{state_machine::row_digests, wire::audit::Report};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Equal,
    /// The digests differ, but the other release may only serialize the same state differently.
    OtherRelease,
    /// One of the states is wrong.
    Diverged,
}

/// How much of two states a comparison has covered, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::host) enum Depth {
    /// Only digests that are [incomplete](crate::comparison::Digests::incomplete).
    #[default]
    Digest,
    /// All values, but not what another release may do differently, such as the order of a collection.
    Whole,
    Exact,
}

/// What a machine's reports in one round cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    IncompleteDigest,
    /// An incomplete digest, and a scan of the contents in the strict one.
    Scan,
    CompleteDigest,
}

impl Depth {
    /// That of two reports that are [equal](Relation::Equal). Equal strict digests count across releases too.
    pub(super) fn of_match(one: &Report, other: &Report, coverage: Coverage) -> Self {
        match coverage {
            Coverage::Scan | Coverage::CompleteDigest if one.strict.digest == other.strict.digest => {
                Self::Exact
            }
            Coverage::CompleteDigest => Self::Whole,
            Coverage::Scan | Coverage::IncompleteDigest => Self::Digest,
        }
    }

    /// The least that shows the difference between two reports.
    pub(super) fn of_difference(one: &Report, other: &Report) -> Self {
        if have_equal_digests(one, other) { Self::Exact } else { Self::Digest }
    }
}

fn have_equal_digests(one: &Report, other: &Report) -> bool {
    row_digests::are_equal((one.digest, one.rows), (other.digest, other.rows))
}

impl Relation {
    /// Whether only one of the states may serve. Two releases must serialize the same state alike.
    pub(super) const fn is_difference(self) -> bool {
        matches!(self, Self::OtherRelease | Self::Diverged)
    }

    pub(super) fn of(one: &Report, other: &Report) -> Self {
        let is_equal = have_equal_digests(one, other);
        if is_same_release(one, other) {
            return if is_equal && one.strict == other.strict { Self::Equal } else { Self::Diverged };
        }
        if is_equal {
            Self::Equal
        } else if one.is_stable() && other.is_stable() {
            Self::Diverged
        } else {
            Self::OtherRelease
        }
    }
}

pub(super) fn is_same_release(one: &Report, other: &Report) -> bool {
    one.strict.release == other.strict.release
}

#[cfg(test)]
mod tests {
    use super::{Relation::*, *};
    use crate::wire::audit::Strict;

    #[test]
    fn only_the_same_release_or_stable_digests_prove_a_divergence() {
        for (digest, strict, unstable, stable) in [
            (0, (0, 0), Equal, Equal),
            (0, (0, 1), Diverged, Diverged),
            (1, (0, 0), Diverged, Diverged),
            (0, (1, 1), Equal, Equal),
            (1, (1, 1), OtherRelease, Diverged),
        ] {
            let found = [false, true].map(|is_stable| {
                let own = Report {
                    digest: 0,
                    is_stable,
                    cost: core::time::Duration::ZERO,
                    strict: Strict { release: 0, digest: 0 },
                    basis: None,
                    rows: None,
                };
                Relation::of(
                    &own,
                    &Report { digest, strict: Strict { release: strict.0, digest: strict.1 }, ..own },
                )
            });
            assert_eq!(found, [unstable, stable], "{digest} {strict:?}");
        }
    }
}
