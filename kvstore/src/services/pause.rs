//! `CLIENT PAUSE`.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::clients::ClientHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer pauses are shortened to this, so that their end is representable.
const MAX_PAUSE: Duration = Duration::from_hours(24 * 365);

#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// Mirrors `current.is_some()`, so that the common case takes no lock.
    is_on: AtomicBool,
    /// When the pause ends, and whether it applies only to writes.
    current: Mutex<Option<(Instant, bool)>>,
}

impl Pause {
    /// Starts a pause. One that is in effect can only become longer or stricter.
    pub(crate) fn begin(&self, length: Duration, only_writes: bool) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let end = Instant::now() + length.min(MAX_PAUSE);
        let (old_end, was_only_writes) =
            current.filter(|(end, _)| *end > Instant::now()).unwrap_or((end, true));
        *current = Some((end.max(old_end), only_writes && was_only_writes));
        self.is_on.store(true, Relaxed);
    }

    pub(crate) fn end(&self) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        *current = None;
        self.is_on.store(false, Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Waits until a command may be executed. Returns false if its connection closes first.
    pub(crate) async fn wait(&self, may_write: bool, client: &ClientHandle) -> bool {
        if !self.delays(may_write) {
            return true;
        }
        let _paused = client.pause();
        while self.delays(may_write) {
            if client.is_closing() {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    fn delays(&self, may_write: bool) -> bool {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|(end, _)| *end <= Instant::now());
        self.is_on.store(current.is_some(), Relaxed);
        current.is_some_and(|(_, only_writes)| may_write || !only_writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_never_shortened_and_ends_on_its_own() {
        let pause = Pause::default();
        assert!(!pause.is_on() && !pause.delays(true));
        pause.begin(Duration::from_hours(1), true);
        assert!(pause.is_on() && pause.delays(true) && !pause.delays(false));
        pause.begin(Duration::ZERO, false);
        assert!(pause.delays(false));
        pause.end();
        assert!(!pause.is_on());
        pause.begin(Duration::ZERO, false);
        assert!(!pause.delays(true) && !pause.is_on());
        pause.begin(Duration::MAX, false);
        assert!(pause.delays(true));
    }
}
