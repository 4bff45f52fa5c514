//! The groups of a node as its transport reaches them.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
    vec::Vec,
};

use super::{event::Event, shared::Shared};
use crate::types::GroupId;

/// All groups that are served now.
#[derive(Default)]
pub(super) struct Routes(RwLock<BTreeMap<GroupId, Arc<Shared>>>);

impl Routes {
    pub(super) fn add(&self, group: Arc<Shared>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(group.id, group);
    }

    /// From now on nothing reaches this group but that it is to stop.
    pub(super) fn remove(&self, group: GroupId) {
        let removed = self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        if let Some(group) = removed {
            group.tell(Event::Stop("the group was removed"));
        }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<Shared>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Shared>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    pub(super) fn tell_all(&self, event: impl Fn() -> Event) {
        for group in self.all() {
            group.tell(event());
        }
    }
}
