//! What tells a retry of a command from another command with the same idempotency key.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::codec;
use crate::support::unwind::caught;

/// A set of two elements keeps its order in a round trip half of the time.
const ROUND_TRIPS: usize = 32;
/// A large command gets fewer, because the group waits for them.
const MAX_ROUND_TRIP_BYTES: usize = 32 << 20;

/// Order counts in it where the Rust type says so. Release 0.2.5 compares only this.
pub(crate) fn of_type(command: &impl Serialize) -> Option<u64> {
    Some(codec::both_digests(command).ok()?.1)
}

/// The order of every array counts in it, so it needs the bytes of [`encode`].
pub(crate) fn of_bytes(command: &[u8]) -> u64 {
    codec::hashes::<false>(command).ordered
}

/// The command, with its hash sets in a canonical order.
pub(crate) fn encode(command: &impl Serialize) -> Option<Bytes> {
    codec::write_canonical_command(command).ok()
}

/// Whether equal commands like this one can have arrays in different orders, as a set that is serialized through a `Vec` has.
#[cold]
pub(crate) fn has_unstable_order<C: Serialize + DeserializeOwned>(command: &[u8]) -> bool {
    let own = of_bytes(command);
    let changes = |round| {
        let decoded: C = codec::read_command(command).ok()?;
        let encoded =
            if round == 0 { encode(&decoded)? } else { codec::write_command(&decoded).ok()?.0.into() };
        Some(of_bytes(&encoded) != own)
    };
    let rounds = (MAX_ROUND_TRIP_BYTES / command.len().max(1)).clamp(2, ROUND_TRIPS);
    caught("the command's serialization panicked", || (0..rounds).any(|round| changes(round) == Some(true)))
        .unwrap_or(false)
}
