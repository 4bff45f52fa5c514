//! What a replica remembers about leader placement in every role.

use super::{
    handover::{Handover, Handovers},
    penalties::Penalties,
    probe::Probe,
};
use crate::types::Time;

/// Only `placement` modifies it. What only a leader needs is in its [`Policy`](super::Policy).
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Placement {
    pub(super) penalties: Penalties,
    pub(super) handovers: Handovers,
    pub(super) probe: Option<Probe>,
    /// It leaves surveys unanswered, so that no leader hands over to it.
    pub(crate) avoids_leading: bool,
}

impl Placement {
    pub(crate) const fn penalties(&self) -> &Penalties {
        &self.penalties
    }

    /// The last completed handover, and when this replica learned of it.
    pub(crate) const fn last_handover(&self) -> Option<&(Handover, Time)> {
        self.handovers.last()
    }
}
