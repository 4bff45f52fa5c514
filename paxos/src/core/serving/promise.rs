//! Keeps a large `Promise` from being sent again, or made obsolete by another candidate, while it is in flight.

use core::time::Duration;

use super::Limits;
use crate::{
    core::{Base, report::Reported, timeout::Timeout},
    types::{Ballot, Slot, Time},
};

/// The chunks of a promise that may still be in flight.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct SentPromise {
    pub(super) ballot: Ballot,
    /// The slots that the candidate has not acknowledged by asking for later ones.
    first: Slot,
    last: Slot,
    /// The time allowed for the largest chunk.
    timeout: Duration,
    progress_at: Time,
    asked_at: Time,
}

impl Base {
    /// Whether a candidate is still collecting this node's promise. The voters with smaller promises time out
    /// meanwhile, and each new ballot would restart the transfer.
    pub(crate) fn is_sending_promise(&self) -> bool {
        self.serving.promise.is_some_and(|sent| self.now.since(sent.asked_at) < self.config.election_timeout)
    }

    /// Whether the answer to a `Prepare` is in flight. If so, the candidate is asked to wait for it.
    pub(crate) fn is_promise_in_flight(&mut self, ballot: Ballot, first: Slot) -> bool {
        let covers =
            |sent: &&mut SentPromise| sent.ballot == ballot && (sent.first..=sent.last).contains(&first);
        let Some(sent) = self.serving.promise.as_mut().filter(covers) else { return false };
        sent.asked_at = self.now;
        if first > sent.first {
            sent.first = first;
            sent.progress_at = self.now;
        }
        let is_in_flight = self.now.since(sent.progress_at) < sent.timeout;
        if is_in_flight {
            self.ask_to_wait(ballot.node);
        }
        is_in_flight
    }

    /// Returns how many of a promise's chunks to send now, and records them. The candidate asks for the rest.
    pub(crate) fn admit_promise(&mut self, ballot: Ballot, chunks: &[Reported]) -> usize {
        let limits = Limits::of_log(&self.config);
        // No acknowledgements clock these chunks, so use most of the transport's queue.
        let max_bytes = limits.max_window.saturating_add(limits.max_window / 2);
        let mut count = 0;
        let mut total = 0;
        let mut largest = 0;
        let mut last = Slot::ZERO;
        for chunk in chunks {
            let bytes: usize = chunk.entries.iter().map(|(_, accepted)| accepted.entry.size()).sum();
            if count > 0 && total + bytes > max_bytes {
                break;
            }
            count += 1;
            total += bytes;
            largest = largest.max(bytes);
            last = chunk.last;
        }
        let is_large = total > limits.initial_window() || count < chunks.len();
        self.serving.promise = chunks.first().filter(|_| is_large).map(|chunk| {
            let timeout = Timeout::default().duration(limits.min_timeout(), largest);
            SentPromise {
                ballot,
                first: chunk.first,
                last,
                timeout,
                progress_at: self.now,
                asked_at: self.now,
            }
        });
        count
    }
}
