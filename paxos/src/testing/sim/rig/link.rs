//! One direction of a link with limited bandwidth.
//!
//! Like two TCP connections, the lanes take turns to fill the queue of a bottleneck. A large message therefore
//! does not block the other lane, but a full queue delays both.

use core::time::Duration;
use std::{collections::VecDeque, vec::Vec};

use super::Packet;
use crate::types::Time;

/// The bottleneck queues at most this much.
const MAX_QUEUE_MILLIS: u64 = 100;

#[derive(Debug)]
pub(super) struct Link {
    bytes_per_milli: u64,
    delay: Duration,
    /// The control lane and the bulk lane: each packet, with its bytes that have yet to enter the bottleneck.
    lanes: [VecDeque<(Packet, u64)>; 2],
    queued_bytes: u64,
    /// The packets that have entered the bottleneck, with their arrival times.
    arriving: VecDeque<(Time, Packet)>,
    pub(super) sent_bytes: u64,
}

impl Link {
    pub(super) fn new(bits_per_second: u64, delay: Duration) -> Self {
        Self {
            bytes_per_milli: bits_per_second.div_ceil(8_000).max(1),
            delay,
            lanes: Default::default(),
            queued_bytes: 0,
            arriving: VecDeque::new(),
            sent_bytes: 0,
        }
    }

    pub(super) fn send(&mut self, packet: Packet, bytes: u64) {
        self.sent_bytes += bytes;
        self.lanes[usize::from(packet.message.is_bulk())].push_back((packet, bytes));
    }

    /// Runs the millisecond that ends `now`, and appends the packets that arrive in it.
    pub(super) fn tick(&mut self, now: Time, arrived: &mut Vec<Packet>) {
        self.queued_bytes = self.queued_bytes.saturating_sub(self.bytes_per_milli);
        let capacity = MAX_QUEUE_MILLIS * self.bytes_per_milli;
        self.fill(now, 0, capacity.midpoint(self.queued_bytes));
        self.fill(now, 1, capacity);
        self.fill(now, 0, capacity);
        while let Some((_, packet)) = self.arriving.pop_front_if(|(at, _)| *at <= now) {
            arrived.push(packet);
        }
    }

    /// Moves bytes from a lane into the bottleneck, until that holds `limit`.
    fn fill(&mut self, now: Time, lane: usize, limit: u64) {
        let lane = &mut self.lanes[lane];
        while let Some((_, left)) = lane.front_mut() {
            let bytes = (*left).min(limit - self.queued_bytes);
            *left -= bytes;
            self.queued_bytes += bytes;
            let Some((packet, _)) = lane.pop_front_if(|(_, left)| *left == 0) else { return };
            let queueing = Duration::from_millis(self.queued_bytes / self.bytes_per_milli);
            self.arriving.push_back((now.plus(queueing + self.delay), packet));
        }
    }
}
