//! The content of a segment.
//!
//! ```text
//! header    length u32, CBOR
//! entry     time u64, is_late u8, number of commands u32, commands       one for each slot in the name
//! command   flags u8, [round, leader, node, incarnation, sequence: u64], length u32, payload
//! ```
//!
//! Numbers are little-endian. Flag 1 marks a skipped command. With flag 2 the five numbers are omitted: they are
//! those of the previous command, with the next sequence number.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
};

use bytes::{Buf as _, BufMut as _, Bytes};
use paxos::{
    ApplyCommand, Ballot, GroupId, Incarnation, NodeId, ProposalId, Slot, internal::subscription::Position,
    node::AppliedEntry,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::disputes::Mark;

const IS_SKIPPED: u8 = 1;
const IS_NEXT: u8 = 2;
const MAX_HEADER_BYTES: u32 = 16 << 20;

/// The digest of the group's state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub value: u64,
    /// See [`StateMachine::digest_is_stable`](paxos::StateMachine::digest_is_stable).
    pub is_stable: bool,
}

/// An archived [`AppliedEntry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub slot: Slot,
    /// The uploader had applied the entry by this time.
    pub time: u64,
    /// The uploader was restarting or catching up, so the entry may be much older than `time`.
    pub is_late: bool,
    pub commands: Vec<ApplyCommand>,
    pub skipped: Vec<ApplyCommand>,
    /// Of the state after this entry.
    pub digest: Option<Digest>,
    /// The group may have served another state at this slot than a replay gives.
    pub is_disputed: bool,
}

/// The commands that a group has agreed to skip, as far as an uploader knew. A forced skip may overrule an uploader
/// that has applied the command. Its entries remain valid, but its later states and digests do not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Skips(pub(super) BTreeSet<(Slot, ProposalId)>);

impl Skips {
    /// Whether the state at `slot` of an uploader that knew only `theirs` includes a skipped command.
    pub(super) fn overrule(&self, theirs: &Self, slot: Slot) -> bool {
        self.0.difference(&theirs.0).any(|(skipped, _)| *skipped <= slot)
    }

    /// Corrects an entry from an uploader that knew only `theirs`.
    pub(super) fn correct(&self, theirs: &Self, mut entry: Entry) -> Entry {
        if self.overrule(theirs, entry.slot) {
            entry.skipped.extend(entry.commands.extract_if(.., |it| self.0.contains(&(it.slot, it.id))));
            entry.digest = None;
        }
        entry
    }
}

/// What the uploaders so far have learned from the comparisons of their group. Each passes it on to the next.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Checks {
    /// The slot and the time at which each replica was last seen to equal a quorum.
    agreed: BTreeMap<NodeId, (Slot, u64)>,
    /// A base before this slot is to be followed by a new one.
    pub(super) renew_from: Slot,
}

impl Checks {
    pub(super) fn agree(&mut self, Mark { node, slot, time }: Mark) {
        let last = self.agreed.entry(node).or_default();
        *last = (slot, time).max(*last);
    }

    pub(super) fn agreement(&self, node: NodeId) -> Option<Mark> {
        self.agreed.get(&node).map(|&(slot, time)| Mark { node, slot, time })
    }

    /// The slot of a replica's last agreement, or zero unless that is known to precede `mark`.
    pub(super) fn agreed_before(&self, mark: Mark) -> Slot {
        self.agreement(mark.node).filter(|agreed| *agreed < mark).map_or(Slot::ZERO, |agreed| agreed.slot)
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.agreed.iter().for_each(|(&node, &(slot, time))| self.agree(Mark { node, slot, time }));
        self.renew_from = self.renew_from.max(other.renew_from);
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Header {
    #[serde(default)]
    pub(super) skips: Skips,
    /// Where the next uploader continues.
    pub(super) position: Position,
    pub(super) digests: BTreeMap<Slot, Digest>,
    /// The commit indexes of the cluster's groups, some time after the last entry. They tell an idle group from
    /// one whose last entries are missing.
    pub(super) chosen: BTreeMap<GroupId, Slot>,
    /// When `chosen` was collected, and the uploader's interval in milliseconds. Both are 0 from release 0.2.2.
    #[serde(default)]
    pub(super) chosen_at: u64,
    #[serde(default)]
    pub(super) interval: u64,
    /// `None` from releases up to 0.2.5, which record no disputes.
    #[serde(default)]
    pub(super) checks: Option<Checks>,
}

pub(super) fn write_header(to: &mut impl Write, header: &impl Serialize) -> io::Result<()> {
    let mut bytes = Vec::new();
    ciborium::into_writer(header, &mut bytes).map_err(io::Error::other)?;
    to.write_all(&(bytes.len() as u32).to_le_bytes())?;
    to.write_all(&bytes)
}

pub(super) fn read_header<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    let mut bytes = Vec::new();
    from.read_exact(&mut length)?;
    from.take(u32::from_le_bytes(length).min(MAX_HEADER_BYTES).into()).read_to_end(&mut bytes)?;
    ciborium::from_reader(&*bytes).map_err(|error| io::Error::other(format!("malformed header: {error}")))
}

/// A command's ballot and id.
type Numbers = [u64; 5];

const fn following([round, leader, node, incarnation, sequence]: Numbers) -> Numbers {
    [round, leader, node, incarnation, sequence.wrapping_add(1)]
}

/// Encodes consecutive entries.
#[derive(Default)]
pub(super) struct Builder {
    pub(super) bytes: Vec<u8>,
    previous: Numbers,
}

impl Builder {
    pub(super) fn push(&mut self, entry: &AppliedEntry, time: u64, is_late: bool) {
        self.bytes.put_u64_le(time);
        self.bytes.put_u8(is_late.into());
        self.bytes.put_u32_le((entry.commands.len() + entry.skipped.len()) as u32);
        entry.commands.iter().for_each(|command| self.push_command(command, 0));
        entry.skipped.iter().for_each(|command| self.push_command(command, IS_SKIPPED));
    }

    fn push_command(&mut self, ApplyCommand { ballot, id, payload, .. }: &ApplyCommand, flags: u8) {
        let numbers = [ballot.round, ballot.node.0, id.node.0, id.incarnation.0, id.sequence];
        if numbers == following(self.previous) {
            self.bytes.put_u8(flags | IS_NEXT);
        } else {
            self.bytes.put_u8(flags);
            self.bytes.put_slice(numbers.map(u64::to_le_bytes).as_flattened());
        }
        self.previous = numbers;
        self.bytes.put_u32_le(payload.len() as u32);
        self.bytes.put_slice(payload);
    }
}

/// A downloaded segment, whose entries are decoded one at a time.
#[derive(Default)]
pub(super) struct Segment {
    pub(super) header: Header,
    rest: Bytes,
    next: Slot,
    previous: Numbers,
}

impl Segment {
    pub(super) fn read(mut from: impl Read, first: Slot) -> io::Result<Self> {
        let header = read_header(&mut from)?;
        let mut rest = Vec::new();
        from.read_to_end(&mut rest)?;
        Ok(Self { header, rest: rest.into(), next: first, previous: Numbers::default() })
    }
}

/// Ends early at a malformed entry.
impl Iterator for Segment {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let slot = self.next;
        let rest = &mut self.rest;
        let time = rest.try_get_u64_le().ok()?;
        let is_late = rest.try_get_u8().ok()? != 0;
        let mut commands = Vec::new();
        let mut skipped = Vec::new();
        for _ in 0..rest.try_get_u32_le().ok()? {
            let flags = rest.try_get_u8().ok()?;
            self.previous = following(self.previous);
            if flags & IS_NEXT == 0 {
                for number in &mut self.previous {
                    *number = rest.try_get_u64_le().ok()?;
                }
            }
            let [round, leader, node, incarnation, sequence] = self.previous;
            let length = rest.try_get_u32_le().ok()? as usize;
            let list = if flags & IS_SKIPPED == 0 { &mut commands } else { &mut skipped };
            list.push(ApplyCommand {
                slot,
                ballot: Ballot { round, node: NodeId(leader) },
                id: ProposalId { node: NodeId(node), incarnation: Incarnation(incarnation), sequence },
                // A copy, since a state machine that keeps a slice would keep the whole segment.
                payload: Bytes::copy_from_slice(rest.get(..length)?),
            });
            rest.advance(length);
        }
        self.next = slot.next();
        Some(Entry {
            slot,
            time,
            is_late,
            commands,
            skipped,
            digest: self.header.digests.get(&slot).copied(),
            is_disputed: false,
        })
    }
}
