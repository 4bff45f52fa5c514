//! The digests of a state whose rows are hashed when they are written.
//!
//! Release 0.2.5 stores a hash with each row, in which the Rust type decides whether order counts. Replicas that write a row with
//! different releases of a service can therefore store different hashes for the same bytes. Later releases keep storing that hash, for
//! 0.2.5 to compare, but among themselves they compare these sums.

use serde::{Deserialize, Serialize};

/// Sums over all rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowDigests {
    /// Of hashes of the stored bytes. They ignore order, because those bytes do not tell a list from a hash set.
    pub values: u64,
    /// Of hashes of the keys of the *ordered* rows: those whose stored hash shows that their type has only lists.
    pub ordered_keys: u64,
    /// Of the hashes of those rows, which cover their order.
    pub ordered_values: u64,
}

/// A digest that all releases compute, and the sums if the replica has them.
pub(crate) type Compared = (u64, Option<RowDigests>);

/// Order counts only while both replicas have the same ordered rows.
pub(crate) fn are_equal(one: Compared, other: Compared) -> bool {
    match one.1.zip(other.1) {
        Some((one, other)) => {
            one.values == other.values
                && (one.ordered_values == other.ordered_values || one.ordered_keys != other.ordered_keys)
        }
        None => one.0 == other.0,
    }
}

/// The one number that stands for a state in `status` and in an archive.
pub(crate) fn summary((digest, rows): Compared) -> u64 {
    rows.map_or(digest, |rows| rows.values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_decide_unless_a_replica_lacks_them() {
        let rows =
            |values, ordered_keys, ordered_values| Some(RowDigests { values, ordered_keys, ordered_values });
        for (other, expected, situation) in [
            ((0, rows(0, 0, 0)), true, "the same release"),
            ((1, rows(0, 1, 1)), true, "a row was written with another type"),
            ((1, rows(0, 0, 1)), false, "a list has another order"),
            ((1, rows(1, 1, 1)), false, "another value"),
            ((0, None), true, "an equal node of 0.2.5"),
            ((1, None), false, "a different node of 0.2.5"),
        ] {
            assert_eq!(are_equal((0, rows(0, 0, 0)), other), expected, "{situation}");
        }
    }
}
