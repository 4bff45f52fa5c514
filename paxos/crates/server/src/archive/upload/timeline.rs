//! When this node applied which slot. Log entries carry no time, and may be uploaded hours after they were chosen.
//!
//! An entry gets the first noted time that covers it, which is an upper bound:
//!
//! | situation | an entry's time |
//! |---|---|
//! | The upload is delayed by more than a minute. | is late, but within the same second |
//! | The uploader was a follower. | is when that node applied it, usually within a heartbeat |
//! | The uploader was starting, paused, without its leader or more than 0.5 s behind, or the delay exceeds 18 hours. | is that of its commands; without one, it may be much later, and is marked as late |

use std::collections::VecDeque;

use paxos::Slot;

/// About a minute of continuous writes.
const MAX_RECENT: usize = 4_096;
/// 18 hours of continuous writes, in 1 MiB.
const MAX_OLD: usize = 65_536;
const MAX_LATE: usize = 1_024;
/// No command waits this long to be chosen.
const MAX_COMMAND_AGE_MS: u64 = 60_000;
/// The time of a command may be ahead by this much.
pub(super) const MAX_SKEW_MS: u64 = 1_000;

/// `slot` had been applied by `time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) slot: Slot,
    pub(super) time: u64,
}

/// The time that the archive records for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) time: u64,
    /// The entry may be much older.
    pub(super) is_late: bool,
}

impl Stamp {
    /// Replaces a late time by the newest of the entry's `commands`, where 0 means that the time does not matter.
    pub(super) fn refined(self, previous: Self, mut commands: impl Iterator<Item = Option<u64>>) -> Self {
        if !self.is_late {
            return self;
        }
        match commands.try_fold(0, |newest, time| Some(time?.max(newest))) {
            Some(0) => previous,
            // A wrong clock must not bring a later write into a restore, nor hide an earlier one.
            Some(time)
                if time.saturating_add(MAX_COMMAND_AGE_MS) >= previous.time
                    && time <= self.time + MAX_SKEW_MS =>
            {
                Self { time: time.min(self.time), is_late: false }
            }
            _ => self,
        }
    }
}

/// Points in slot order. Dropping a point only makes the times of its slots later.
#[derive(Default)]
pub(super) struct Timeline {
    /// The last point of each second, which keeps restores to whole seconds exact.
    old: VecDeque<Point>,
    recent: VecDeque<Point>,
    /// The last slot whose point has been dropped from `old`.
    forgotten: Slot,
    /// The slots after the first of each pair, up to the second, may have been noted late.
    late: VecDeque<(Slot, Slot)>,
    is_prompt: bool,
    /// Unless `is_prompt`, the slots after this one are late too.
    prompt_upto: Slot,
}

impl Timeline {
    pub(super) fn note(&mut self, point: Point) {
        if self.recent.back().is_some_and(|newest| newest.slot >= point.slot) {
            return;
        }
        if self.recent.len() == MAX_RECENT
            && let Some(aged) = self.recent.pop_front()
        {
            self.old.pop_back_if(|last| last.time.div_ceil(1_000) == aged.time.div_ceil(1_000));
            if self.old.len() == MAX_OLD {
                self.forgotten = self.old.pop_front().unwrap_or_default().slot;
            }
            self.old.push_back(aged);
        }
        self.recent.push_back(point);
    }

    pub(super) fn caught_up(&mut self, slot: Slot) {
        if self.late.len() == MAX_LATE {
            self.forgotten = self.forgotten.max(self.late.pop_front().unwrap_or_default().1);
        }
        self.late.push_back((self.prompt_upto, slot));
        self.is_prompt = true;
    }

    /// The slots after `slot` are late, until the node has [caught up](Self::caught_up) again.
    pub(super) const fn fell_behind(&mut self, slot: Slot) {
        self.is_prompt = false;
        self.prompt_upto = slot;
    }

    /// `None` if `slot` has not been noted yet.
    pub(super) fn time_of(&self, slot: Slot) -> Option<u64> {
        let search =
            |points: &VecDeque<Point>| Some(points.get(points.partition_point(|it| it.slot < slot))?.time);
        search(&self.old).or_else(|| search(&self.recent))
    }

    pub(super) fn is_late(&self, slot: Slot) -> bool {
        let range = self.late.get(self.late.partition_point(|(_, last)| *last < slot));
        slot <= self.forgotten
            || range.is_some_and(|(prompt, _)| *prompt < slot)
            || !self.is_prompt && slot > self.prompt_upto
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_entry_takes_the_time_of_its_commands_if_all_have_a_plausible_one() {
        let exact = |time| Stamp { time, is_late: false };
        let previous = exact(100_000);
        let late = Stamp { time: 900_000, is_late: true };
        for (commands, expected) in [
            (&[Some(101_000), Some(0), Some(102_000)][..], exact(102_000)),
            (&[], previous),
            (&[Some(0)], previous),
            (&[Some(101_000), None], late),
            (&[Some(5)], late),
            (&[Some(900_500)], exact(900_000)),
            (&[Some(u64::MAX)], late),
        ] {
            assert_eq!(late.refined(previous, commands.iter().copied()), expected);
            assert_eq!(exact(200_000).refined(previous, commands.iter().copied()), exact(200_000));
        }
    }

    #[test]
    fn a_time_is_never_early_and_stays_in_its_second_unless_it_is_marked_late() {
        let mut timeline = Timeline::default();
        let slots = 250_000;
        timeline.caught_up(Slot::ZERO);
        (1..=slots).for_each(|slot| timeline.note(Point { slot: Slot(slot), time: slot * 300 }));
        assert_eq!((timeline.old.len(), timeline.recent.len()), (MAX_OLD, MAX_RECENT));
        for slot in (1..=slots).step_by(7).map(Slot) {
            let time = timeline.time_of(slot).unwrap();
            let actual = slot.0 * 300;
            assert!(time >= actual);
            assert_eq!(time > actual.next_multiple_of(1_000), timeline.is_late(slot));
        }
        assert_eq!(timeline.time_of(Slot(slots + 1)), None);
    }

    #[test]
    fn only_the_slots_of_a_node_that_was_behind_are_late() {
        let mut timeline = Timeline::default();
        timeline.caught_up(Slot(2));
        timeline.fell_behind(Slot(4));
        timeline.caught_up(Slot(6));
        timeline.fell_behind(Slot(8));
        let late: Vec<_> = (1..=10).filter(|slot| timeline.is_late(Slot(*slot))).collect();
        assert_eq!(late, [1, 2, 5, 6, 9, 10]);
    }
}
