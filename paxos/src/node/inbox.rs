//! Flow control for a group's incoming peer messages.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

/// Why a message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    /// The group is not keeping up. The protocol retransmits.
    Busy,
    Ended,
}

/// Limits the bytes of peer messages that a group has not processed yet.
///
/// The transport waits for a busy group, which applies backpressure to the sender. It waits only briefly,
/// because other groups share the connection. After that the group counts as stuck, and its messages are
/// dropped.
pub(super) struct InboxCapacity {
    free_bytes: Semaphore,
    max_bytes: u32,
    max_wait: Duration,
    stuck: AtomicBool,
}

impl InboxCapacity {
    pub(super) fn new(max_bytes: usize, max_wait: Duration) -> Self {
        let max_bytes = u32::try_from(max_bytes.min(Semaphore::MAX_PERMITS)).unwrap_or(u32::MAX);
        Self {
            free_bytes: Semaphore::new(max_bytes as usize),
            max_bytes,
            max_wait,
            stuck: AtomicBool::new(false),
        }
    }

    /// Reserves capacity for a frame. Returns the amount to [release](Self::release) when the group takes the
    /// message, or `None` if the inbox is full.
    pub(super) fn take_now(&self, frame_bytes: usize) -> Option<u32> {
        let reserved = self.needed(frame_bytes);
        self.free_bytes.try_acquire_many(reserved).ok()?.forget();
        Some(reserved)
    }

    /// Like [`take_now`](Self::take_now), but waits up to `max_wait` for capacity.
    pub(super) async fn take(&self, frame_bytes: usize) -> Result<u32, Dropped> {
        if let Some(reserved) = self.take_now(frame_bytes) {
            return Ok(reserved);
        }
        if self.stuck.load(Relaxed) {
            return Err(Dropped::Busy);
        }
        let reserved = self.needed(frame_bytes);
        match timeout(self.max_wait, self.free_bytes.acquire_many(reserved)).await {
            Ok(Ok(permit)) => permit.forget(),
            Ok(Err(_)) => return Err(Dropped::Ended),
            Err(_) => {
                self.stuck.store(true, Relaxed);
                return Err(Dropped::Busy);
            }
        }
        Ok(reserved)
    }

    /// A frame larger than the capacity needs an empty inbox.
    fn needed(&self, frame_bytes: usize) -> u32 {
        u32::try_from(frame_bytes).unwrap_or(u32::MAX).min(self.max_bytes)
    }

    /// Releases the capacity of messages that the group has taken.
    pub(super) fn release(&self, bytes: usize) {
        self.free_bytes.add_permits(bytes);
        self.stuck.store(false, Relaxed);
    }

    /// Fails all waiters because the group has ended.
    pub(super) fn close(&self) {
        self.free_bytes.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_WAIT: Duration = Duration::from_millis(50);

    #[tokio::test(start_paused = true)]
    async fn a_stuck_group_blocks_the_transport_only_once() {
        let inbox = InboxCapacity::new(100, MAX_WAIT);
        assert_eq!(inbox.take(60).await, Ok(60));
        let began = tokio::time::Instant::now();
        assert_eq!(inbox.take(60).await, Err(Dropped::Busy));
        assert_eq!(began.elapsed(), MAX_WAIT);
        assert_eq!(inbox.take(60).await, Err(Dropped::Busy));
        assert_eq!(began.elapsed(), MAX_WAIT, "refused at once");
        inbox.release(60);
        assert_eq!(inbox.take(60).await, Ok(60));
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_larger_than_the_capacity_takes_the_whole_inbox() {
        let inbox = InboxCapacity::new(100, MAX_WAIT);
        assert_eq!(inbox.take(1_000).await, Ok(100));
        assert_eq!(inbox.take(1).await, Err(Dropped::Busy));
        inbox.release(100);
        assert_eq!(inbox.take(1).await, Ok(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_inbox_fails_without_waiting() {
        let inbox = InboxCapacity::new(100, MAX_WAIT);
        assert_eq!(inbox.take(100).await, Ok(100));
        inbox.close();
        assert_eq!(inbox.take(100).await, Err(Dropped::Ended));
    }
}
