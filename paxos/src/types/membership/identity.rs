//! The identity of a group, and how a membership carries it.
//!
//! The identity is stored in [`Membership::removed`] as two entries: [`MARKER`] and the value. Every release
//! copies that list into the next membership, into snapshots and into `Members` messages, so the identity
//! survives leaders and snapshots of releases that do not know it.

use core::fmt;

use serde::{Serialize, Serializer};

use super::Membership;
use crate::types::NodeId;

const MARKER: NodeId = NodeId(u64::from_be_bytes(*b"identity"));

/// Identifies one history of a group. Every bootstrap gets a new random identity, so two groups with the same
/// cluster id, group id and node ids still differ. Displayed and serialized as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupIdentity(pub(crate) u64);

#[cfg(feature = "runtime")]
impl GroupIdentity {
    /// The identity that a replica proposes. The storage id is random even if the seed is fixed, and the
    /// incarnation distinguishes bootstraps on one disk.
    pub(crate) const fn new(seed: u64, storage: super::StorageId, incarnation: crate::Incarnation) -> Self {
        Self(
            (seed ^ storage.0.rotate_left(32))
                .wrapping_add(incarnation.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        )
    }
}

impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for GroupIdentity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Membership {
    pub(crate) fn identity(&self) -> Option<GroupIdentity> {
        self.find_identity().map(|(_, identity)| identity)
    }

    /// Removes the identity, which leaves only former members in `removed`.
    pub(crate) fn take_identity(&mut self) -> Option<GroupIdentity> {
        let (at, identity) = self.find_identity()?;
        self.removed.drain(at..at + 2);
        Some(identity)
    }

    /// The membership as users see it.
    #[cfg(feature = "runtime")]
    pub(crate) fn without_identity(mut self) -> Self {
        self.take_identity();
        self
    }

    /// Records `identity` unless the membership has one. It goes last, because a full list drops its first
    /// entry.
    pub(crate) fn identify(&mut self, identity: GroupIdentity) {
        let identity = self.take_identity().unwrap_or(identity);
        self.removed.extend([MARKER, NodeId(identity.0)]);
    }

    fn find_identity(&self) -> Option<(usize, GroupIdentity)> {
        self.removed.windows(2).enumerate().rev().find_map(|(at, pair)| match *pair {
            [MARKER, NodeId(value)] => Some((at, GroupIdentity(value))),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Change, Member};

    #[test]
    fn the_identity_outlasts_more_removals_than_the_list_holds() {
        let mut present = Membership::new([Member::voter(NodeId(1), "")]);
        present.identify(GroupIdentity(7));
        for node in (2..1_200).map(NodeId) {
            let changes = [Change::AddLearner { node, address: "a".into() }, Change::Remove { node }];
            present = present.changed(&changes, 1).unwrap();
        }
        present.identify(GroupIdentity(8));
        let mut decoded = Membership::from_entry(&present.to_entry()).unwrap();
        assert_eq!(decoded.take_identity(), Some(GroupIdentity(7)));
        assert!(decoded.removed.iter().map(|node| node.0).eq(176..1_200));
    }

    #[test]
    fn the_identity_is_found_after_an_earlier_release_has_removed_a_member() {
        let mut present = Membership::default();
        present.identify(GroupIdentity(7));
        present.removed.push(NodeId(3));
        assert_eq!(present.take_identity(), Some(GroupIdentity(7)));
        assert_eq!(present.removed, [NodeId(3)]);
    }
}
