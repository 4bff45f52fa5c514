//! The state of the archive in a node's status.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ArchiveReport {
    pub url: String,
    /// `None` until the cluster has been bootstrapped.
    pub history: Option<String>,
    /// The first and the last group that the cluster archives. `None` from release 0.2.2.
    #[serde(default)]
    pub covers: Option<[u32; 2]>,
    /// The groups that this node leads, and those for which it raises an alarm as a follower.
    pub groups: Vec<GroupArchiveReport>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupArchiveReport {
    pub group: u32,
    /// The newest restorable slot; 0 if none is known.
    pub slot: u64,
    /// The Unix time of that slot, in milliseconds.
    pub time: u64,
    /// The age of the oldest applied entry that cannot be restored yet; 0 if there is none.
    pub lag_ms: u64,
    pub alarm: Option<String>,
}
