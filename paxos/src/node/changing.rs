//! Prevents concurrent adding and removing of the same group.

use std::{
    format,
    sync::{Arc, Mutex},
};

use super::{error::NodeError, tombstones};
use crate::{
    support::{SmallMap, unwind::lock},
    types::GroupId,
};

/// Groups whose addition or removal is in progress, or whose removal failed.
pub(super) type UnfinishedGroups = Arc<Mutex<SmallMap<GroupId, Unfinished>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfinished {
    /// The group is being added or removed.
    UnderWay,
    /// The removal failed partway. The recovered state is gone from memory, but the store may still hold the
    /// group, so a replica started now would have forgotten its promises.
    HalfRemoved,
}

/// A guard that gives one caller the exclusive right to add or remove a group.
pub(super) struct Changing {
    changes: UnfinishedGroups,
    group: GroupId,
    /// A removal has started but not succeeded. Dropping the guard now marks the group as half removed.
    removing: bool,
}

impl Changing {
    pub(super) fn begin(
        changes: &UnfinishedGroups,
        group: GroupId,
        removing: bool,
    ) -> Result<Self, NodeError> {
        tombstones::check_id(group)?;
        let mut all = lock(changes);
        match all.get(&group) {
            Some(Unfinished::UnderWay) => Err(NodeError::Configuration(format!(
                "group {group} is being added or removed by another call; wait for it to finish"
            ))),
            Some(Unfinished::HalfRemoved) if !removing => Err(tombstones::half_removed(group)),
            _ => {
                all.insert(group, Unfinished::UnderWay);
                Ok(Self { changes: changes.clone(), group, removing })
            }
        }
    }

    /// The removal has succeeded.
    pub(super) fn removed(mut self) {
        self.removing = false;
    }
}

impl Drop for Changing {
    fn drop(&mut self) {
        let mut changes = lock(&self.changes);
        if self.removing {
            changes.insert(self.group, Unfinished::HalfRemoved);
        } else {
            changes.remove(&self.group);
        }
    }
}
