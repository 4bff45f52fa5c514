//! Finds the groups whose archive ends before the others'.
//!
//! An idle group uploads nothing, and neither does one whose uploader has failed. To tell them apart, each segment
//! records the commit indexes of all groups. A group can be restored up to the time of the last segment that saw it
//! at its last archived slot. The uploader knows these indexes from heartbeats, and omits groups without a leader.
//! If it has just lost contact with a leader whose uploads fail too, the group can lack the writes of up to two
//! election timeouts before that time. The same indexes show that a group's archive ends early. Nothing is known
//! about the time after a cluster's last segment, nor whether later segments were deleted.

use std::{cmp::Reverse, fmt};

use paxos::{GroupId, Slot};

use super::{
    catalog::Catalog,
    error::Result,
    history::History,
    object::{Kind, Object},
    segment::Header,
};

/// How long an upload may take before its absence is more than the usual loss in a crash.
const UPLOAD_MILLIS: u64 = 1_000;
/// The most headers that are read in search of one.
const MAX_HEADERS: usize = 8;

/// Slots that a group has chosen, according to the segments of another group, and that are not in the archive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shortfall {
    pub group: GroupId,
    first: Slot,
    last: Slot,
    /// Whether the others went on for longer than an interval and an upload, so that the group was not being archived.
    pub is_overdue: bool,
}

impl Shortfall {
    pub(crate) fn all(history: &History, catalogs: &[Catalog]) -> Result<Vec<Self>> {
        let mut segments: Vec<_> = catalogs.iter().flat_map(|catalog| &catalog.segments).collect();
        segments.sort_unstable_by_key(|segment| Reverse(segment.time));
        let Some(newest) = newest_header(history, &segments, u64::MAX)?.filter(|_| catalogs.len() > 1) else {
            return Ok(Vec::new());
        };
        let due = newest.chosen_at.saturating_sub(newest.interval.saturating_add(UPLOAD_MILLIS));
        let earlier = newest_header(history, &segments, due)?.unwrap_or_default();
        let mut found = Vec::new();
        for catalog in catalogs {
            let group = catalog.group;
            let first = catalog.end().next();
            let [newest, earlier] =
                [&newest, &earlier].map(|it| it.chosen.get(&group).copied().unwrap_or_default());
            let shortfall = Self { group, first, last: newest.max(earlier), is_overdue: earlier >= first };
            if shortfall.last >= first && shortfall.persists(history)? {
                found.push(shortfall);
            }
        }
        Ok(found)
    }

    /// Whether the group has still uploaded nothing more. A running cluster has gone on since its catalog was listed.
    pub(crate) fn persists(&self, history: &History) -> Result<bool> {
        let is_empty = |kind| history.list(self.group, kind, self.first).map(|objects| objects.is_empty());
        Ok(is_empty(Kind::Segment)? && is_empty(Kind::Base)?)
    }
}

/// The newest readable header that was complete at `time`. `segments` are ordered from the newest.
fn newest_header(history: &History, segments: &[&Object], time: u64) -> Result<Option<Header>> {
    for segment in segments.iter().skip_while(|segment| segment.time > time).take(MAX_HEADERS) {
        match history.segment_header(segment) {
            Ok(header) if header.chosen_at <= time => return Ok(Some(header)),
            Err(error) if !error.is_loss() => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, first, last, is_overdue } = self;
        write!(f, "group {group} has chosen slots {first} to {last} or more, which are not in the archive")?;
        f.write_str(if *is_overdue {
            ", although other groups were archived after that; check that every node has the same --archive"
        } else {
            " yet, or were lost with the cluster"
        })
    }
}
