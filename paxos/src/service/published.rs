//! What a [`Machine`](super::Machine) publishes for its queries and for the tasks of its replica.

use std::{
    boxed::Box,
    sync::{Mutex, OnceLock, atomic::AtomicBool},
};

use tokio::sync::Notify;

use super::{state::State, watchers::Watchers};
use crate::{
    host::unwind::lock,
    typed::context::{QueryClock, Stamp},
};

#[derive(Default)]
pub(super) struct Published {
    state: Mutex<State>,
    /// The node's time in Unix milliseconds. Without a replica, queries get that of the last command.
    pub(super) clock: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    pub(super) watchers: Watchers,
    /// Wakes the timer's task after commands.
    pub(super) applied: Notify,
    pub(super) has_skipped_timer: AtomicBool,
}

impl Published {
    pub(super) fn state(&self) -> State {
        *lock(&self.state)
    }

    pub(super) fn set_state(&self, state: State) {
        *lock(&self.state) = state;
        self.applied.notify_one();
    }
}

impl QueryClock for Published {
    fn read(&self) -> Stamp {
        self.state().stamp(self.clock.get().map_or(0, |clock| clock()))
    }
}
