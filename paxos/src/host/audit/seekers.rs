//! The reports of release 0.2.6 do not say that their state is outvoted. Such a replica seeks a healthy peer every second,
//! though, and only while it withholds its state.

use std::time::Duration;

use crate::{
    support::SmallMap,
    types::{NodeId, Time},
    wire::audit::{Report, Status},
};

const MAX_AGE: Duration = Duration::from_secs(4);

/// When each member has last sent a [`Seek`](crate::wire::audit::Extension::Seek).
pub(super) struct Seekers(SmallMap<NodeId, Time>);

impl Seekers {
    pub(super) const NONE: Self = Self(SmallMap::new());

    pub(super) fn note(&mut self, now: Time, peer: NodeId) {
        self.0.retain(|_, at| now.since(*at) < MAX_AGE);
        self.0.insert(peer, now);
    }

    /// Adds the status that a report of 0.2.6 lacks.
    pub(super) fn annotate(&self, now: Time, peer: NodeId, report: Report) -> Report {
        let is_seeking = self.0.get(&peer).is_some_and(|at| now.since(*at) < MAX_AGE);
        report.or_status(if is_seeking { Status::Outvoted } else { Status::Undisputed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::audit::Strict;

    #[test]
    fn a_report_without_a_status_is_outvoted_while_its_sender_seeks() {
        let at = |seconds| Time::at(Duration::from_secs(seconds));
        let plain = Report {
            digest: 0,
            is_stable: false,
            cost: Duration::ZERO,
            strict: Strict { release: 0, digest: 0 },
            basis: None,
            rows: None,
        };
        let old = plain.with_basis(true, false);
        let mut seekers = Seekers::NONE;
        seekers.note(at(10), NodeId(3));
        for (seconds, peer, report, expected) in [
            (11, 3, old, Status::Outvoted),
            (14, 3, old, Status::Undisputed),
            (11, 2, old, Status::Undisputed),
            (11, 3, old.or_status(Status::Disputed), Status::Disputed),
            (11, 3, old.or_status(Status::Undisputed), Status::Undisputed),
        ] {
            assert_eq!(seekers.annotate(at(seconds), NodeId(peer), report).status(), expected);
        }
    }
}
