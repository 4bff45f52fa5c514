//! The last digest of a replica's state. A replay of the log must reproduce it, or it has rewritten history.

use serde::{Deserialize, Serialize};

use super::poison::decode;
use crate::{
    snapshot::{Metadata, SnapshotStore},
    state_machine::{Digests, row_digests},
    types::{GroupId, Slot},
};

/// Stored as an `Option`, because a store can overwrite a record but not delete it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedDigest {
    /// Identifies the executable that has computed the state.
    pub(crate) build: u64,
    pub(crate) slot: Slot,
    digests: row_digests::Compared,
    /// A replay has reached another state. A database keeps that state, so a restart cannot check it again.
    pub(crate) is_contradicted: bool,
}

impl RecordedDigest {
    pub(crate) const fn new(build: u64, slot: Slot, digests: &Digests) -> Self {
        Self { build, slot, digests: digests.compared(), is_contradicted: false }
    }

    pub(crate) const fn contradicted(self) -> Self {
        Self { is_contradicted: true, ..self }
    }

    /// May block. The record is never synced, so a power failure may leave an earlier one, or none.
    pub(crate) fn load(store: &dyn SnapshotStore, group: GroupId) -> Option<Self> {
        decode(&store.metadata()?.read_metadata(group, Metadata::Digest).ok()??)?
    }

    /// Whether the states are equal as far as two releases can tell.
    pub(crate) fn matches(&self, digests: &Digests) -> bool {
        row_digests::are_equal(self.digests, digests.compared())
    }
}
