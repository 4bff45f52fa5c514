//! One replacement of a state, from the finding to its end.

use std::{string::String, time::Duration, vec::Vec};

use super::record::{Finding, Ground};
use crate::types::{NodeId, Time};

/// How long a fetch may lack both progress and a healthy donor, and the first pause after a failure. It doubles each time, up to
/// [`MAX_TIMEOUT`] for a fetch: a donor of release 0.2.4 does not report its condition while it writes its snapshot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_TIMEOUT: Duration = Duration::from_hours(1);

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) finding: Finding,
    pub(super) phase: Phase,
    /// The donor that an operator has named.
    pub(super) chosen: Option<NodeId>,
    /// The machine has reported damage, so it may be unable to write a snapshot.
    pub(super) is_damaged: bool,
    /// The replica needs a snapshot anyway, because its peers have trimmed their logs.
    pub(super) is_behind: bool,
    pub(super) failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The state is damaged, but serves because no voter has a better one.
    Tolerated,
    Waiting {
        until: Time,
    },
    Fetching {
        bytes: u64,
        progress_at: Time,
        heard_at: Time,
    },
}

impl Case {
    pub(super) const fn new(finding: Finding, phase: Phase) -> Self {
        Self { finding, phase, chosen: None, is_damaged: false, is_behind: false, failures: 0 }
    }

    pub(super) fn of(why: String, donors: Vec<NodeId>, ground: Ground, phase: Phase) -> Self {
        Self::new(Finding { why, donors, ground: Some(ground), ..Finding::default() }, phase)
    }

    pub(super) fn is_voluntary(&self) -> bool {
        self.finding.ground == Some(Ground::Choice)
    }

    pub(super) const fn is_fetching(&self) -> bool {
        matches!(self.phase, Phase::Fetching { .. })
    }

    pub(super) fn timeout(&self) -> Duration {
        (TIMEOUT * (1 << self.failures.min(10))).min(MAX_TIMEOUT)
    }

    pub(super) fn accepts(&self, donor: NodeId) -> bool {
        self.finding.donors.is_empty() || self.finding.donors.contains(&donor)
    }

    /// Any healthy peer may provide the state from now on.
    pub(super) fn forget_donors(&mut self) {
        self.finding.donors.clear();
        self.chosen = None;
    }
}
