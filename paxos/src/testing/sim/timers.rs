//! Future events. Each actor of a run owns its own, so they end with it.

use std::collections::BTreeMap;

/// The time of an event that never happens.
pub(super) const NEVER: u64 = u64::MAX;

/// Events ordered by time, then by the order in which they were scheduled.
#[derive(Debug)]
pub(super) struct Timers<E> {
    events: BTreeMap<(u64, u64), E>,
    scheduled: u64,
    /// The time of the first event, cached because all actors are asked for it before every event.
    due: u64,
}

impl<E> Default for Timers<E> {
    fn default() -> Self {
        Self { events: BTreeMap::new(), scheduled: 0, due: NEVER }
    }
}

impl<E> Timers<E> {
    pub(super) fn push(&mut self, at: u64, event: E) {
        self.scheduled += 1;
        self.due = self.due.min(at);
        self.events.insert((at, self.scheduled), event);
    }

    pub(super) const fn due(&self) -> u64 {
        self.due
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        self.events.values()
    }

    pub(super) fn into_events(self) -> impl Iterator<Item = E> {
        self.events.into_values()
    }

    pub(super) fn pop(&mut self) -> Option<E> {
        let (_, event) = self.events.pop_first()?;
        self.update_due();
        Some(event)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&E) -> bool) {
        self.events.retain(|_, event| keep(event));
        self.update_due();
    }

    fn update_due(&mut self) {
        self.due = self.events.first_key_value().map_or(NEVER, |((at, _), _)| *at);
    }
}
