//! Checks that no node gets a vote without the state.

use crate::{
    support::{SmallMap, SmallSet},
    testing::sim::oracle::{Check, ensure},
    types::{Membership, NodeId, Slot},
};

/// What is needed to check one group's promotions.
#[derive(Default)]
pub(crate) struct Promotions {
    /// The slot at which each node was last added.
    added: SmallMap<NodeId, Slot>,
    /// The highest commit index that each node has ever had.
    reached: SmallMap<NodeId, Slot>,
    /// The membership versions for which a forced change was requested.
    forced: SmallSet<u64>,
}

impl Promotions {
    pub(crate) fn note_commit_index(&mut self, node: NodeId, chosen: Slot) {
        let reached = self.reached.entry(node).or_default();
        *reached = chosen.max(*reached);
    }

    pub(crate) fn note_forced(&mut self, version: u64) {
        self.forced.insert(version);
    }

    /// Checks the change to `after`, which was chosen at slot `at`: unless it was forced, each new voter has
    /// had everything that was chosen before it was added.
    pub(crate) fn check(&mut self, before: &Membership, at: Slot, after: &Membership) -> Check {
        let added = after.members.iter().filter(|member| before.member(member.node).is_none());
        self.added.extend(added.map(|member| (member.node, at)));
        for node in after.voters().filter(|node| before.voters().all(|voter| voter != *node)) {
            let [added, reached] =
                [&self.added, &self.reached].map(|slots| slots.get(&node).copied().unwrap_or_default());
            ensure!(
                reached >= added || self.forced.contains(&before.version),
                "membership",
                "{node} is a voter from slot {at} on; it was added at slot {added}, but has only reached {reached}"
            );
        }
        Ok(())
    }
}
