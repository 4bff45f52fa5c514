//! The encoding of a batch of commands as the payload of one entry.
//!
//! A payload consists of the ballot of the leader that first proposed it, followed by *runs*. A run holds
//! consecutive commands from one origin. All integers are little-endian:
//!
//! ```text
//! payload = round u64, node u64, runs
//! run     = node u64, incarnation u64, first sequence u64, count u32, count x (length u32), the commands
//! ```
//!
//! The ballot in the payload does not change when a later leader re-proposes the entry, so it is the same on
//! every replica.
//!
//! The leader encodes the payload once. The same bytes are sent, stored and applied, and a decoded command is
//! a slice of them.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::types::{Ballot, Entry, EntryKind, Incarnation, NodeId, ProposalId};

/// Caps preallocation, because the command count in a payload is untrusted.
const MAX_RESERVED: usize = 4_096;
const BALLOT: usize = 8 + 8;
const RUN_HEADER: usize = 8 + 8 + 8 + 4;

/// A client command and its origin.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Command {
    /// The proposing node, its incarnation and the command's sequence number.
    pub id: ProposalId,
    /// The opaque command bytes.
    pub payload: Bytes,
}

/// A decoded payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The ballot of the leader that first proposed the batch.
    pub ballot: Ballot,
    /// The commands, in order.
    pub commands: Vec<Command>,
}

/// A batch payload is malformed. Network and disk checksums have already passed, so this indicates a bug on
/// the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed batch of commands")]
pub struct MalformedBatch;

/// Encodes `commands`, in order, as an entry proposed at `ballot`.
pub fn encode(ballot: Ballot, commands: &[Command]) -> Entry {
    let runs = || commands.chunk_by(|one, next| is_followed(one.id, next.id));
    let lengths = commands.iter().map(|command| 4 + command.payload.len());
    let mut payload = Vec::with_capacity(BALLOT + runs().count() * RUN_HEADER + lengths.sum::<usize>());
    payload.put_u64_le(ballot.round);
    payload.put_u64_le(ballot.node.0);
    for run in runs() {
        let Some(Command { id: first, .. }) = run.first() else { continue };
        payload.put_u64_le(first.node.0);
        payload.put_u64_le(first.incarnation.0);
        payload.put_u64_le(first.sequence);
        payload.put_u32_le(run.len() as u32);
        for command in run {
            payload.put_u32_le(command.payload.len() as u32);
        }
        for command in run {
            payload.put_slice(&command.payload);
        }
    }
    Entry { kind: EntryKind::Commands, payload: payload.into() }
}

/// Whether `next` directly follows `one` from the same origin.
fn is_followed(one: ProposalId, next: ProposalId) -> bool {
    one.sequence.checked_add(1) == Some(next.sequence)
        && (one.node, one.incarnation) == (next.node, next.incarnation)
}

/// Decodes the payload of an [`EntryKind::Commands`] entry without copying the commands.
pub fn decode(payload: &Bytes) -> Result<Batch, MalformedBatch> {
    let (ballot, commands) = decode_as(payload, |command| command)?;
    Ok(Batch { ballot, commands })
}

/// Like [`decode`], but maps each command through `make`.
pub(super) fn decode_as<T>(
    payload: &Bytes,
    make: impl Fn(Command) -> T,
) -> Result<(Ballot, Vec<T>), MalformedBatch> {
    let mut rest = &payload[..];
    if rest.len() < BALLOT {
        return Err(MalformedBatch);
    }
    let ballot = Ballot { round: rest.get_u64_le(), node: NodeId(rest.get_u64_le()) };
    let mut commands = Vec::new();
    while !rest.is_empty() {
        if rest.len() < RUN_HEADER {
            return Err(MalformedBatch);
        }
        let node = NodeId(rest.get_u64_le());
        let incarnation = Incarnation(rest.get_u64_le());
        let first = rest.get_u64_le();
        let count = rest.get_u32_le() as usize;
        let (mut lengths, values) =
            count.checked_mul(4).and_then(|bytes| rest.split_at_checked(bytes)).ok_or(MalformedBatch)?;
        let mut values = payload.slice_ref(values);
        if commands.is_empty() {
            // Reserve exactly: most batches have a single run.
            commands = Vec::with_capacity(count.min(MAX_RESERVED));
        } else {
            commands.reserve(count.min(MAX_RESERVED));
        }
        for index in 0..count as u64 {
            let length = lengths.get_u32_le() as usize;
            if length > values.len() {
                return Err(MalformedBatch);
            }
            let sequence = first.checked_add(index).ok_or(MalformedBatch)?;
            let id = ProposalId { node, incarnation, sequence };
            commands.push(make(Command { id, payload: values.split_to(length) }));
        }
        rest = &payload[payload.len() - values.len()..];
    }
    Ok((ballot, commands))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn command(node: u64, incarnation: u64, sequence: u64, payload: &'static [u8]) -> Command {
        let id = ProposalId { node: NodeId(node), incarnation: Incarnation(incarnation), sequence };
        Command { id, payload: Bytes::from_static(payload) }
    }

    const BALLOT_7: Ballot = Ballot { round: 7, node: NodeId(3) };

    #[test]
    fn runs_from_several_origins_round_trip_in_order() {
        let commands = [
            command(1, 1, 7, b"a"),
            command(1, 1, 8, b""),
            command(2, 9, 1, b"bb"),
            command(1, 1, 10, b"gap"),
            command(1, 2, 11, b"restarted"),
        ];
        let entry = encode(BALLOT_7, &commands);
        assert_eq!(entry.kind, EntryKind::Commands);
        assert_eq!(decode(&entry.payload), Ok(Batch { ballot: BALLOT_7, commands: commands.to_vec() }));
    }

    #[test]
    fn a_truncated_batch_is_malformed_or_shorter_but_never_panics() {
        let payload = encode(BALLOT_7, &[command(1, 1, 1, b"abc"), command(2, 1, 1, b"def")]).payload;
        for cut in 0..payload.len() {
            if let Ok(batch) = decode(&payload.slice(..cut)) {
                assert!(batch.commands.len() < 2, "only a truncation between two runs leaves a valid batch");
            }
        }
    }

    #[test]
    fn a_huge_count_allocates_nothing() {
        let mut payload = BytesMut::new();
        payload.put_bytes(0xff, BALLOT + RUN_HEADER);
        assert_eq!(decode(&payload.freeze()), Err(MalformedBatch));
    }

    #[test]
    fn the_maximum_sequence_number_round_trips() {
        let commands = [command(1, 1, u64::MAX - 1, b"a"), command(1, 1, u64::MAX, b"b")];
        let entry = encode(BALLOT_7, &commands);
        assert_eq!(decode(&entry.payload).map(|batch| batch.commands), Ok(commands.to_vec()));
    }
}
