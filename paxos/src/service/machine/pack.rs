//! Consecutive calls of one session as one command of the log.
//!
//! ```text
//! pack  = 3, 0x83 0xF1 0x1A 0xFFFFFFFF 0x1B time u64, 'P', count u16, seed u64, call header, calls, padding
//! calls = (length varint, payload)...
//! ```
//!
//! A pack stands for the calls that [`entries`] returns, so the state and its snapshots do not show whether they
//! were packed. The header is that of the first call, and the seeds of all come from one generator.
//!
//! It needs [library version](crate::cluster::version) 2. Release 0.3.0 takes it for a raise to a version
//! that it lacks, and halts as outdated.

use std::vec::Vec;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::{
    format::{Body, Entry, STAMP_BYTES, put_stamped},
    pipelines::wire::parts,
};
use crate::{
    sessions::Call,
    state_machine::{ApplyCommand, packing::Packing},
    support::splitmix,
    types::ProposalId,
    varint,
};

pub(crate) const LIBRARY_VERSION: u16 = 2;
pub(crate) const MAX_CALLS: usize = 256;
/// Above the size of a handle's batches, which keep large calls apart from small ones.
pub(crate) const MAX_BYTES: usize = 256 << 10;
const PREFIX: &[u8] = b"\x03\x83\xf1\x1a\xff\xff\xff\xff\x1b";
/// A raise has its uptime here, which begins with 0 or 1.
const MARK: u8 = b'P';
/// An upper bound on what a pack adds to its payloads and their lengths.
pub(crate) const HEADER_BYTES: usize = PREFIX.len() + 8 + 1 + 2 + 8 + Call::MAX_BYTES;
/// A pack is padded to this size per call, so that the log's limits in bytes also bound its calls: those of an entry,
/// which a `Position` counts in 16 bits, and those that a restart replays.
pub(crate) const MIN_CALL_BYTES: usize = 32;
/// The id of a call has its index above these bits of the pack's sequence number.
const SEQUENCE_BITS: u32 = 48;

pub(crate) const PACKING: Packing = Packing { count, unpack };

/// What the calls of a pack share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pack {
    pub(crate) first: Call,
    pub(crate) time_ms: u64,
    pub(crate) seed: u64,
}

impl Pack {
    /// Needs from 2 to [`MAX_CALLS`] payloads.
    pub(crate) fn put<'a>(self, payloads: impl ExactSizeIterator<Item = &'a [u8]>, to: &mut BytesMut) {
        let end = to.len() + payloads.len() * MIN_CALL_BYTES;
        to.put_slice(PREFIX);
        to.put_u64(self.time_ms);
        to.put_u8(MARK);
        to.put_u16(payloads.len() as u16);
        to.put_u64(self.seed);
        self.first.put(to);
        for payload in payloads {
            varint::put(to, payload.len() as u64);
            to.put_slice(payload);
        }
        to.resize(end.max(to.len()), 0);
    }

    /// Also returns the number of calls, and their payloads.
    #[inline]
    fn parse(command: &[u8]) -> Option<(Self, usize, &[u8])> {
        let mut rest = command.strip_prefix(PREFIX)?;
        let time_ms = rest.try_get_u64().ok()?;
        rest = rest.strip_prefix(&[MARK])?;
        let count = rest.try_get_u16().ok().filter(|count| *count > 1)?;
        let seed = rest.try_get_u64().ok()?;
        let (first, payloads) = Call::split(rest)?;
        Some((Self { first, time_ms, seed }, count.into(), payloads))
    }
}

/// The calls of a pack, or else the command itself.
#[inline]
pub(crate) fn entries(command: &[u8]) -> impl ExactSizeIterator<Item = Entry<'_>> {
    let (mut pack, count, payloads) =
        Pack::parse(command).map_or((None, 1, &[][..]), |(pack, count, rest)| (Some(pack), count, rest));
    let mut payloads = parts(payloads);
    (0..count).map(move |index| {
        let Some(Pack { first, time_ms, seed }) = &mut pack else { return Entry::parse(command) };
        let header = Call { sequence: first.sequence.saturating_add(index as u64), ..*first };
        let stamp = Some((*time_ms, splitmix::next(seed)));
        Entry::Call(header, Body { stamp, payload: payloads.next().unwrap_or_default() })
    })
}

/// The id of the entry at `index` of a command. The first has that of the command.
#[inline]
pub(crate) const fn id_of(command: ProposalId, index: usize) -> ProposalId {
    ProposalId { sequence: command.sequence | (index as u64) << SEQUENCE_BITS, ..command }
}

fn count(command: &[u8]) -> usize {
    Pack::parse(command).map_or(1, |(_, count, _)| count)
}

fn unpack(pack: &ApplyCommand, commands: &mut Vec<ApplyCommand>) {
    for (index, entry) in entries(&pack.payload).enumerate() {
        if let Entry::Call(header, Body { stamp: Some((time_ms, seed)), payload }) = entry {
            let mut command = Vec::with_capacity(Call::MAX_BYTES + STAMP_BYTES + payload.len());
            header.put(&mut command);
            put_stamped(&mut command, time_ms, seed, payload);
            commands.push(ApplyCommand { id: id_of(pack.id, index), payload: Bytes::from(command), ..*pack });
        }
    }
}
