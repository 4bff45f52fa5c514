//! Future events. Each actor of a run owns its own, so they end with it.

use std::collections::VecDeque;

/// The time of an event that never happens.
pub(super) const NEVER: u64 = u64::MAX;

/// Events ordered by time, then by the order in which they were scheduled.
#[derive(Debug)]
pub(super) struct Timers<E> {
    events: VecDeque<(u64, E)>,
    /// The time of the first event, cached because all actors are asked for it before every event.
    due: u64,
}

impl<E> Default for Timers<E> {
    fn default() -> Self {
        Self { events: VecDeque::new(), due: NEVER }
    }
}

impl<E> Timers<E> {
    pub(super) fn push(&mut self, at: u64, event: E) {
        self.due = self.due.min(at);
        self.events.insert(self.events.partition_point(|(other, _)| *other <= at), (at, event));
    }

    pub(super) const fn due(&self) -> u64 {
        self.due
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        self.events.iter().map(|(_, event)| event)
    }

    pub(super) fn into_events(self) -> impl Iterator<Item = E> {
        self.events.into_iter().map(|(_, event)| event)
    }

    pub(super) fn pop(&mut self) -> Option<E> {
        let (_, event) = self.events.pop_front()?;
        self.update_due();
        Some(event)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&E) -> bool) {
        self.events.retain(|(_, event)| keep(event));
        self.update_due();
    }

    fn update_due(&mut self) {
        self.due = self.events.front().map_or(NEVER, |(at, _)| *at);
    }
}
