//! One withheld state, from the finding to its end.

use std::{collections::BTreeMap, string::String, time::Duration, vec::Vec};

use super::record::{Finding, Ground, Suspension};
use crate::types::{NodeId, Slot, Time};

/// How long a fetch may lack both progress and a healthy donor, and the first pause after a failure. It doubles each time, up to
/// [`MAX_TIMEOUT`] for a fetch: a donor of release 0.2.4 does not report its condition while it writes its snapshot.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_TIMEOUT: Duration = Duration::from_hours(1);

pub(super) struct Case {
    pub(super) finding: Finding,
    pub(super) phase: Phase,
    /// Set while the case is suspended, and during an adoption that would return to that if it failed.
    pub(super) suspension: Option<Suspension>,
    /// The machine has reported damage, so it may be unable to write a snapshot.
    pub(super) is_damaged: bool,
    /// The replica needs a snapshot anyway, because its peers have trimmed their logs.
    pub(super) is_behind: bool,
    pub(super) failures: u32,
    pub(super) ask_at: Time,
    /// Whether each peer that has answered since the last question is healthy.
    pub(super) answers: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The state is damaged, but serves because no voter has a better one.
    Tolerated,
    /// The state is outvoted without proof. It is still compared, until a round or an operator decides.
    Suspended,
    Waiting {
        until: Time,
    },
    Fetching {
        needs: Slot,
        bytes: u64,
        progress_at: Time,
        heard_at: Time,
    },
}

impl Case {
    pub(super) const fn new(finding: Finding, phase: Phase, now: Time) -> Self {
        Self {
            finding,
            phase,
            suspension: None,
            is_damaged: false,
            is_behind: false,
            failures: 0,
            ask_at: now,
            answers: BTreeMap::new(),
        }
    }

    pub(super) fn waiting(why: String, donors: Vec<NodeId>, ground: Ground, now: Time, until: Time) -> Self {
        Self::new(
            Finding { why, donors, ground: Some(ground), ..Finding::default() },
            Phase::Waiting { until },
            now,
        )
    }

    pub(super) fn suspended(suspension: Suspension, now: Time) -> Self {
        let finding = Finding { why: suspension.why.clone(), ..Finding::default() };
        Self { suspension: Some(suspension), ..Self::new(finding, Phase::Suspended, now) }
    }

    pub(super) fn is_voluntary(&self) -> bool {
        self.finding.ground == Some(Ground::Choice)
    }

    /// Whether a restart continues the replacement.
    pub(super) fn is_decided(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. } | Phase::Fetching { .. }) && !self.is_voluntary()
    }

    pub(super) fn timeout(&self) -> Duration {
        (TIMEOUT * (1 << self.failures.min(10))).min(MAX_TIMEOUT)
    }

    pub(super) fn accepts(&self, donor: NodeId) -> bool {
        self.finding.donors.is_empty() || self.finding.donors.contains(&donor)
    }
}
