//! Reads consecutive entries from segments that may overlap.

use std::collections::VecDeque;

use paxos::Slot;

use super::{
    catalog::Plan,
    disputes::{Disputes, Mark},
    error::{Error, Result},
    history::History,
    object::Object,
    runtime::Pending,
    segment::{Entry, Segment, Skips},
};

/// The number of segments that are downloaded ahead, which hides the store's latency.
const PREFETCH: usize = 8;

/// Ends at the target of its plan, or after an error.
pub(crate) struct Entries {
    history: History,
    /// Ordered by their last slot.
    remaining: VecDeque<Object>,
    /// Of the first segments in `remaining`.
    downloads: VecDeque<Pending<Result<Segment>>>,
    current: Option<(Object, Segment)>,
    skips: Skips,
    disputes: Disputes,
    done: Slot,
    last: Slot,
    until: u64,
    confirmed: Slot,
    excluded: Option<Entry>,
    read_bytes: u64,
}

impl Entries {
    /// The entries from the plan's base to its target.
    pub(crate) fn new(history: &History, plan: &Plan) -> Self {
        Self {
            history: history.clone(),
            remaining: plan.segments.clone().into(),
            downloads: VecDeque::new(),
            current: None,
            skips: plan.skips.clone(),
            disputes: plan.disputes.clone(),
            done: plan.base.last,
            last: plan.last,
            until: plan.until,
            confirmed: plan.confirmed,
            excluded: None,
            read_bytes: 0,
        }
    }

    /// The stored bytes that have been consumed.
    pub(crate) const fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// The first entry after the target time, once it has been reached.
    pub(crate) const fn excluded(&self) -> Option<&Entry> {
        self.excluded.as_ref()
    }

    fn read(&mut self, slot: Slot) -> Result<Entry> {
        let current = self.current.take().filter(|(object, _)| object.contains(slot));
        let current = current.map_or_else(|| self.download(slot), Ok)?;
        let (object, segment) = self.current.insert(current);
        let malformed = || Error::Damaged(self.history.url(object), format!("slot {slot} is malformed"));
        let entry = segment.find(|entry| entry.slot == slot).ok_or_else(malformed)?;
        let mut entry = self.skips.correct(&segment.header.skips, entry);
        // A digest has no time of its own, so it counts as the earliest of its slot.
        let is_suspect = self.disputes.is_suspect(Mark { node: object.node, slot, time: 0 });
        entry.digest.take_if(|_| is_suspect);
        entry.is_disputed = is_suspect || self.disputes.ends_at(slot);
        Ok(entry)
    }

    /// The first readable segment that contains `slot`. Those before it end no later, so they are not needed.
    fn download(&mut self, slot: Slot) -> Result<(Object, Segment)> {
        let mut failure = None;
        while self.remaining.iter().any(|object| object.contains(slot)) {
            for &object in self.remaining.iter().take(PREFETCH).skip(self.downloads.len()) {
                let history = self.history.clone();
                self.downloads.push_back(Pending::thread(move || history.segment(&object)));
            }
            let Some((object, download)) = self.remaining.pop_front().zip(self.downloads.pop_front()) else {
                break;
            };
            self.read_bytes += object.bytes;
            match download.wait() {
                _ if !object.contains(slot) => {}
                Ok(segment) => return Ok((object, segment)),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure
            .unwrap_or_else(|| Error::Unrestorable(format!("slot {slot} is missing from the archive"))))
    }
}

impl Iterator for Entries {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done >= self.last {
            return None;
        }
        match self.read(self.done.next()) {
            Ok(entry) if entry.time <= self.until || entry.slot <= self.confirmed => {
                self.done = entry.slot;
                Some(Ok(entry))
            }
            Ok(entry) => {
                self.last = self.done;
                self.excluded = Some(entry);
                None
            }
            Err(error) => {
                self.last = self.done;
                Some(Err(error))
            }
        }
    }
}
