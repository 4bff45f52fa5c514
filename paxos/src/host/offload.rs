//! Decides whether a state machine is called in the host's cycle or in a job.

use std::time::Duration;

use crate::types::Time;

/// A call that takes this long is slow. It is well above the scheduling delays of a busy host, which would
/// otherwise add thread switches just when CPU time is scarce.
const SLOW: Duration = Duration::from_millis(50);

/// How long calls stay on a blocking thread after a slow one.
const COOLDOWN: Duration = Duration::from_secs(10);

/// When to move calls of one kind (runs of commands, or queries) to a blocking thread.
#[derive(Clone, Copy, Debug)]
pub(super) enum Offload {
    /// The machine declares that it may block.
    Always,
    /// The node does not use blocking threads, so moving a call would gain nothing.
    Never,
    /// For `COOLDOWN` after the end of the last slow call, if there was one.
    AfterSlowCall(Option<Time>),
}

impl Offload {
    pub(super) const fn new(may_block: bool, has_threads: bool) -> Self {
        if may_block {
            Self::Always
        } else if has_threads {
            Self::AfterSlowCall(None)
        } else {
            Self::Never
        }
    }

    /// Whether a call that starts `now` belongs on a blocking thread.
    pub(super) fn is_on(self, now: Time) -> bool {
        match self {
            Self::Always => true,
            Self::Never => false,
            Self::AfterSlowCall(ended) => ended.is_some_and(|ended| now.since(ended) < COOLDOWN),
        }
    }

    /// Records a call that has just ended, wherever it ran.
    pub(super) fn note(&mut self, took: Duration, now: Time) {
        if took >= SLOW
            && let Self::AfterSlowCall(ended) = self
        {
            *ended = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_return_to_the_event_loop_once_they_have_been_fast_for_the_cooldown() {
        let mut offload = Offload::new(false, true);
        let start = Time::default();
        offload.note(SLOW / 2, start);
        assert!(!offload.is_on(start));
        offload.note(SLOW, start);
        assert!(offload.is_on(start));
        offload.note(SLOW, start.plus(COOLDOWN / 2));
        offload.note(SLOW / 2, start.plus(COOLDOWN));
        assert!(offload.is_on(start.plus(COOLDOWN)));
        assert!(!offload.is_on(start.plus(COOLDOWN / 2 + COOLDOWN)));
    }

    #[test]
    fn without_threads_a_slow_call_changes_nothing() {
        let mut offload = Offload::new(false, false);
        let now = Time::default();
        offload.note(SLOW, now);
        assert!(!offload.is_on(now));
    }
}
