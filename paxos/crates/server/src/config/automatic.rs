//! The settings of discovery and automatic membership.

use std::time::Duration;

/// Their addresses must fit into a node's introduction.
pub(crate) const MAX_INITIAL_MEMBERS: u8 = 7;

/// How a node finds its cluster and maintains the membership by itself; by default it does neither. Each field
/// corresponds to a flag of `serve`. See `paxos/book/operations/automatic.md`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Automatic {
    /// Peer addresses, or names that resolve to many, at which to look for the other nodes.
    pub discover: Vec<String>,
    /// Bootstraps a cluster once the nodes from 1 to this id are all waiting with empty disks.
    pub bootstrap_expect: Option<u8>,
    /// The odd number of voters to maintain. `None` leaves the membership to the operator.
    pub voters: Option<u8>,
    /// How long a member must be down before it is replaced.
    pub replace_after: Duration,
    /// This node's failure domain.
    pub zone: String,
}

impl Default for Automatic {
    fn default() -> Self {
        Self {
            discover: Vec::new(),
            bootstrap_expect: None,
            voters: None,
            replace_after: Duration::from_mins(10),
            zone: String::new(),
        }
    }
}

impl Automatic {
    pub(crate) const fn discovers(&self) -> bool {
        !self.discover.is_empty()
    }
}
