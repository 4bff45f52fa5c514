//! Finds times in an archive that a wrong clock has recorded. A restore to a time stops at the first later entry, so one time
//! that is too late hides all entries after it.

use std::fmt;

use paxos::{GroupId, Slot};

use super::{
    catalog::{Catalog, Plan},
    error::Result,
    history::History,
    object::Object,
};
use crate::terminal::utc_millis;

/// The clocks of two uploaders may differ by this much.
const TOLERANCE_MS: u64 = 1_000;
/// A store keeps whole seconds, and its clock is not the cluster's.
const STORE_TOLERANCE_MS: u64 = 5_000;

/// Lets `plan` continue past times that are too late, if both the cluster's and the store's clock put a later segment before
/// its target.
pub(crate) fn overrule_late_times(history: &History, plan: &mut Plan) -> Result<()> {
    const MAX_REQUESTS: usize = 64;

    let until = plan.until;
    let mut rest = plan.segments.iter().skip_while(|it| it.time <= until);
    let Some(first) = rest.next() else { return Ok(()) };
    let hidden: Vec<_> = rest.filter(|it| it.time <= until).collect();
    // Otherwise the later times may be the wrong ones, and a store on the same machine would repeat them.
    if hidden.is_empty() || Anachronism::of_upload(history, first)?.is_none() {
        return Ok(());
    }
    for segment in hidden.into_iter().rev().take(MAX_REQUESTS) {
        if history.store.modified(&history.name(segment))? <= until {
            plan.confirmed = segment.last;
            break;
        }
    }
    Ok(())
}

/// A slot whose recorded time contradicts an earlier time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anachronism {
    group: GroupId,
    slot: Slot,
    recorded: u64,
    earlier: u64,
    /// The later slot that has the earlier time. Without one, it is the time of the upload.
    later_slot: Option<Slot>,
}

impl Anachronism {
    /// A reason to distrust the time of `slot`. A clock may have been wrong for long, so any later correction is one.
    pub(crate) fn from_slot(history: &History, catalog: &Catalog, slot: Slot) -> Result<Option<Self>> {
        let segments = catalog.segments_after(slot.previous());
        for segment in segments.iter().filter(|segment| segment.contains(slot)) {
            let entries = match history.segment(segment) {
                Err(error) if error.is_loss() => continue,
                entries => entries?.filter(|entry| entry.slot >= slot && !entry.is_late),
            };
            let later = catalog.segments_after(segment.last);
            let times = entries.map(|entry| (entry.slot, entry.time)).chain(ends(later).take(1));
            return Self::among(catalog.group, times)
                .or_else(|| Self::listed(history, catalog.group, later))
                .map_or_else(|| Self::of_upload(history, segment), |found| Ok(Some(found)));
        }
        Ok(None)
    }

    /// What the listing shows. A segment is named after the moment at which its uploader saw its last entry. After a pause of
    /// that node, the entry itself has an earlier time, or is marked as late.
    pub(crate) fn listed(history: &History, group: GroupId, segments: &[Object]) -> Option<Self> {
        segments.windows(2).find_map(|pair| {
            let found = Self::among(group, ends(pair))?;
            let last = history.segment(pair.first()?).ok().and_then(Iterator::last);
            let was_paused =
                last.is_some_and(|it| it.is_late || it.time <= found.earlier.saturating_add(TOLERANCE_MS));
            (!was_paused).then_some(found)
        })
    }

    fn among(group: GroupId, mut times: impl Iterator<Item = (Slot, u64)>) -> Option<Self> {
        let (mut slot, mut recorded) = times.next()?;
        for (later, time) in times {
            if later > slot && time.saturating_add(TOLERANCE_MS) < recorded {
                return Some(Self { group, slot, recorded, earlier: time, later_slot: Some(later) });
            }
            slot = later;
            recorded = time;
        }
        None
    }

    /// A copy of an object is only younger.
    fn of_upload(history: &History, segment: &Object) -> Result<Option<Self>> {
        let uploaded = history.store.modified(&history.name(segment))?;
        let found = Self {
            group: segment.group,
            slot: segment.last,
            recorded: segment.time,
            earlier: uploaded,
            later_slot: None,
        };
        Ok((uploaded.saturating_add(STORE_TOLERANCE_MS) < segment.time).then_some(found))
    }
}

fn ends(segments: &[Object]) -> impl Iterator<Item = (Slot, u64)> {
    segments.iter().map(|segment| (segment.last, segment.time))
}

impl fmt::Display for Anachronism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, slot, recorded, earlier, later_slot } = *self;
        write!(
            f,
            "a restore to a time may lack earlier writes, because a clock was wrong: slot {slot} of group {group} has the time {}, but ",
            utc_millis(recorded)
        )?;
        match later_slot {
            Some(later) => write!(f, "slot {later} has")?,
            None => f.write_str("was stored at")?,
        }
        write!(f, " {}; restore to a slot that 'archive log' shows", utc_millis(earlier))
    }
}
