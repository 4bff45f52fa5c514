//! What a node that is administered over HTTP has observed in the background.

use std::collections::{BTreeMap, VecDeque};

use paxos::{Incarnation, NodeId};

use super::report::{LeaderChange, Second};

#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    pub(crate) traffic: VecDeque<Second>,
    pub(crate) leader_changes: VecDeque<LeaderChange>,
    /// Free and used bytes.
    pub(crate) disk: (u64, u64),
    /// Of the other nodes. An endpoint can change only with its node's incarnation.
    pub(crate) endpoints: BTreeMap<NodeId, (Option<Incarnation>, String)>,
}
