//! What the scrub has found, and has not repaired yet.

use std::{format, string::String, sync::Mutex, vec::Vec};

use crate::{
    support::{SmallMap, unwind::lock},
    types::{GroupId, Slot},
};

#[derive(Default)]
pub(super) struct Findings {
    pub(super) log: Mutex<Option<String>>,
    /// The first group whose state has lost a file, and the error.
    pub(super) state: Mutex<Option<(GroupId, String)>>,
    /// The slot of each group's snapshot that cannot be read, and the error.
    pub(super) snapshots: Mutex<SmallMap<GroupId, (Slot, String)>>,
}

impl Findings {
    pub(super) fn describe(&self) -> Vec<String> {
        let log = lock(&self.log).clone().map(|why| format!("its log is incomplete: {why}"));
        let state = lock(&self.state)
            .clone()
            .map(|(group, why)| format!("the state of group {group} is incomplete: {why}"));
        let snapshots = lock(&self.snapshots);
        let snapshots = snapshots
            .iter()
            .map(|(group, (_, why))| format!("group {group} has yet to replace a lost snapshot: {why}"));
        log.into_iter().chain(state).chain(snapshots).collect()
    }
}
