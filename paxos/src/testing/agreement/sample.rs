//! One replica's state at one slot.

use std::{format, string::String, time::UNIX_EPOCH, vec::Vec};

use crate::{
    recovery::listing::Places,
    state_machine::{Digests, StateMachine, row_digests},
};

const SHOWN_PLACES: usize = 3;
/// The cost of opening a database, or of a digest whose state has an unknown size.
const FIXED_COST: i64 = 300;
/// Covers an expiry time that is derived from the clock.
const RECENT_SECONDS: u64 = 400 * 86_400;

pub(super) struct Sample {
    owner: String,
    digests: Digests,
    places: Places,
    /// About the number of values.
    pub(super) cost: i64,
    /// The Unix time in seconds, if the state holds a number that may be derived from it.
    pub(super) second: Option<u64>,
}

impl Sample {
    /// `None` if the machine has no digest now.
    pub(super) fn of(owner: String, machine: &dyn StateMachine) -> Option<Self> {
        let digests = machine.freeze_digest()?.compute_all(&|| false).ok()?;
        let contents = machine.freeze_contents();
        let cost = if contents.is_none() || digests.epoch.is_some() { FIXED_COST } else { 10 };
        let mut sample = Self { owner, digests, places: Places::default(), cost, second: None };
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut add = |place: &str, value: &str| {
            sample.places.add(place, value);
            sample.cost += 1 + (value.len() as u64 / 64).cast_signed();
            let mut numbers =
                value.split(|it: char| !it.is_ascii_digit()).take(64).flat_map(str::parse::<u64>);
            if numbers.any(|number| number.abs_diff(now) < RECENT_SECONDS) {
                sample.second = Some(now);
            }
            Ok(())
        };
        contents.map_or(Ok(()), |contents| contents.list(&mut add)).ok()?;
        Some(sample)
    }

    /// The digests decide, because one that the service computes itself may omit a part of the state on purpose.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let [one, two] = [self.digests, other.digests];
        let is_equal = row_digests::are_equal(one.compared(), two.compared())
            && (one.strict == two.strict || one.scheme != two.scheme)
            && (one.epoch.is_none() || self.places == other.places);
        if is_equal {
            return None;
        }
        let describe = |(place, values): (String, Vec<Option<String>>)| {
            let sides = values.iter().zip([&self.owner, &other.owner]);
            sides.fold(format!("  {place} is"), |text, (value, owner)| {
                format!("{text}\n    {} on {owner}", value.as_deref().unwrap_or("absent"))
            })
        };
        let lines: Vec<_> =
            Places::compare(&[&self.places, &other.places]).take(SHOWN_PLACES).map(describe).collect();
        Some(if lines.is_empty() {
            format!(
                "  the digests of {} and {} differ; `StateMachine::freeze_contents` would show where",
                self.owner, other.owner
            )
        } else {
            lines.join("\n")
        })
    }
}
