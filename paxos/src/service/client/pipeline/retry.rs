//! Decides whether a request that was not executed is sent again.

use std::time::Duration;

use tokio::time::Instant;

use crate::{cause::UnavailableCause, service::error::Error, sessions::ClientOptions};

const PAUSE: Duration = Duration::from_millis(50);

/// The failures of one request.
#[derive(Default)]
pub(super) struct Retry {
    /// When the first attempt began that has failed for another reason than overload.
    failing_since: Option<Instant>,
}

impl Retry {
    /// When to try again after the attempt that `began` then, or the final error. Overload has no deadline.
    pub(super) fn after(&mut self, error: Error, began: Instant, now: Instant) -> Result<Instant, Error> {
        use UnavailableCause::{NoLeader, TimedOut, Unreachable};

        match error.unavailable_cause() {
            _ if error.is_overload() => self.failing_since = None,
            // A handle gives up early on a call that another has overtaken.
            Some(NoLeader | TimedOut | Unreachable)
                if now - *self.failing_since.get_or_insert(began) < ClientOptions::default().deadline => {}
            _ => return Err(error),
        }
        Ok(now + PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overload_is_waited_out_without_a_deadline() {
        let began = Instant::now();
        let mut retry = Retry::default();
        let mut is_retried = |cause, from: u64, to: u64| {
            let at = |seconds| began + Duration::from_secs(seconds);
            retry.after(Error::unavailable(cause, "why"), at(from), at(to)).is_ok()
        };
        assert!(is_retried(UnavailableCause::NoLeader, 0, 9));
        assert!(is_retried(UnavailableCause::Overloaded, 9, 60));
        assert!(is_retried(UnavailableCause::NoLeader, 60, 65));
        assert!(!is_retried(UnavailableCause::TimedOut, 65, 70));
        assert!(!is_retried(UnavailableCause::Stopped, 70, 70));
        assert_eq!(Retry::default().after(Error::Unknown, began, began), Err(Error::Unknown));
    }
}
