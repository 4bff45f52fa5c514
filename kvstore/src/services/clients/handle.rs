//! The part of a connection that other tasks can see and change.

use std::sync::{
    Mutex, MutexGuard, OnceLock, PoisonError,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::sync::Notify;

use super::{activity::Activity, outbox::Outbox};
use crate::settings::PushLimits;

/// Why the server closes a connection without waiting for its replies to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// `CLIENT KILL`, or the loss of the user's access.
    Killed,
    /// The node has push messages for the client, but cannot verify that its users are current.
    Unverified,
    /// The client does not read its replies.
    BufferLimit,
    /// The client does not read its push messages.
    PushLimit,
}

/// The reply that `CLIENT UNBLOCK` gives to a blocked command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblock {
    Timeout,
    Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SubscriptionKind {
    Channel,
    Pattern,
    /// A sharded channel. Every node serves all of them.
    Shard,
}

impl SubscriptionKind {
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    /// The prefix of `subscribe`, `unsubscribe` and `message` in replies.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Channel => "",
            Self::Pattern => "p",
            Self::Shard => "s",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BlockState {
    #[default]
    Running,
    Blocked,
    /// By `CLIENT PAUSE`, which `CLIENT UNBLOCK` does not end.
    Paused,
    Unblocked(Unblock),
}

#[derive(Debug, Default)]
pub(crate) struct ClientHandle {
    pub(crate) outbox: Outbox,
    pub(crate) activity: Activity,
    /// Wakes the connection's task while it waits for its socket.
    pub(crate) wakeup: Notify,
    /// Wakes a blocked command.
    pub(crate) interrupt: Notify,
    /// Keeps the connection open after quorum loss: a backup needs no other node, and may be the last chance.
    pub(crate) is_reading_backup: AtomicBool,
    /// The client of a backup must send its next command soon.
    pub(crate) is_backup_due: AtomicBool,
    /// The client can subscribe without a login, so it receives only Sentinel events.
    pub(crate) is_public: bool,
    /// The bytes of commands and of replies that are buffered because the client does not read.
    buffered: [AtomicUsize; 2],
    subscriptions: [AtomicUsize; 3],
    disconnect: OnceLock<Disconnect>,
    is_draining: AtomicBool,
    block: Mutex<BlockState>,
}

impl ClientHandle {
    pub(super) fn new(limits: PushLimits) -> Self {
        Self { outbox: Outbox::new(limits), ..Self::default() }
    }

    pub(crate) fn buffered(&self) -> [usize; 2] {
        self.buffered.each_ref().map(|bytes| bytes.load(Relaxed))
    }

    /// Returns the previous total.
    pub(super) fn set_buffered(&self, commands: usize, replies: usize) -> usize {
        self.buffered[0].swap(commands, Relaxed) + self.buffered[1].swap(replies, Relaxed)
    }

    pub(crate) fn subscriptions(&self, kind: SubscriptionKind) -> usize {
        self.subscriptions[kind as usize].load(Relaxed)
    }

    pub(crate) fn set_subscriptions(&self, kind: SubscriptionKind, count: usize) {
        self.subscriptions[kind as usize].store(count, Relaxed);
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Queues a push message, or disconnects the client if it has fallen too far behind.
    pub(crate) fn push(&self, message: &Bytes) {
        self.notify_of_push(self.outbox.put(message));
    }

    /// Like [`push`](Self::push), for a message that reveals nothing, and must also leave a node without a majority.
    pub(crate) fn push_notice(&self, message: &Bytes) {
        self.notify_of_push(self.outbox.put_notice(message));
    }

    fn notify_of_push(&self, is_queued: bool) {
        if is_queued {
            self.wakeup.notify_one();
        } else {
            self.disconnect(Disconnect::PushLimit);
        }
    }

    pub(crate) fn disconnect(&self, reason: Disconnect) {
        let _ = self.disconnect.set(reason);
        self.wake();
    }

    pub(crate) fn disconnect_reason(&self) -> Option<Disconnect> {
        self.disconnect.get().copied()
    }

    /// Closes the connection once the commands that have arrived are answered. Blocked commands get no reply.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Relaxed);
        self.wake();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Relaxed)
    }

    /// Whether the connection is about to close, so that no command should keep waiting.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_draining() || self.disconnect_reason().is_some()
    }

    fn wake(&self) {
        self.wakeup.notify_one();
        self.interrupt.notify_one();
    }

    /// Marks the client as blocked until the guard is dropped.
    pub(crate) fn block(&self) -> impl Drop + '_ {
        self.enter(BlockState::Blocked)
    }

    /// Marks the client as paused until the guard is dropped, unless it is already blocked.
    pub(crate) fn pause(&self) -> Option<impl Drop + '_> {
        (!self.is_blocked()).then(|| self.enter(BlockState::Paused))
    }

    fn enter(&self, state: BlockState) -> impl Drop + '_ {
        struct Guard<'a>(&'a ClientHandle);
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                *self.0.block_state() = BlockState::Running;
            }
        }
        *self.block_state() = state;
        Guard(self)
    }

    pub(crate) fn is_blocked(&self) -> bool {
        *self.block_state() != BlockState::Running
    }

    /// Returns whether the client was blocked.
    pub(crate) fn unblock(&self, how: Unblock) -> bool {
        let mut state = self.block_state();
        let was_blocked = *state == BlockState::Blocked;
        if was_blocked {
            *state = BlockState::Unblocked(how);
            self.interrupt.notify_one();
        }
        was_blocked
    }

    pub(crate) fn unblocked(&self) -> Option<Unblock> {
        if let BlockState::Unblocked(how) = *self.block_state() { Some(how) } else { None }
    }

    fn block_state(&self) -> MutexGuard<'_, BlockState> {
        self.block.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_blocked_client_can_be_unblocked_and_only_once() {
        let client = ClientHandle::default();
        assert!(!client.unblock(Unblock::Error));
        let blocked = client.block();
        assert_eq!((client.is_blocked(), client.unblocked()), (true, None));
        assert!(client.unblock(Unblock::Error) && !client.unblock(Unblock::Timeout));
        client.interrupt.notified().await;
        assert_eq!(client.unblocked(), Some(Unblock::Error));
        drop(blocked);
        assert!(!client.is_blocked());
    }
}
