//! What the writer and the background scans have found.

use std::{collections::BTreeMap, sync::Mutex};

use paxos::NodeId;

use super::Fingerprint;

/// The results of the latest scans.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) damage: Mutex<Option<String>>,
    pub(super) fingerprint: Mutex<Progress>,
    /// What stopped the last failed migration that each node has proposed. The reply has only the text: a session may keep it,
    /// so it must be the same in every release of a cluster.
    pub(super) obstacles: Mutex<BTreeMap<NodeId, Obstacle>>,
}

/// What has stopped a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The script reads the clock, and the migration has no time.
    NoTime,
    /// A statement breaks another rule.
    Rule,
    /// A row violates a foreign key.
    Orphans,
    Other,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Progress {
    #[default]
    NotRequested,
    Running,
    Done(Result<Fingerprint, String>),
}
