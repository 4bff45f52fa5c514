//! What two reports of one round say about their states.

use crate::{state_machine::row_digests, wire::audit::Report};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    Equal,
    /// The digests differ, but the other release may only serialize the same state differently.
    OtherRelease,
    /// The digests differ, and one node is too old to name its release.
    Suspect,
    /// One of the states is wrong.
    Diverged,
}

impl Relation {
    pub(super) fn of(one: &Report, other: &Report) -> Self {
        let is_equal = row_digests::are_equal((one.digest, one.rows), (other.digest, other.rows));
        if is_same_release(one, other) {
            return if is_equal && one.strict == other.strict { Self::Equal } else { Self::Diverged };
        }
        match one.strict.and(other.strict) {
            _ if is_equal => Self::Equal,
            _ if one.is_stable() && other.is_stable() => Self::Diverged,
            Some(_) => Self::OtherRelease,
            None => Self::Suspect,
        }
    }
}

pub(super) fn is_same_release(one: &Report, other: &Report) -> bool {
    one.strict.zip(other.strict).is_some_and(|(one, other)| one.release == other.release)
}

#[cfg(test)]
mod tests {
    use super::{Relation::*, *};
    use crate::wire::audit::Strict;

    #[test]
    fn only_the_same_release_or_stable_digests_prove_a_divergence() {
        for (digest, strict, unstable, stable) in [
            (0, Some((0, 0)), Equal, Equal),
            (0, Some((0, 1)), Diverged, Diverged),
            (1, Some((0, 0)), Diverged, Diverged),
            (0, Some((1, 1)), Equal, Equal),
            (1, Some((1, 1)), OtherRelease, Diverged),
            (0, None, Equal, Equal),
            (1, None, Suspect, Diverged),
        ] {
            let found = [false, true].map(|is_stable| {
                let own = Report {
                    digest: 0,
                    is_stable,
                    cost: core::time::Duration::ZERO,
                    strict: Some(Strict { release: 0, digest: 0 }),
                    basis: None,
                    rows: None,
                };
                Relation::of(
                    &own,
                    &Report {
                        digest,
                        strict: strict.map(|(release, digest)| Strict { release, digest }),
                        ..own
                    },
                )
            });
            assert_eq!(found, [unstable, stable], "{digest} {strict:?}");
        }
    }
}
