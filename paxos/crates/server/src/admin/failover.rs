//! Sends one request to a cluster, with failover between its endpoints.

use std::time::Duration;

use tokio::time::Instant;

use super::protocol::{CallFailure, FailureKind, Protocol};
use crate::failure::{Exit, Failure, Result};

/// The limit on connecting, even if `--timeout` is longer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a request may be sent again if its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// The request may be repeated.
    Idempotent,
    /// The request may be repeated only if it has certainly not been executed.
    Write,
}

/// Tries the endpoints in turn until one executes the request or the timeout elapses. `attempt` receives an
/// endpoint, and the timeouts for connecting and for the reply.
pub async fn with_failover<'a, T, F: Future<Output = Result<T, CallFailure>>>(
    protocol: &dyn Protocol,
    endpoints: &'a [String],
    timeout: Duration,
    effect: Effect,
    attempt: impl Fn(&'a str, Duration, Duration) -> F,
) -> Result<T> {
    let writes = effect == Effect::Write;
    let deadline = Instant::now() + timeout;
    let mut reply = None;
    let mut failures = Vec::new();
    let mut is_slow = false;
    for (at, endpoint) in endpoints.iter().enumerate() {
        let started = Instant::now();
        let remaining = deadline.saturating_duration_since(started);
        let is_last = at + 1 == endpoints.len();
        let share = if is_last { remaining } else { remaining / 2 };
        // A write cannot fail over once it is sent, so it may use all the remaining time.
        let reply_timeout = if writes { remaining } else { share };
        let error = match attempt(endpoint, share.min(CONNECT_TIMEOUT), reply_timeout).await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        match error.kind {
            FailureKind::Unavailable => reply = Some(Failure::new(Exit::NoQuorum, error)),
            // Nodes differ in their clients, and while a password is being changed.
            FailureKind::WrongPassword | FailureKind::ClientLimit => {
                reply = reply.or(Some(Failure::error(error)));
            }
            _ if error.is_reply() => return Err(Failure::error(error)),
            FailureKind::TimedOut | FailureKind::Disconnected if writes => {
                return Err(Failure::error(format!("{error}; the command may have been executed")));
            }
            FailureKind::TimedOut => {
                is_slow = true;
                failures
                    .push(format!("{} did not answer within {reply_timeout:.1?}", protocol.redact(endpoint)));
            }
            _ => failures.push(error.to_string()),
        }
        if writes && deadline.saturating_duration_since(Instant::now()) < started.elapsed() {
            // Too little time is left for the next endpoint to give a definite answer.
            break;
        }
    }
    if let Some(failure) = reply {
        return Err(failure);
    }
    let failures = failures.join("; ");
    Err(Failure::error(if is_slow {
        format!("{failures}; the command may still be running; to wait longer, raise --timeout")
    } else {
        format!("no endpoint answers ({failures}); is the cluster running? see --endpoints")
    }))
}
