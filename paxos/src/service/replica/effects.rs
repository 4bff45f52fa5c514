//! Finds out whether a timer's command has changed the state, without delaying the timer.

use std::{boxed::Box, time::Duration, vec::Vec};

use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, timeout},
};

use crate::{state_machine::DigestSource, support::unwind::caught};

/// The digest of a state in memory takes a pass over all of it, so each comparison is followed by this many times its duration.
const IDLE_FACTOR: u32 = 20;
/// The result of a slower comparison is collected after a later run.
const MAX_WAIT: Duration = Duration::from_millis(5);

pub(super) struct Effects {
    uses_threads: bool,
    pending: Option<JoinHandle<Computed>>,
    /// Whether `pending` is about an earlier streak.
    is_outdated: bool,
    /// The digest before the run that was compared last.
    previous: Option<Digest>,
    idle_until: Instant,
}

/// The portable and the strict one.
type Digest = (u64, u64);

struct Computed {
    before: Option<Digest>,
    after: Option<Digest>,
    idle_until: Instant,
}

impl Effects {
    pub(super) fn new(uses_threads: bool) -> Self {
        Self { uses_threads, pending: None, is_outdated: false, previous: None, idle_until: Instant::now() }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.pending.is_none() && Instant::now() >= self.idle_until
    }

    pub(super) const fn forget(&mut self) {
        self.is_outdated = true;
        self.previous = None;
    }

    /// Begins to compare a run's digests, if it has any. Returns the result of a comparison that has ended: whether the state
    /// has changed.
    pub(super) async fn compare(&mut self, digests: Vec<Box<dyn DigestSource>>) -> Option<bool> {
        if !digests.is_empty() {
            self.is_outdated = false;
            if !self.uses_threads {
                return self.conclude(&compute(digests));
            }
            let job = self.pending.insert(spawn_blocking(|| compute(digests)));
            let computed = timeout(MAX_WAIT, job).await.ok()?;
            self.pending = None;
            return self.conclude(&computed.ok()?);
        }
        let computed = self.pending.take_if(|job| job.is_finished())?.await;
        self.conclude(&computed.ok()?)
    }

    fn conclude(&mut self, computed: &Computed) -> Option<bool> {
        self.idle_until = computed.idle_until;
        let before = computed.before.filter(|_| !self.is_outdated)?;
        let previous = self.previous.replace(before);
        // A large state is not copied twice at once. If no command at all has changed it, the timer's has not either.
        Some(computed.after.or(previous)? != before)
    }
}

fn compute(digests: Vec<Box<dyn DigestSource>>) -> Computed {
    let began = Instant::now();
    let mut digests = digests.into_iter().map(|source| {
        let digests = caught("the digest panicked", || source.compute_all(&|| false)).ok()?.ok()?;
        Some((digests.portable, digests.strict))
    });
    let before = digests.next().flatten();
    let after = digests.next().flatten();
    Computed { before, after, idle_until: Instant::now() + IDLE_FACTOR * began.elapsed() }
}
