//! The library version: which messages and log entries a node can read.
//!
//! | version | release | adds |
//! |---|---|---|
//! | 1 | 0.3.0 | Everything up to that release. A node that states no version has this one. |
//! | 2 | 0.4.0 | The [`Statement`] in every beat. A node that holds a rollback also holds a service's `VERSION`. Packs of a service's calls. |
//!
//! Add a new message or log entry to the row of the next release, and send it only if [`LibraryVersions::lowest`]
//! has reached that version.
//!
//! That answer can fall again, because nothing is stored. A node of an older release can also join later, or be
//! rolled back while it is down. A new log entry must therefore make such a node halt as
//! [outdated](crate::MachineError::outdated), and not at a poison command; see
//! `paxos/book/internals/architecture.md#versions`.

use alloc::{format, string::String, vec::Vec};

use crate::{
    support::SmallMap,
    types::{GroupId, NodeId},
};

const FIRST: u16 = 1;
/// The version of the release to which a rollback returns.
const LAST_RELEASE: u16 = 1;
const NEWEST: u16 = 2;

const HOLDS_ROLLBACK: u32 = 1 << 31;

/// What a node states in the group field of each beat's prefix. Release 0.3.0 sends 1 there, and ignores the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The newest version that the node permits.
    version: u16,
    holds_rollback: bool,
}

impl Statement {
    pub(crate) const fn own(holds_rollback: bool) -> Self {
        Self { version: if holds_rollback { LAST_RELEASE } else { NEWEST }, holds_rollback }
    }

    /// Later releases may use the remaining bits.
    pub(crate) fn decode(GroupId(field): GroupId) -> Self {
        Self { version: (field as u16).max(FIRST), holds_rollback: field & HOLDS_ROLLBACK != 0 }
    }

    /// Never 1 for [`own`](Self::own), by which the releases before 0.3.0 are recognized.
    pub(crate) const fn encode(self) -> GroupId {
        GroupId(self.version as u32 | if self.holds_rollback { HOLDS_ROLLBACK } else { 0 })
    }
}

/// What the members of a group, including learners and witnesses, have last stated to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryVersions {
    /// `None` for a member that this process has not heard. Empty while the members are unknown.
    pub(crate) members: SmallMap<NodeId, Option<Statement>>,
}

impl LibraryVersions {
    /// The newest version that this node and all members permit. An unknown member may run the first one.
    pub fn lowest(&self) -> u16 {
        let versions = self.members.values().map(|stated| stated.map_or(FIRST, |stated| stated.version));
        versions.min().unwrap_or(FIRST).min(NEWEST)
    }

    /// Names the members that keep [`lowest`](Self::lowest) below this release's version.
    pub fn obstacle(&self) -> Option<String> {
        let obstacle = |(node, stated): (&NodeId, &Option<Statement>)| match stated {
            None => Some(format!("node {node} has not stated its version")),
            Some(stated) if stated.version >= NEWEST => None,
            Some(stated) if stated.holds_rollback => Some(format!("node {node} holds a rollback open")),
            Some(_) => Some(format!("node {node} runs an older release")),
        };
        let obstacles: Vec<String> = self.members.iter().filter_map(obstacle).collect();
        (!obstacles.is_empty()).then(|| obstacles.join(", "))
    }

    pub(crate) fn holds_rollback(&self, node: NodeId) -> bool {
        self.members.get(&node).copied().flatten().is_some_and(|stated| stated.holds_rollback)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_version_is_that_of_the_oldest_holding_or_unknown_member() {
        let own = Some(Statement::own(false).encode().0);
        let holding = Some(Statement::own(true).encode().0);
        assert!(own != Some(1) && holding != Some(1));
        for (fields, lowest, obstacle) in [
            (&[own, own][..], 2, None),
            (&[own, Some(0x0100_0009)], 2, None),
            (&[own, Some(HOLDS_ROLLBACK | 2)], 2, None),
            (&[own, Some(1)], 1, Some("node 2 runs an older release")),
            (&[own, Some(0)], 1, Some("node 2 runs an older release")),
            (&[holding, None], 1, Some("node 1 holds a rollback open, node 2 has not stated its version")),
            (&[], 1, None),
        ] {
            let stated = fields.iter().map(|field| field.map(|field| Statement::decode(GroupId(field))));
            let versions = LibraryVersions { members: (1..).map(NodeId).zip(stated).collect() };
            assert_eq!((versions.lowest(), versions.obstacle().as_deref()), (lowest, obstacle), "{fields:?}");
        }
    }
}
