//! What a [`Machine`](super::Machine), its queries and the tasks of its replica publish for each other.

use std::{
    boxed::Box,
    string::String,
    sync::{Mutex, OnceLock, atomic::AtomicBool},
};

use tokio::sync::Notify;

use super::{state::State, versions::Versions, watchers::Watchers};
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
    /// Why the timer does not run.
    pub(super) timer_alarm: Mutex<Option<String>>,
    /// The members' versions, when they had last been unchanged for a while.
    pub(super) settled_versions: Mutex<Option<Versions>>,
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
