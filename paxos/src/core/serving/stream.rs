//! The sender's side of one transfer: what is in flight, and what to send next.

use alloc::collections::VecDeque;

use super::window::{Limits, Window};
use crate::{
    core::{Config, timeout::Timeout},
    types::{Slot, Time},
};

/// Maximum number of unacknowledged messages.
pub(crate) const MAX_IN_FLIGHT: usize = 64;

/// What a stream transfers. A *position* is a slot of the log, or a byte offset in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    Log,
    Snapshot(Slot),
}

impl Subject {
    pub(super) const fn limits(self, config: &Config) -> Limits {
        match self {
            Self::Log => Limits::of_log(config),
            Self::Snapshot(_) => Limits::of_snapshots(config),
        }
    }
}

/// An unacknowledged message.
#[derive(Clone, Copy, Debug, Hash)]
struct Sent {
    /// The position after the message.
    end: u64,
    bytes: usize,
    at: Time,
    /// The bytes in flight, including this message. `None` for a retransmission, whose acknowledgement may
    /// answer either copy and so cannot be timed.
    in_flight: Option<usize>,
}

/// Invariant: `acknowledged <= next`, and the messages in `in_flight` cover the positions between them.
#[derive(Clone, Debug, Hash)]
pub(super) struct Stream {
    pub(super) subject: Subject,
    /// The position of the peer's latest request.
    acknowledged: u64,
    pub(super) next: u64,
    /// The position at which to stop.
    pub(super) end: u64,
    /// The highest value of `next` so far.
    reached: u64,
    in_flight: VecDeque<Sent>,
    in_flight_bytes: usize,
    window: Window,
    /// The window that the peer advertised with its latest request. Without one, it takes one message at a time.
    pub(super) peer_window: Option<usize>,
    timeout: Timeout,
    /// When the peer last acknowledged a message, or a message was sent with none in flight.
    progress_at: Time,
    /// The transport has refused a message to the peer, which may have been one of this stream.
    pub(super) may_have_lost: bool,
}

impl Stream {
    pub(super) fn new(subject: Subject, limits: Limits, from: u64) -> Self {
        Self {
            subject,
            acknowledged: from,
            next: from,
            end: from,
            reached: from,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            window: Window::new(limits),
            peer_window: None,
            timeout: Timeout::default(),
            progress_at: Time::default(),
            may_have_lost: false,
        }
    }

    /// Whether a request belongs to this stream.
    pub(super) fn continues(&self, subject: Subject, from: u64) -> bool {
        self.subject == subject && from >= self.acknowledged
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Handles a request from position `from` on, which acknowledges everything before it. Returns whether it
    /// is a retry that should keep waiting for the messages in flight.
    pub(super) fn on_request(&mut self, limits: Limits, from: u64, now: Time) -> bool {
        if from > self.acknowledged {
            self.acknowledge(limits, from, now);
            return false;
        }
        let Some(oldest) = self.in_flight.front() else { return false };
        let is_overdue =
            now.since(self.progress_at) >= self.timeout.duration(limits.min_timeout(), oldest.bytes);
        if !(is_overdue || self.may_have_lost) {
            // If nothing ever arrives, the peer should ask another node.
            return !self.timeout.is_exhausted();
        }
        self.timeout.back_off();
        let Self { subject, end, reached, timeout, .. } = *self;
        *self = Self { end, reached, timeout, ..Self::new(subject, limits, from) };
        false
    }

    fn acknowledge(&mut self, limits: Limits, upto: u64, now: Time) {
        self.acknowledged = upto;
        self.next = self.next.max(upto);
        let before = self.in_flight_bytes;
        while let Some(sent) = self.in_flight.pop_front_if(|sent| sent.end <= upto) {
            self.in_flight_bytes -= sent.bytes;
            // A peer that asks for another position may have got the data from elsewhere.
            if let Some(in_flight) = sent.in_flight.filter(|_| sent.end == upto) {
                self.window.on_acknowledged(limits, sent.bytes, in_flight, now.since(sent.at));
            }
        }
        self.timeout.on_progress(before - self.in_flight_bytes, now.since(self.progress_at));
        self.progress_at = now;
    }

    /// The maximum size of the message that may be sent now, if any.
    pub(super) fn next_message_bytes(&self, limits: Limits) -> Option<usize> {
        if self.next >= self.end {
            return None;
        }
        // After a loss, one message shows whether the link works again.
        let Some(peer_window) = self.peer_window.filter(|_| !self.timeout.has_expired()) else {
            return self.is_idle().then(|| self.window.lone_message_bytes(limits));
        };
        let has_capacity = self.in_flight_bytes < self.window.bytes().min(peer_window)
            && self.in_flight.len() < MAX_IN_FLIGHT;
        (has_capacity || self.is_idle()).then(|| self.window.message_bytes(limits))
    }

    /// Records a message for the positions from `next` up to `end`.
    pub(super) fn on_sent(&mut self, end: u64, bytes: usize, now: Time) {
        if self.is_idle() {
            self.progress_at = now;
        }
        self.in_flight_bytes += bytes;
        let in_flight = (self.next >= self.reached).then_some(self.in_flight_bytes);
        self.in_flight.push_back(Sent { end, bytes, at: now, in_flight });
        self.next = end;
        self.reached = self.reached.max(end);
    }
}
