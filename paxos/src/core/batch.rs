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

const BALLOT: usize = 8 + 8;
const RUN_HEADER: usize = 8 + 8 + 8 + 4;
const LENGTH: usize = 4;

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
    let mut encoder = Encoder::new(ballot, encoded_size(commands));
    encoder.put_commands(commands);
    encoder.finish()
}

/// The size of the runs that hold `commands`.
pub(super) fn encoded_size(commands: &[Command]) -> usize {
    runs_of(commands).map(|(_, payloads)| run_size(payloads)).sum()
}

/// The size of one run. An empty run is not encoded.
pub(super) fn run_size<'c>(commands: impl Iterator<Item = &'c Bytes>) -> usize {
    match commands.map(|command| LENGTH + command.len()).sum() {
        0 => 0,
        bytes => RUN_HEADER + bytes,
    }
}

/// Splits `commands` into runs. Yields the id of each run's first command, and the run's payloads.
fn runs_of(
    commands: &[Command],
) -> impl Iterator<Item = (ProposalId, impl ExactSizeIterator<Item = &Bytes> + Clone)> {
    let runs = commands.chunk_by(|one, next| is_followed(one.id, next.id));
    runs.filter_map(|run| Some((run.first()?.id, run.iter().map(|command| &command.payload))))
}

/// Whether `next` directly follows `one` from the same origin.
fn is_followed(one: ProposalId, next: ProposalId) -> bool {
    one.sequence.checked_add(1) == Some(next.sequence)
        && (one.node, one.incarnation) == (next.node, next.incarnation)
}

/// Builds a payload run by run.
pub(super) struct Encoder(Vec<u8>);

impl Encoder {
    /// `size` is the total size of the runs to come.
    pub(super) fn new(ballot: Ballot, size: usize) -> Self {
        let mut payload = Vec::with_capacity(BALLOT + size);
        payload.put_u64_le(ballot.round);
        payload.put_u64_le(ballot.node.0);
        Self(payload)
    }

    pub(super) fn put_commands(&mut self, commands: &[Command]) {
        runs_of(commands).for_each(|(first, payloads)| self.put_run(first, payloads));
    }

    /// Appends `commands`, which are numbered from `first` on.
    pub(super) fn put_run<'c>(
        &mut self,
        first: ProposalId,
        commands: impl ExactSizeIterator<Item = &'c Bytes> + Clone,
    ) {
        if commands.len() == 0 {
            return;
        }
        let Self(payload) = self;
        payload.put_u64_le(first.node.0);
        payload.put_u64_le(first.incarnation.0);
        payload.put_u64_le(first.sequence);
        payload.put_u32_le(commands.len() as u32);
        commands.clone().for_each(|command| payload.put_u32_le(command.len() as u32));
        commands.for_each(|command| payload.put_slice(command));
    }

    pub(super) fn finish(self) -> Entry {
        Entry { kind: EntryKind::Commands, payload: self.0.into() }
    }
}

/// Decodes the payload of an [`EntryKind::Commands`] entry without copying the commands.
pub fn decode(payload: &Bytes) -> Result<Batch, MalformedBatch> {
    let (ballot, runs) = Runs::parse(payload)?;
    let mut commands = Vec::with_capacity(runs.commands);
    runs.for_each(|run| commands.extend(run.commands()));
    Ok(Batch { ballot, commands })
}

/// An iterator over the non-empty runs of a well-formed payload.
#[derive(Clone)]
pub(super) struct Runs<'p> {
    payload: &'p Bytes,
    rest: &'p [u8],
    /// The number of commands in the whole payload.
    pub(super) commands: usize,
}

impl<'p> Runs<'p> {
    /// Validates the whole payload, so that a caller never acts on a part of a malformed one.
    pub(super) fn parse(payload: &'p Bytes) -> Result<(Ballot, Self), MalformedBatch> {
        let (mut header, rest) = payload.split_at_checked(BALLOT).ok_or(MalformedBatch)?;
        let ballot = Ballot { round: header.get_u64_le(), node: NodeId(header.get_u64_le()) };
        let mut runs = Self { payload, rest, commands: 0 };
        while !runs.rest.is_empty() {
            runs.commands += runs.take_run().ok_or(MalformedBatch)?.lengths.len();
        }
        Ok((ballot, Self { rest, ..runs }))
    }

    /// `None` at the end of the payload, or if the run is malformed.
    #[inline]
    fn take_run(&mut self) -> Option<Run<'p>> {
        let (mut header, rest) = self.rest.split_at_checked(RUN_HEADER)?;
        let node = NodeId(header.get_u64_le());
        let incarnation = Incarnation(header.get_u64_le());
        let first = ProposalId { node, incarnation, sequence: header.get_u64_le() };
        let count = header.get_u32_le();
        let last = first.sequence.checked_add(u64::from(count.saturating_sub(1)))?;
        let (lengths, values) = rest.split_at_checked((count as usize).checked_mul(LENGTH)?)?;
        let (lengths, _) = lengths.as_chunks();
        let bytes: u64 = lengths.iter().map(|length| u64::from(u32::from_le_bytes(*length))).sum();
        self.rest = values.get(usize::try_from(bytes).ok()?..)?;
        Some(Run { first, last, lengths, payload: self.payload, offset: self.payload.len() - values.len() })
    }
}

impl<'p> Iterator for Runs<'p> {
    type Item = Run<'p>;

    #[inline]
    fn next(&mut self) -> Option<Run<'p>> {
        core::iter::from_fn(|| self.take_run()).find(|run| !run.lengths.is_empty())
    }
}

/// Consecutive commands from one origin.
pub(super) struct Run<'p> {
    pub(super) first: ProposalId,
    /// The sequence number of the last command.
    pub(super) last: u64,
    lengths: &'p [[u8; LENGTH]],
    payload: &'p Bytes,
    /// Where the first command starts. `Runs::take_run` has checked that all the commands end within
    /// `payload`.
    offset: usize,
}

impl Run<'_> {
    pub(super) fn commands(self) -> impl Iterator<Item = Command> {
        let Self { first, lengths, payload, mut offset, .. } = self;
        lengths.iter().enumerate().map(move |(index, length)| {
            let start = offset;
            offset += u32::from_le_bytes(*length) as usize;
            let id = ProposalId { sequence: first.sequence + index as u64, ..first };
            Command { id, payload: payload.slice(start..offset) }
        })
    }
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
    fn empty_runs_are_skipped_and_overflowing_sequence_numbers_are_malformed() {
        let last = [command(1, 1, u64::MAX, b"a")];
        let payload = encode(BALLOT_7, &last).payload;
        let after_empty_run = [&payload[..BALLOT], &[0; RUN_HEADER], &payload[BALLOT..]].concat();
        assert_eq!(decode(&after_empty_run.into()).map(|batch| batch.commands), Ok(last.to_vec()));

        let mut encoder = Encoder::new(BALLOT_7, 0);
        encoder.put_run(last[0].id, [Bytes::new(), Bytes::new()].iter());
        assert_eq!(decode(&encoder.finish().payload), Err(MalformedBatch));
    }

    #[test]
    fn the_maximum_sequence_number_round_trips() {
        let commands = [command(1, 1, u64::MAX - 1, b"a"), command(1, 1, u64::MAX, b"b")];
        let entry = encode(BALLOT_7, &commands);
        assert_eq!(decode(&entry.payload).map(|batch| batch.commands), Ok(commands.to_vec()));
    }
}
