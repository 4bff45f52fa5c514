//! Rate-limited logging.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::lock::locked;

/// Refused callers retry, so each reason is logged only once in this interval.
const SAME_INTERVAL: Duration = Duration::from_mins(1);
/// After this many recent reasons, a further one is logged only once per `INTERVAL`.
const MAX_REASONS: usize = 16;
const INTERVAL: Duration = Duration::from_secs(1);

/// Limits the warnings that remote hosts can trigger, so that a frequent one does not hide a rare one.
#[derive(Debug, Default)]
pub struct Warnings(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// With the time when each was logged, oldest first.
    reasons: VecDeque<(String, Instant)>,
    left_out: u64,
}

impl Warnings {
    /// Logs `what`, unless that was recently done for the reason `why`.
    pub fn warn_once(&self, why: &str, what: &str) {
        let admitted = locked(&self.0).admit(why, Instant::now());
        if let Some(left_out) = admitted {
            tracing::warn!(left_out, "{what}");
        }
    }
}

impl Recent {
    /// If the warning is to be logged, the number of those that were not.
    fn admit(&mut self, why: &str, now: Instant) -> Option<u64> {
        self.reasons.retain(|(_, at)| now - *at < SAME_INTERVAL);
        let is_full = self.reasons.len() == MAX_REASONS;
        if self.reasons.iter().any(|(reason, at)| reason == why || is_full && now - *at < INTERVAL) {
            self.left_out += 1;
            return None;
        }
        if is_full {
            self.reasons.pop_front();
        }
        self.reasons.push_back((why.to_owned(), now));
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_reason_hides_no_other_and_many_reasons_do_not_flood_the_log() {
        let mut recent = Recent::default();
        let now = Instant::now();
        assert_eq!((0..300).filter_map(|_| recent.admit("probe", now)).count(), 1);
        assert_eq!(recent.admit("certificate", now), Some(299));
        assert_eq!((0..300).filter_map(|it| recent.admit(&it.to_string(), now)).count(), MAX_REASONS - 2);
        assert!(recent.admit("299", now + INTERVAL).is_some());
        assert!(recent.admit("certificate", now + SAME_INTERVAL).is_some());
    }
}
