//! What a client is sent without having asked for it, until its connection's task writes it.
//!
//! Others put something in and go on; only the connection's task takes it out, between two replies, and as much as the client
//! reads. So a client that does not keep up costs a bounded amount of memory, and nobody's time.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::{BufMut, Bytes, BytesMut};
use paxos_transports::tcp::Stream;
use tokio::sync::Notify;

use super::answers::Answers;

/// A client for which more bytes wait is disconnected, as Redis does with subscribers.
pub(super) const MAX_BYTES: usize = 32 << 20;
/// So is one for which so many wait all the time, for so long.
pub(super) const MAX_LASTING_BYTES: usize = 8 << 20;
pub(super) const MAX_LASTING: Duration = Duration::from_mins(1);

/// What waits for one client.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: Mutex<Waiting>,
    /// Of all that waits, to be seen without a lock.
    bytes: AtomicUsize,
    /// Something has been put in.
    filled: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Each in version 3 of the protocol; shared by all who are sent the same.
    pushes: VecDeque<Bytes>,
    /// Since when too much waits to wait for long.
    much_since: Option<Instant>,
    /// The client was given up.
    is_closed: bool,
}

impl Outbox {
    /// How many bytes wait.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Adds something; false if that is too much: the client does not keep up, and what waited for it is dropped.
    pub(super) fn put(&self, push: &Bytes) -> bool {
        let mut waiting = self.lock();
        if waiting.is_closed {
            return false;
        }
        let bytes = self.bytes() + push.len();
        if bytes > MAX_BYTES || waiting.is_late() {
            *waiting = Waiting { is_closed: true, ..Waiting::default() };
            self.bytes.store(0, Relaxed);
            return false;
        }
        waiting.pushes.push_back(push.clone());
        self.note(bytes, &mut waiting);
        self.filled.notify_one();
        true
    }

    /// Moves to the answers what these have room for, in the client's version of the protocol; whether something is left.
    pub(super) fn take(&self, resp3: bool, answers: &mut Answers) -> bool {
        if self.bytes() == 0 {
            return false;
        }
        let mut waiting = self.lock();
        let mut bytes = self.bytes();
        while answers.have_room()
            && let Some(push) = waiting.pushes.pop_front()
        {
            bytes -= push.len();
            write(resp3, &push, &mut answers.bytes);
        }
        if waiting.pushes.is_empty() {
            // It may have been a long queue.
            waiting.pushes.shrink_to(64);
        }
        self.note(bytes, &mut waiting);
        bytes > 0
    }

    /// Writes what is put in while one of the client's commands waits. Never ends.
    pub(super) async fn write_meanwhile(&self, resp3: bool, answers: &mut Answers, client: &Stream) {
        loop {
            self.take(resp3, answers);
            // What is wrong with the socket is found when the reply is written.
            let _ = answers.write_to(client);
            if answers.bytes.is_empty() {
                self.filled.notified().await;
            } else {
                let _ = client.socket().writable().await;
            }
        }
    }

    /// All that waits, to be written before something that is about to be said.
    pub(super) fn take_all(&self, to: &mut impl BufMut) {
        let mut waiting = self.lock();
        waiting.pushes.drain(..).for_each(|push| to.put_slice(&push));
        self.note(0, &mut waiting);
    }

    /// Drops all that waits.
    pub(super) fn clear(&self) {
        self.take_all(&mut BytesMut::new());
    }

    /// How long the client may still leave so much unread; `None`: for ever.
    pub(super) fn patience(&self) -> Option<Duration> {
        if self.bytes() <= MAX_LASTING_BYTES {
            return None;
        }
        self.lock().much_since.map(|since| MAX_LASTING.saturating_sub(since.elapsed()))
    }

    fn note(&self, bytes: usize, waiting: &mut Waiting) {
        self.bytes.store(bytes, Relaxed);
        if bytes <= MAX_LASTING_BYTES {
            waiting.much_since = None;
        } else {
            waiting.much_since.get_or_insert_with(Instant::now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn is_late(&self) -> bool {
        self.much_since.is_some_and(|since| since.elapsed() > MAX_LASTING)
    }
}

/// In version 2 of the protocol a push is an array like any other.
fn write(resp3: bool, push: &[u8], to: &mut impl BufMut) {
    match push.split_first() {
        Some((b'>', rest)) if !resp3 => {
            to.put_u8(b'*');
            to.put_slice(rest);
        }
        _ => to.put_slice(push),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_is_taken_in_order_and_in_the_client_s_version() {
        let outbox = Outbox::default();
        let text = "x".repeat(2 << 20);
        for push in [format!(">1\r\n+{text}\r\n"), "+text\r\n".into()] {
            assert!(outbox.put(&Bytes::from(push)));
        }
        let mut answers = Answers::default();
        // One always goes, as with replies, however large it is; then there is no room.
        assert!(outbox.take(false, &mut answers));
        assert!(answers.bytes[..] == *format!("*1\r\n+{text}\r\n").as_bytes());
        let mut rest = Vec::new();
        outbox.take_all(&mut rest);
        assert_eq!((&rest[..], outbox.bytes()), (&b"+text\r\n"[..], 0));
    }

    #[test]
    fn who_does_not_read_is_given_up_and_costs_nothing_any_more() {
        let outbox = Outbox::default();
        let push = Bytes::from(vec![b'x'; 1 << 20]);
        let kept = (0..100).take_while(|_| outbox.put(&push)).count();
        assert_eq!((kept, outbox.bytes()), (MAX_BYTES >> 20, 0));
        assert!(!outbox.put(&Bytes::from_static(b"x")));
        let patient = Outbox::default();
        assert!(patient.put(&push) && patient.patience().is_none());
        (0..8).for_each(|_| assert!(patient.put(&push)));
        assert!(patient.patience().is_some());
    }
}
