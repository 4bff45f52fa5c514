//! The digest by which the suites compare machines.

use crate::{state_machine::StateMachine, support::hash::mix};

/// What replicas of one release compare, whichever of the two methods for digests the machine implements.
pub(crate) fn digest_of(machine: &(impl StateMachine + ?Sized)) -> Option<u64> {
    let digests = machine.freeze_digest().and_then(|source| source.compute_all(&|| false).ok());
    digests.map(|digests| digests.portable ^ mix(digests.strict, 0)).or_else(|| machine.digest())
}
