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
    /// The commands up to `upto` that the group has agreed to skip. The driver sets this when it stores the header.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub skipped: BTreeSet<(Slot, ProposalId)>,
}

/// A snapshot header could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed snapshot header: {0}")]
pub struct MalformedHeader(alloc::string::String);

impl SnapshotHeader {
    /// Encodes the header as a CBOR map with named fields, so that later versions can add fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).expect("plain fields can be encoded into memory");
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode). Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedHeader> {
        let mut rest = bytes;
        let header =
            ciborium::from_reader(&mut rest).map_err(|error| MalformedHeader(alloc::format!("{error}")))?;
        if rest.is_empty() { Ok(header) } else { Err(MalformedHeader("trailing bytes".into())) }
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
    fn headers_keep_the_bytes_of_release_0_2_6() {
        // The map's entries, from a snapshot that the release has saved.
        let fields: &[u8] =
            b"egroup\x00dupto\x19\x01\xbdjmembership\xa3bat\x02fballot\xa2eround\x01dnode\x01\
            jmembership\xa3gversion\x02gmembers\x81\xa6dnode\x01gstorage\x1be\x1b\xc5\x82\x91\xe1\xce\xc0\
            gaddresso127.0.0.1:17611droleevoterkfirst_round\x00hpriority\x00\
            gremoved\x82\x1bidentity\x1b\xfe\xfd>\xcd_\xacM\x1d\
            gorigins\xa1\x01\x82\x1b\x01\xa2\xe5\xa4\x06\t\x00\x00\x19\x01\xbcdhash\x1b5\xf5\xd53K`\xfd\x89";
        let skip: &[u8] = b"gskipped\x81\x82\x09\xa3dnode\x01kincarnation\x07hsequence\x01";
        for (bytes, skipped) in [
            ([&b"\xa5"[..], fields].concat(), BTreeSet::new()),
            ([&b"\xa6"[..], fields, skip].concat(), [(Slot(9), id(7, 1))].into()),
        ] {
            let header = SnapshotHeader::decode(&bytes).unwrap();
            assert_eq!((header.upto, &header.skipped), (Slot(445), &skipped));
            assert_eq!(header.encode(), bytes);
        }
    }

    #[test]
    fn a_header_round_trips_and_a_damaged_one_is_rejected() {
        let mut origins = Origins::default();
        assert!(origins.admit(id(7, 1)));
        let header = SnapshotHeader {
            group: GroupId(3),
            upto: Slot(1_000),
            membership: ChosenMembership::first(Membership::new([Member::voter(NodeId(1), "here")])),
            origins,
            hash: u64::MAX,
            skipped: [(Slot(9), id(7, 1))].into(),
        };
        let bytes = header.encode();
        assert_eq!(SnapshotHeader::decode(&bytes), Ok(header));
        for cut in 0..bytes.len() {
            assert!(SnapshotHeader::decode(&bytes[..cut]).is_err(), "cut after {cut}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(SnapshotHeader::decode(&longer).is_err());
    }
}
