//! A gate that lets a test block another thread.

use std::{
    sync::{Condvar, Mutex},
    time::{Duration, Instant},
};

/// Blocks callers of `pass` until the gate is opened.
#[derive(Default)]
pub(crate) struct Gate(Mutex<(bool, u32)>, Condvar);

impl Gate {
    pub(crate) fn pass(&self) {
        let mut state = self.0.lock().unwrap();
        state.1 += 1;
        self.1.notify_all();
        drop(self.1.wait_while(state, |(open, _)| !*open).unwrap());
    }

    /// Like `pass`, but returns false if the gate is still closed after `limit`.
    pub(crate) fn pass_within(&self, limit: Duration) -> bool {
        let mut state = self.0.lock().unwrap();
        state.1 += 1;
        self.1.wait_timeout_while(state, limit, |(open, _)| !*open).unwrap().0.0
    }

    pub(crate) fn open(&self) {
        self.0.lock().unwrap().0 = true;
        self.1.notify_all();
    }

    pub(crate) async fn until_blocked(&self) {
        let began = Instant::now();
        while self.0.lock().unwrap().1 == 0 {
            assert!(began.elapsed() < Duration::from_mins(1), "nothing has reached the gate");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
