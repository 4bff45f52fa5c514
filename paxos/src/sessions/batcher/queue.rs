//! The calls that have not been sent, oldest first.

use std::{boxed::Box, collections::VecDeque, mem, sync::Mutex, time::Duration, vec::Vec};

use bytes::Bytes;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use tracing::Span;

use super::error::SessionError;
use crate::{
    error::ProposeError,
    support::{small_bytes::SmallBytes, unwind::lock},
};

/// About what a call takes in addition to its command.
pub(super) const CALL_BYTES: usize = 256;
const MAX_QUEUED_BYTES: usize = 256 << 20;
pub(super) const OVERLOADED: ProposeError = ProposeError::Overloaded { retry_after: Duration::from_secs(1) };

#[derive(Debug)]
pub(super) struct Call {
    /// `None` ends the session.
    pub(super) command: Option<SmallBytes>,
    pub(super) began: Instant,
    /// The caller's span, while the spans of commands are enabled.
    pub(super) span: Option<Box<Span>>,
    pub(super) reply: oneshot::Sender<Result<SmallBytes, SessionError>>,
}

impl Call {
    pub(super) fn payload(&self) -> &[u8] {
        self.command.as_deref().unwrap_or_default()
    }

    pub(super) fn bytes(&self) -> usize {
        CALL_BYTES + self.payload().len()
    }

    #[inline]
    pub(super) fn answer(self, result: Result<Bytes, SessionError>) {
        let _ = self.reply.send(result.map(SmallBytes::from));
    }

    pub(super) fn refuse(self, why: ProposeError) {
        self.answer(Err(SessionError::NotExecuted(why)));
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// The queue is no longer empty, or is closed.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    calls: VecDeque<Call>,
    bytes: usize,
    /// Set under overload.
    limit: Option<usize>,
    is_closed: bool,
}

fn stopped() -> ProposeError {
    ProposeError::Stopped("its runtime has ended".into())
}

impl Queue {
    pub(super) fn push(&self, call: Call) {
        let mut state = lock(&self.state);
        if state.is_closed || state.bytes > state.limit.unwrap_or(MAX_QUEUED_BYTES) {
            return call.refuse(if state.is_closed { stopped() } else { OVERLOADED });
        }
        state.bytes += call.bytes();
        state.calls.push_back(call);
        if state.calls.len() == 1 {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// For a call that is older than all in the queue.
    pub(super) fn push_front(&self, call: Call) {
        let mut state = lock(&self.state);
        state.bytes += call.bytes();
        state.calls.push_front(call);
    }

    /// Takes the first calls that `is_wanted` accepts, and discards those that were dropped. It also receives the calls so far.
    pub(super) fn take_while(&self, is_wanted: impl FnMut(&[Call], &Call) -> bool) -> Vec<Call> {
        self.take_into(Vec::new(), is_wanted)
    }

    /// Likewise, into a vector whose capacity keeps it from growing while callers wait for the lock.
    pub(super) fn take_into(
        &self,
        mut taken: Vec<Call>,
        mut is_wanted: impl FnMut(&[Call], &Call) -> bool,
    ) -> Vec<Call> {
        let mut state = lock(&self.state);
        while let Some(call) =
            state.calls.pop_front_if(|call| call.reply.is_closed() || is_wanted(&taken, call))
        {
            state.bytes -= call.bytes();
            if !call.reply.is_closed() {
                taken.push(call);
            }
        }
        taken
    }

    /// When the first call began, and whether it ends the session.
    pub(super) fn first(&self) -> Option<(Instant, bool)> {
        lock(&self.state).calls.front().map(|call| (call.began, call.command.is_none()))
    }

    pub(super) fn len(&self) -> usize {
        lock(&self.state).calls.len()
    }

    /// Refuses new calls that would have more than `limit` bytes ahead of them. Those that already wait may be a burst that
    /// has ended, so they may have twice as much.
    pub(super) fn set_limit(&self, limit: Option<usize>) {
        let state = &mut *lock(&self.state);
        state.limit = limit.map(|limit| limit.min(MAX_QUEUED_BYTES));
        while let Some(call) = state
            .calls
            .pop_back_if(|call| limit.is_some_and(|limit| (state.bytes - call.bytes()) / 2 > limit))
        {
            state.bytes -= call.bytes();
            call.refuse(OVERLOADED);
        }
    }

    /// Waits for a call. Returns false once the queue is closed.
    pub(super) async fn wait(&self) -> bool {
        loop {
            {
                let mut state = lock(&self.state);
                if state.is_closed || !state.calls.is_empty() {
                    return !state.is_closed;
                }
                // Frees the memory of a burst.
                state.calls.shrink_to(4_096);
            }
            self.changed.notified().await;
        }
    }

    pub(super) fn close(&self) {
        let former = mem::replace(&mut *lock(&self.state), State { is_closed: true, ..State::default() });
        former.calls.into_iter().for_each(|call| call.refuse(stopped()));
        self.changed.notify_one();
    }
}
