//! Snapshot metadata and snapshot stores.

#[cfg(feature = "std")]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub(crate) mod checkpoint;
#[cfg(feature = "std")]
mod files;
#[cfg(feature = "std")]
mod format;
#[cfg(feature = "std")]
mod from_checkpoint;
#[cfg(feature = "std")]
mod memory;
#[cfg(feature = "std")]
mod progress;
#[cfg(feature = "std")]
mod read_back;
#[cfg(feature = "std")]
mod store;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

#[cfg(feature = "runtime")]
pub(crate) use self::read_back::{Unreadable, joined, on_deep_stack};
#[cfg(feature = "std")]
pub use self::{
    files::FileSnapshots,
    from_checkpoint::save_from_checkpoint,
    memory::MemorySnapshots,
    read_back::ReadBack,
    store::{CheckpointStore, Chunk, Found, Metadata, MetadataStore, Received, SnapshotError, SnapshotStore},
};
use crate::types::{ChosenMembership, GroupId, Incarnation, NodeId, ProposalId, Slot};

/// The metadata that a replica needs, in addition to the machine's state, to resume from a snapshot. A
/// snapshot replaces all log entries up to its slot.
///
/// The replica creates the header ([`Output::TakeSnapshot`](crate::core::Output::TakeSnapshot)). The driver
/// stores it with the machine's bytes and passes it back unchanged
/// ([`Start::snapshot`](crate::core::Start::snapshot),
/// [`Input::SnapshotReceived`](crate::core::Input::SnapshotReceived)).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The snapshot's group.
    pub group: GroupId,
    /// The state reflects exactly the slots up to and including this one.
    pub upto: Slot,
    /// The membership in effect after `upto`: the last one chosen at or below it.
    pub membership: ChosenMembership,
    /// The duplicate filter at `upto`.
    pub origins: Origins,
    /// The running hash of all entries up to `upto` ([`LogHash`](crate::core::LogHash)), or zero if it is
    /// unknown.
    pub hash: u64,
}

/// The encoding of a [`SnapshotHeader`], whose public fields are fixed.
#[derive(Serialize, Deserialize)]
struct StoredHeader {
    group: GroupId,
    upto: Slot,
    membership: ChosenMembership,
    origins: Origins,
    hash: u64,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    skipped: BTreeSet<(Slot, ProposalId)>,
}

/// A snapshot header could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed snapshot header: {0}")]
pub struct MalformedHeader(alloc::string::String);

impl SnapshotHeader {
    /// Encodes the header as a CBOR map with named fields, so that later versions can add fields.
    pub fn encode(&self) -> Vec<u8> {
        let Self { group, upto, membership, mut origins, hash } = self.clone();
        let skipped = core::mem::take(&mut origins.skipped);
        let mut bytes = Vec::new();
        let stored = StoredHeader { group, upto, membership, origins, hash, skipped };
        ciborium::into_writer(&stored, &mut bytes).expect("plain fields can be encoded into memory");
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode). Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedHeader> {
        let mut rest = bytes;
        let StoredHeader { group, upto, membership, origins, hash, skipped } =
            ciborium::from_reader(&mut rest).map_err(|error| MalformedHeader(alloc::format!("{error}")))?;
        let header = Self { group, upto, membership, origins: Origins { skipped, ..origins }, hash };
        if rest.is_empty() { Ok(header) } else { Err(MalformedHeader("trailing bytes".into())) }
    }

    /// Records which of the `decided` commands the state has skipped.
    #[cfg(feature = "runtime")]
    pub(crate) fn set_skips(&mut self, decided: impl Iterator<Item = (Slot, ProposalId)>) {
        self.origins.skipped = decided.filter(|(slot, _)| *slot <= self.upto).collect();
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn take_skips(&mut self) -> BTreeSet<(Slot, ProposalId)> {
        core::mem::take(&mut self.origins.skipped)
    }
}

/// The duplicate filter, which tracks the next expected command from each node.
///
/// In each incarnation a node numbers its commands from 1, and resends them in order until they are applied.
/// A command is applied only if it is the next one from its node's latest incarnation. All replicas filter
/// the same log and skip the same commands, so each takes effect at most once and in its node's order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Origins {
    last: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The admitted commands that the group has agreed to skip. Set only in the header of a stored snapshot.
    #[serde(skip)]
    skipped: BTreeSet<(Slot, ProposalId)>,
}

impl Origins {
    /// Records the command. Returns `false` if it must be skipped.
    pub(crate) fn admit(&mut self, id: ProposalId) -> bool {
        self.admit_run(id, id.sequence).is_some()
    }

    /// Records the commands from `first` to the sequence number `last`. Returns the number of leading
    /// duplicates to skip, or `None` if the whole run must be skipped.
    pub(crate) fn admit_run(&mut self, first: ProposalId, last: u64) -> Option<u64> {
        let known = self.last.get_mut(&first.node);
        let next = next_of(known.as_deref(), first.incarnation);
        if next == 0 || !(first.sequence..=last).contains(&next) {
            return None;
        }
        match known {
            Some(known) => *known = (first.incarnation, last),
            None => _ = self.last.insert(first.node, (first.incarnation, last)),
        }
        Some(next - first.sequence)
    }

    /// The next sequence number of a node's incarnation, or zero if a later incarnation has been seen.
    pub(crate) fn next(&self, node: NodeId, incarnation: Incarnation) -> u64 {
        next_of(self.last.get(&node), incarnation)
    }
}

/// The next sequence number of `incarnation`, given the last command admitted from its node.
fn next_of(known: Option<&(Incarnation, u64)>, incarnation: Incarnation) -> u64 {
    match known {
        Some((latest, _)) if *latest > incarnation => 0,
        Some((latest, last)) if *latest == incarnation => last.saturating_add(1),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Member, Membership};

    const fn id(incarnation: u64, sequence: u64) -> ProposalId {
        ProposalId { node: NodeId(1), incarnation: Incarnation(incarnation), sequence }
    }

    #[test]
    fn a_command_is_admitted_once_in_order_and_only_from_the_latest_incarnation() {
        let mut origins = Origins::default();
        assert!(!origins.admit(id(1, 2)), "the first one is missing");
        assert!(origins.admit(id(1, 1)) && origins.admit(id(1, 2)));
        assert!(!origins.admit(id(1, 2)), "seen already");
        assert!(!origins.admit(id(1, 4)), "3 is missing");
        assert!(origins.admit(id(3, 1)), "a later incarnation starts at 1");
        assert!(!origins.admit(id(1, 3)), "an earlier incarnation is rejected");
        assert_eq!(
            (origins.next(NodeId(1), Incarnation(3)), origins.next(NodeId(1), Incarnation(1))),
            (2, 0)
        );
    }

    #[test]
    fn a_run_is_admitted_from_the_next_expected_command_on() {
        let mut origins = Origins::default();
        assert_eq!(origins.admit_run(id(2, 2), 5), None, "the first one is missing");
        assert_eq!(origins.admit_run(id(2, 1), 3), Some(0));
        assert_eq!(origins.admit_run(id(2, 1), 3), None, "seen already");
        assert_eq!(origins.admit_run(id(2, 2), 6), Some(2), "2 and 3 are duplicates");
        assert_eq!(origins.admit_run(id(1, 0), 9), None, "an earlier incarnation is rejected");
        assert_eq!(origins.next(NodeId(1), Incarnation(2)), 7);
    }

    #[test]
    fn a_header_round_trips_and_a_damaged_one_is_rejected() {
        let mut origins = Origins::default();
        assert!(origins.admit(id(7, 1)));
        origins.skipped.insert((Slot(9), id(7, 1)));
        let header = SnapshotHeader {
            group: GroupId(3),
            upto: Slot(1_000),
            membership: ChosenMembership::first(Membership::new([Member::voter(NodeId(1), "here")])),
            origins,
            hash: u64::MAX,
        };
        let bytes = header.encode();
        let earlier_release: SnapshotHeader = ciborium::from_reader(&bytes[..]).unwrap();
        assert_eq!(
            (earlier_release.hash, &earlier_release.origins.last),
            (header.hash, &header.origins.last)
        );
        assert_eq!(SnapshotHeader::decode(&bytes), Ok(header));
        for cut in 0..bytes.len() {
            assert!(SnapshotHeader::decode(&bytes[..cut]).is_err(), "cut after {cut}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(SnapshotHeader::decode(&longer).is_err());
    }
}
