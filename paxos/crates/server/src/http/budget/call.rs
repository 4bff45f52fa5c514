//! What one request and its response hold.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Waker,
};

use futures_util::task::AtomicWaker;
use hyper::Request;

use super::{
    client::{Client, Protocol},
    holder::{Holder, Holding},
};

/// A call of this size is not charged, so it touches no shared counter, and never ends for lack of bytes.
pub(crate) const FREE_BYTES: usize = 4 << 10;
/// What a header occupies in addition to its text.
const BYTES_PER_HEADER: usize = 100;

pub(crate) struct Call {
    pub(crate) client: Arc<Client>,
    id: u64,
    is_busy: AtomicBool,
    /// Whether the client has sent or read something since the last [inspection](Holder::inspect).
    pub(super) has_progress: AtomicBool,
    /// The task that serves it.
    task: AtomicWaker,
    state: Mutex<State>,
}

/// The body of a request, as its [`Meter`](super::Meter) sees it.
#[derive(Clone, Copy, Default)]
pub(super) struct Upload {
    /// What the handler has read and may still hold, or expects from a declared size.
    pub(super) read: usize,
    /// What has arrived beyond that.
    pub(super) queued: usize,
    /// Whether the handler has read enough to act on.
    pub(super) is_actionable: bool,
    /// Whether it waits for the rest of something that the client has begun.
    pub(super) is_awaited: bool,
}

#[derive(Default)]
struct State {
    head: usize,
    upload: Upload,
    unwritten: usize,
    /// Its part of the client's bytes.
    charged: usize,
    is_oversize: bool,
    is_answered: bool,
    has_ended: bool,
    /// The consecutive inspections at which it has waited for its client without progress.
    stalls: u32,
}

impl Call {
    /// It [has ended](Self::has_ended) already if the port cannot afford it.
    pub(crate) fn begin<B>(client: &Arc<Client>, request: &Request<B>) -> Arc<Self> {
        let is_allowed = client.may_begin();
        let this = Arc::new_cyclic(|this: &Weak<Self>| Self {
            client: Arc::clone(client),
            id: client.begin(this.clone()),
            is_busy: false.into(),
            has_progress: false.into(),
            task: AtomicWaker::new(),
            state: Mutex::default(),
        });
        if !(is_allowed && this.hold_head(request)) {
            this.shed();
        }
        this
    }

    /// `task` is woken when the call ends, and when a backlog of its response shrinks.
    pub(crate) fn register(&self, task: &Waker) {
        self.task.register(task);
    }

    /// Protects the connection from eviction until the response is written.
    pub(crate) fn set_busy(&self) {
        if !self.is_busy.swap(true, Relaxed) {
            self.client.protect();
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state().has_ended
    }

    /// Keeps the rest of the request from the handler. Returns whether that may have executed something.
    pub(crate) fn end(&self) -> bool {
        let mut state = self.state();
        state.has_ended = true;
        state.head = 0;
        state.upload = Upload { is_actionable: state.upload.is_actionable, ..Upload::default() };
        self.settle(&mut state);
        state.upload.is_actionable
    }

    /// The response begins, so the handler is done with what it has read.
    pub(crate) fn answer(&self) {
        self.set_busy();
        let mut state = self.state();
        state.is_answered = true;
        state.head = 0;
        state.upload.read = 0;
        self.settle(&mut state);
    }

    pub(super) fn is_answered(&self) -> bool {
        self.state().is_answered
    }

    /// Call this before the handler of a request without a body. False if the call has ended.
    pub(crate) fn execute(&self) -> bool {
        self.set_busy();
        self.hold_upload(|upload| upload.is_actionable = true)
    }

    fn hold_head<B>(&self, request: &Request<B>) -> bool {
        let headers = request.headers().iter();
        let headers = headers.map(|(name, value)| name.as_str().len() + value.len() + BYTES_PER_HEADER);
        let target = request.uri().path_and_query().map_or(0, |it| it.as_str().len());
        let mut state = self.state();
        state.head = target + headers.sum::<usize>();
        self.settle(&mut state)
    }

    /// False if the call has ended, possibly because of this change, which is then not made.
    pub(super) fn hold_upload(&self, change: impl FnOnce(&mut Upload)) -> bool {
        let mut state = self.state();
        if state.has_ended {
            return false;
        }
        let before = state.upload;
        change(&mut state.upload);
        if self.settle(&mut state) {
            return true;
        }
        state.upload = before;
        drop(state);
        self.shed();
        false
    }

    /// False if this ends the call.
    pub(super) fn hold_response(&self, bytes: usize) -> bool {
        let mut state = self.state();
        state.unwritten += bytes;
        if self.settle(&mut state) {
            return true;
        }
        state.unwritten -= bytes;
        drop(state);
        self.shed();
        false
    }

    pub(super) fn release_response(&self, bytes: usize) {
        let mut state = self.state();
        let had_backlog = state.unwritten > FREE_BYTES;
        state.unwritten -= bytes;
        self.settle(&mut state);
        drop(state);
        if had_backlog {
            self.wake();
        }
    }

    pub(crate) fn unwritten(&self) -> usize {
        self.state().unwritten
    }

    /// Charges what `state` holds. False if that is more than before, and more than the client may have.
    fn settle(&self, state: &mut State) -> bool {
        let parts = [state.head, state.upload.read, state.upload.queued, state.unwritten];
        let held = parts.into_iter().fold(0, usize::saturating_add);
        if held <= FREE_BYTES && state.charged == 0 && !state.is_oversize {
            return true;
        }
        let Client { budget, bytes: own, .. } = &*self.client;
        if held > budget.limit / 2 {
            state.is_oversize = state.is_oversize || !budget.has_oversize_call.swap(true, Relaxed);
        } else if std::mem::take(&mut state.is_oversize) {
            budget.has_oversize_call.store(false, Relaxed);
        }
        let due = match held {
            ..=FREE_BYTES => 0,
            _ if state.is_oversize => budget.limit / 8,
            _ => held,
        };
        if due > state.charged {
            let more = due - state.charged;
            if !budget.bytes.allows(budget.limit, own.load(Relaxed), more) {
                return false;
            }
            budget.bytes.add(own, more);
            if budget.is_tight() {
                budget.tightened.notify_one();
            }
        } else if due < state.charged {
            budget.bytes.remove(own, state.charged - due);
        }
        state.charged = due;
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Holder for Call {
    fn inspect(&self) -> Holding {
        let mut state = self.state();
        let awaits_client = state.unwritten > FREE_BYTES || state.upload.is_awaited;
        let has_progress = self.has_progress.swap(false, Relaxed);
        state.stalls = if awaits_client && !has_progress { state.stalls.saturating_add(1) } else { 0 };
        Holding { bytes: state.charged, awaits_client, stalls: state.stalls, has_ended: state.has_ended }
    }

    fn shed(&self) {
        let is_answered = {
            let mut state = self.state();
            if state.has_ended {
                return;
            }
            state.has_ended = true;
            state.stalls = 0;
            state.is_answered
        };
        self.end();
        self.client.budget.record_ended_call(self.client.peer);
        if is_answered && self.client.protocol == Protocol::Http1 {
            self.client.disconnect.cancel();
        }
        self.wake();
    }

    fn wake(&self) {
        self.task.wake();
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // Each chunk keeps its call alive, so nothing is unwritten.
        self.end();
        self.client.finish(self.id, self.is_busy.load(Relaxed));
    }
}
