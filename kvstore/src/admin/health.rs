//! The health of a cluster.

use paxos_server::{
    admin,
    admin::{Health, Report},
};
use serde::{Deserialize, Serialize};

use crate::program::KVSTORE;

/// The health of a cluster, with an explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The overall state.
    pub health: Health,
    /// The state and, after a colon, what to do.
    pub text: String,
}

impl Verdict {
    /// Derives the health from the reports of the nodes that answered.
    pub fn of(reports: &[&Report]) -> Self {
        let admin::Verdict { health, text } = admin::Verdict::of(KVSTORE, reports);
        Self { health, text }
    }
}
