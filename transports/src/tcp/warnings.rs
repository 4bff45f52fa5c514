//! Rate-limited logging.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use tokio::time::Instant;
use tracing::warn;

use crate::lock::locked;

/// Limits warnings that remote hosts can trigger to one line per second.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    last: Mutex<(Option<Instant>, u64)>,
    /// Recent reasons, and when each was logged.
    reasons: Mutex<VecDeque<(String, Instant)>>,
}

impl Warnings {
    const INTERVAL: Duration = Duration::from_secs(1);
    /// Refused callers retry, so each reason is logged only once in this interval.
    const SAME_INTERVAL: Duration = Duration::from_mins(1);
    const MAX_REASONS: usize = 16;

    pub(super) fn warn_once(&self, why: &str, what: &str) {
        let mut reasons = locked(&self.reasons);
        reasons.retain(|(_, at)| at.elapsed() < Self::SAME_INTERVAL);
        if reasons.iter().any(|(reason, _)| reason == why) {
            locked(&self.last).1 += 1;
            return;
        }
        if reasons.len() == Self::MAX_REASONS {
            reasons.pop_front();
        }
        reasons.push_back((why.to_owned(), Instant::now()));
        drop(reasons);
        self.warn(what);
    }

    pub(super) fn warn(&self, what: &str) {
        let mut last = locked(&self.last);
        if last.0.is_some_and(|at| at.elapsed() < Self::INTERVAL) {
            last.1 += 1;
            return;
        }
        let left_out = std::mem::take(&mut last.1);
        last.0 = Some(Instant::now());
        drop(last);
        warn!(left_out, "{what}");
    }
}
