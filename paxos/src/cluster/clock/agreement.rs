//! Finds the time that the nodes have in common.

use super::evidence::{Interval, Micros, TOLERANCE};
use crate::planted::{self, Bug};

/// The time of one node, or the result for all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vote {
    pub(super) time: Interval,
    pub(super) stepped_to: Micros,
    pub(super) is_verified: bool,
}

/// The median of the verified times, or of all if there are none. A node that has missed a step has no vote. Without any
/// vote, the time starts at the date.
pub(super) fn agree(votes: impl Iterator<Item = Vote> + Clone, dates: Option<[Interval; 2]>) -> Option<Vote> {
    let is_verified = votes.clone().any(|vote| vote.is_verified);
    let votes = votes.filter(|vote| vote.is_verified == is_verified);
    let stepped_to = votes.clone().map(|vote| vote.stepped_to).max().unwrap_or(0);
    let times = votes.filter(|vote| vote.stepped_to == stepped_to).map(|vote| vote.time);
    // Of two dates the earlier, since only that error can be corrected.
    let date = || dates.map(|[lower, _]| lower);
    let time = match Interval::medians(times) {
        // A clock that is slewed must not shorten a duration. One that is far behind has stood still.
        Some([lower, upper]) if is_verified => {
            let is_far = upper.earliest - lower.latest >= TOLERANCE;
            if is_far || planted::is(Bug::LaterTimeWins) { upper } else { lower }
        }
        Some(both) => {
            let date = date()?;
            both.into_iter().min_by_key(|time| time.earliest.abs_diff(date.earliest))?
        }
        None => date()?,
    };
    Some(Vote { time, stepped_to, is_verified })
}
