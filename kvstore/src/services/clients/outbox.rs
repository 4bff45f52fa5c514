//! The queue of push messages for one client.
//!
//! Other tasks add to the outbox and never wait. The connection's task empties it between two replies, as
//! fast as the client reads. A slow client therefore costs a bounded amount of memory, and delays nobody.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes};
use tokio::{sync::Notify, time::Instant};

use super::replies::ReplyBuffer;
use crate::{net::Duplex, settings::PushLimits};

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    limits: PushLimits,
    queue: Mutex<Queue>,
    /// The size of the queue, readable without the lock.
    bytes: AtomicUsize,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// In RESP3. All recipients of a message share its allocation.
    pushes: VecDeque<Bytes>,
    above_soft_limit_since: Option<Instant>,
    has_overflowed: bool,
    /// Whether a message other than a [notice](Outbox::put_notice) has been queued since it was last empty.
    has_data: bool,
}

impl Outbox {
    pub(super) fn new(limits: PushLimits) -> Self {
        Self { limits, queue: Mutex::default(), bytes: AtomicUsize::default(), filled: Notify::new() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// The number of queued messages.
    pub(super) fn count(&self) -> usize {
        self.lock().pushes.len()
    }

    /// Queues a message. If a limit is exceeded, drops the whole queue and returns false, as does every later
    /// call.
    pub(crate) fn put(&self, push: &Bytes) -> bool {
        let mut queue = self.lock();
        queue.has_data = true;
        self.append(push, queue)
    }

    /// Like [`put`](Self::put), for a message that any user may see.
    pub(super) fn put_notice(&self, push: &Bytes) -> bool {
        self.append(push, self.lock())
    }

    /// Whether the messages may need the user's permissions to be current.
    pub(crate) fn has_data(&self) -> bool {
        self.lock().has_data
    }

    fn append(&self, push: &Bytes, mut queue: MutexGuard<'_, Queue>) -> bool {
        let bytes = self.bytes() + push.len();
        let is_overdue =
            queue.above_soft_limit_since.is_some_and(|since| since.elapsed() > self.limits.soft_time());
        if queue.has_overflowed || bytes > self.limits.hard_bytes() || is_overdue {
            *queue = Queue { has_overflowed: true, ..Queue::default() };
            self.bytes.store(0, Relaxed);
            return false;
        }
        queue.pushes.push_back(push.clone());
        self.set_bytes(bytes, &mut queue);
        self.filled.notify_one();
        true
    }

    /// Moves the first `due` bytes of messages to `replies`, until that is full. Returns whether any of them are left.
    pub(crate) fn take(&self, due: usize, resp3: bool, replies: &mut ReplyBuffer) -> bool {
        let mut queue = self.lock();
        let mut bytes = self.bytes();
        let later = bytes.saturating_sub(due);
        while bytes > later
            && replies.has_capacity()
            && let Some(push) = queue.pushes.pop_front()
        {
            bytes -= push.len();
            match push.split_first() {
                // In RESP2 a push is an ordinary array.
                Some((b'>', rest)) if !resp3 => replies.bytes.put(Buf::chain(&b"*"[..], rest)),
                _ => replies.bytes.put_slice(&push),
            }
        }
        if queue.pushes.is_empty() {
            queue.pushes.shrink_to(64);
        }
        self.set_bytes(bytes, &mut queue);
        bytes > later
    }

    /// Delivers messages while a command of the client blocks, if `release` allows those that were queued before its
    /// call. Never returns.
    pub(crate) async fn forward<F: Future<Output = bool>>(
        &self,
        resp3: bool,
        replies: &mut ReplyBuffer,
        stream: &dyn Duplex,
        release: impl Fn() -> F,
    ) {
        loop {
            let due = self.bytes();
            let mut has_more = false;
            if due > 0 && (!self.has_data() || release().await) {
                has_more = self.take(due, resp3, replies);
            }
            // A socket error surfaces when the command's reply is written.
            let _ = replies.try_flush(stream);
            if !replies.bytes.is_empty() {
                let _ = poll_fn(|context| stream.poll_writable(context)).await;
            } else if !has_more {
                replies.release();
                self.filled.notified().await;
            }
        }
    }

    /// Moves all messages to `to`, in RESP3.
    pub(crate) fn take_all(&self, to: &mut impl BufMut) {
        let mut queue = self.lock();
        queue.pushes.drain(..).for_each(|push| to.put_slice(&push));
        self.set_bytes(0, &mut queue);
    }

    /// The time until the soft limit disconnects the client; `None` if it is below that limit.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        if self.bytes() <= self.limits.soft_bytes() {
            return None;
        }
        self.lock()
            .above_soft_limit_since
            .map(|since| self.limits.soft_time().saturating_sub(since.elapsed()))
    }

    fn set_bytes(&self, bytes: usize, queue: &mut Queue) {
        self.bytes.store(bytes, Relaxed);
        queue.has_data &= bytes > 0;
        let since = queue.above_soft_limit_since;
        queue.above_soft_limit_since =
            (bytes > self.limits.soft_bytes()).then(|| since.unwrap_or_else(Instant::now));
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_taken_in_order_and_in_the_protocol_of_the_client() {
        let outbox = Outbox::default();
        let text = "x".repeat(2 << 20);
        for push in [format!(">1\r\n+{text}\r\n"), "+text\r\n".into()] {
            assert!(outbox.put(&Bytes::from(push)));
        }
        let mut replies = ReplyBuffer::default();
        // The first message is taken whatever its size, and fills the buffer.
        assert!(outbox.take(outbox.bytes(), false, &mut replies));
        assert!(replies.bytes[..] == *format!("*1\r\n+{text}\r\n").as_bytes());
        let mut rest = Vec::new();
        outbox.take_all(&mut rest);
        assert_eq!((&rest[..], outbox.bytes()), (&b"+text\r\n"[..], 0));
    }

    #[test]
    fn an_outbox_that_overflows_is_emptied_and_accepts_nothing_more() {
        let outbox = Outbox::default();
        let push = Bytes::from(vec![b'x'; 1 << 20]);
        let kept = (0..100).take_while(|_| outbox.put(&push)).count();
        assert_eq!((kept, outbox.bytes()), (32, 0));
        assert!(!outbox.put(&Bytes::from_static(b"x")));
        let slow = Outbox::default();
        assert!(slow.put(&push) && slow.time_left().is_none());
        (0..8).for_each(|_| assert!(slow.put(&push)));
        assert!(slow.time_left().is_some());
    }
}
