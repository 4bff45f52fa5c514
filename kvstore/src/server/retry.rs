//! Makes it safe for a client to retry its whole pipeline.
//!
//! Some client libraries take `LOADING` and `CLUSTERDOWN` to mean that nothing was executed, and resend the
//! whole pipeline, whichever command got the error. So these errors are used only while the pipeline has not
//! written anything, and after one of them no later command of the pipeline is executed.

use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::RequestError;

/// Commands that arrive this soon after such an error may belong to the same pipeline, delayed by flow
/// control.
const SAME_PIPELINE: Duration = Duration::from_millis(5);

/// The state of the current pipeline: the commands that a client sends without waiting for replies.
#[derive(Debug, Default)]
pub(super) enum RetryGuard {
    #[default]
    Clean,
    /// A write has been executed, or may have been.
    Written,
    /// The client will retry the pipeline.
    Rejected(Instant, RequestError),
}

impl RetryGuard {
    pub(super) fn record_write(&mut self) {
        *self = Self::Written;
    }

    /// Returns the error that can safely be sent in place of this one.
    pub(super) fn filter(&mut self, error: RequestError) -> RequestError {
        match (error.retry_reason(), &*self) {
            (Some(reason), Self::Written) => return RequestError::Unavailable(reason.to_owned()),
            (Some(_), _) => *self = Self::Rejected(Instant::now(), error.clone()),
            (None, _) => {}
        }
        error
    }

    /// Fails if no further command of this pipeline may be executed.
    pub(super) fn check(&self) -> Result<(), RequestError> {
        if let Self::Rejected(_, error) = self { Err(error.clone()) } else { Ok(()) }
    }

    /// Everything is answered and the client had nothing more to send, so a new pipeline begins.
    pub(super) fn end_pipeline(&mut self) {
        if !matches!(self, Self::Rejected(at, _) if at.elapsed() < SAME_PIPELINE) {
            *self = Self::Clean;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_is_retried_only_if_none_of_it_is_executed() {
        let loading = RequestError::Loading("no leader".into());
        let other = RequestError::CrossSlot;
        let mut guard = RetryGuard::default();
        assert_eq!((guard.filter(other.clone()), guard.check()), (other, Ok(())));
        assert_eq!((guard.filter(loading.clone()), guard.check()), (loading.clone(), Err(loading.clone())));

        let mut guard = RetryGuard::default();
        guard.record_write();
        assert_eq!(guard.filter(loading.clone()).to_string(), "UNAVAILABLE no leader");
        assert_eq!(guard.check(), Ok(()));
        guard.end_pipeline();
        assert_eq!(guard.filter(loading.clone()), loading);
    }
}
