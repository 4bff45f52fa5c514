//! The outcomes of proposals, and which of them are retried.

use std::time::Duration;

use bytes::Bytes;
use paxos::{ProposeError, sessions::Answer};

/// The delay before the first retry; it doubles with each further one.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(5);

/// Why a write has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteError {
    Proposal(ProposeError),
    /// The command was executed, but its reply is no longer cached.
    ReplyLost,
    /// The command was not executed: the group's state machine does not understand it.
    Incompatible,
}

impl WriteError {
    /// Whether the command was certainly not executed, and never will be.
    pub(crate) const fn is_definite(&self) -> bool {
        match self {
            Self::Proposal(error) => error.is_definite(),
            Self::ReplyLost => false,
            Self::Incompatible => true,
        }
    }

    /// Whether the command was not executed because the group is overloaded or has no leader.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self, Self::Proposal(ProposeError::Expired | ProposeError::Overloaded { .. }))
    }
}

pub(super) type WriteResult = Result<Bytes, WriteError>;

/// The outcome of one attempt to execute a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Final(WriteResult),
    /// Not executed; a retry is possible after this delay.
    Rejected(Duration),
    /// Not executed, because the session has expired.
    SessionExpired,
    /// It may have been executed, or may still be.
    Unknown,
}

impl Attempt {
    pub(super) fn of(outcome: Result<Bytes, ProposeError>) -> Self {
        let bytes = match outcome {
            Ok(bytes) if Answer::is_skipped(&bytes) => {
                return Self::Final(Err(WriteError::Proposal(ProposeError::Skipped)));
            }
            Ok(bytes) => bytes,
            Err(ProposeError::Overloaded { retry_after }) => return Self::Rejected(retry_after),
            Err(ProposeError::Unknown) => return Self::Unknown,
            Err(error) => return Self::Final(Err(WriteError::Proposal(error))),
        };
        match Answer::decode(&bytes) {
            Some(Answer::Reply(reply)) => Self::Final(Ok(reply)),
            Some(Answer::ReplyDropped) => Self::Final(Err(WriteError::ReplyLost)),
            Some(Answer::Expired) => Self::SessionExpired,
            Some(Answer::BeyondWindow { .. }) => Self::Rejected(INITIAL_BACKOFF),
            Some(Answer::Stale) => Self::Final(Err(WriteError::Proposal(ProposeError::Unknown))),
            _ => Self::Final(Err(WriteError::Incompatible)),
        }
    }

    /// The command's result if this is its last attempt. `maybe_executed` means that an earlier attempt's
    /// outcome is unknown.
    pub(super) fn into_result(self, maybe_executed: bool) -> WriteResult {
        Err(WriteError::Proposal(match self {
            // The session rules out that any attempt was executed.
            Self::Final(Err(WriteError::Proposal(ProposeError::Skipped))) => ProposeError::Skipped,
            Self::Final(Err(WriteError::Proposal(_))) | Self::Rejected(_) | Self::SessionExpired
                if maybe_executed =>
            {
                ProposeError::Unknown
            }
            Self::Final(result) => return result,
            Self::Rejected(retry_after) => ProposeError::Overloaded { retry_after },
            Self::SessionExpired => ProposeError::Expired,
            Self::Unknown => ProposeError::Unknown,
        }))
    }
}

/// The positions of the commands of a batch to retry, and the delay that an overloaded group has asked for;
/// `None` if there are none. Marks the commands that may have been executed in `maybe_executed`.
///
/// To preserve the order, a rejected command is retried only if no later one can have been executed. A
/// command with an unknown outcome is always retried: a node's proposals are chosen in order and without
/// gaps, so if a later command was executed, this one was too.
pub(super) fn retries(
    attempts: &[Attempt],
    maybe_executed: &mut [bool],
) -> Option<(Vec<usize>, Option<Duration>)> {
    let mut rejected_from = 0;
    for (at, (attempt, maybe_executed)) in attempts.iter().zip(&mut *maybe_executed).enumerate() {
        *maybe_executed |= *attempt == Attempt::Unknown;
        if *maybe_executed || matches!(attempt, Attempt::Final(_)) {
            rejected_from = at + 1;
        }
    }
    let mut positions = Vec::new();
    let mut delay = None;
    for (at, attempt) in attempts.iter().enumerate() {
        match attempt {
            Attempt::Unknown => {}
            // An earlier attempt may have been executed in the expired session.
            Attempt::SessionExpired if maybe_executed[at] => continue,
            Attempt::Rejected(retry_after) if at >= rejected_from || maybe_executed[at] => {
                delay = Some((*retry_after).max(Duration::from_millis(1)));
            }
            Attempt::SessionExpired if at >= rejected_from => {}
            _ => continue,
        }
        positions.push(at);
    }
    (!positions.is_empty()).then_some((positions, delay))
}

/// Marks as unknown the commands that may have been executed and have only run out of time. Returns whether there are any.
pub(super) fn reopen_timed_out(attempts: &mut [Attempt], maybe_executed: &[bool]) -> bool {
    let mut is_any = false;
    for (attempt, _) in attempts.iter_mut().zip(maybe_executed).filter(|(_, maybe)| **maybe) {
        if let Attempt::Unknown
        | Attempt::Rejected(_)
        | Attempt::Final(Err(WriteError::Proposal(ProposeError::Expired))) = attempt
        {
            *attempt = Attempt::Unknown;
            is_any = true;
        }
    }
    is_any
}
