//! The placement of a cluster that is sharded, or can be.

use std::sync::Arc;

use paxos::{
    GroupId,
    placement::{Error, Map, Placement, Policy},
};

#[derive(Clone, Debug)]
pub(crate) struct Sharding {
    pub(crate) placement: Placement,
    /// The number of groups, including the first.
    pub(crate) groups: u16,
    /// Whether the program works only with placement.
    pub(crate) is_permanent: bool,
    /// Whether the node may have lacked groups when it started.
    pub(crate) is_marked: bool,
}

impl Sharding {
    /// This node's copy of the map, if the cluster is sharded.
    pub(crate) fn map(&self) -> Option<Arc<Map>> {
        Some(Arc::clone(&self.placement.watch().borrow())).filter(|map| map.is_enabled())
    }

    /// Also true while a node that may lack groups has not read the map yet.
    pub(crate) fn is_on(&self, map: &Map) -> bool {
        map.is_enabled() || self.is_marked && !map.was_disabled()
    }

    /// All groups but the first.
    pub(crate) fn shards(&self) -> impl ExactSizeIterator<Item = GroupId> + use<> {
        (1..self.groups.into()).map(GroupId)
    }

    pub(crate) async fn enable(&self, policy: Policy, obstacle: Option<String>) -> Result<(), Error> {
        match obstacle {
            Some(why) => Err(Error::Rejected(why)),
            None => self.placement.enable(policy, self.shards()).await,
        }
    }
}
