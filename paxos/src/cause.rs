//! The cause of a failed request.

use alloc::{boxed::Box, format, string::String};
use core::{fmt, ops::Deref};

/// Why a service is unavailable; see `service::Error::unavailable_cause`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum UnavailableCause {
    /// Requests arrive faster than the service executes them. Send fewer.
    Overloaded,
    /// The group had no leader during the request, usually because a majority of its voters is down or cut off.
    NoLeader,
    /// The group had a leader, but the request missed its deadline, for example because the replica lags.
    TimedOut,
    /// The query could not start in time, because other queries occupied the replica's readers.
    ReadersBusy,
    /// The replica's state is wrong or damaged, and awaits a repair. Use another node.
    Withheld,
    /// The replica is on standby during an upgrade. Use another node.
    Standby,
    /// The replica waits for something local, such as free space. Use another node.
    Waiting,
    /// The replica has paused before a poison command, which an operator must skip.
    Paused,
    /// The replica has halted, or its node is shutting down. Use another node.
    Stopped,
    /// The node is leaving the group, or has left it. Use another node.
    Removed,
    /// No node accepts the connection of a remote handle.
    Unreachable,
    /// The table of idempotency keys is full. A new key is accepted once others have expired.
    TooManyKeys,
    /// Any other cause, or a node that reports none.
    Other,
}

/// What a [`Reason`] says to a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    /// The request may succeed later, or on another node.
    Unavailable(UnavailableCause),
    /// A query has failed through a fault of the service.
    Internal,
    /// The idempotency key of a command names another one.
    KeyReused,
}

/// Nodes send these names to remote clients, so never change one.
const NAMES: [(Code, &str); 15] = [
    (Code::Unavailable(UnavailableCause::Overloaded), "overloaded"),
    (Code::Unavailable(UnavailableCause::NoLeader), "no-leader"),
    (Code::Unavailable(UnavailableCause::TimedOut), "timed-out"),
    (Code::Unavailable(UnavailableCause::ReadersBusy), "readers-busy"),
    (Code::Unavailable(UnavailableCause::Withheld), "withheld"),
    (Code::Unavailable(UnavailableCause::Standby), "standby"),
    (Code::Unavailable(UnavailableCause::Waiting), "waiting"),
    (Code::Unavailable(UnavailableCause::Paused), "paused"),
    (Code::Unavailable(UnavailableCause::Stopped), "stopped"),
    (Code::Unavailable(UnavailableCause::Removed), "removed"),
    (Code::Unavailable(UnavailableCause::Unreachable), "unreachable"),
    (Code::Unavailable(UnavailableCause::TooManyKeys), "too-many-keys"),
    (Code::Unavailable(UnavailableCause::Other), "other"),
    (Code::Internal, "internal"),
    (Code::KeyReused, "key-reused"),
];

/// Why a request failed: a text for people, and possibly a cause for programs.
///
/// It displays as its text, and dereferences to it. A reason that is converted from a string has no cause, whatever the string
/// says. To send one over a protocol of your own, send its [`code`](Self::code) as well:
///
/// ```
/// use paxos::{Reason, service::UnavailableCause};
///
/// let sent = Reason::unavailable(UnavailableCause::Standby, "it awaits an upgrade");
/// assert_eq!(Reason::from_code(sent.code(), sent.to_string()), sent);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    pub(crate) cause: Option<Code>,
    /// With a `String`, the result of every proposal would be larger.
    text: Box<str>,
}

impl Reason {
    pub(crate) fn new(cause: Option<Code>, text: impl Into<String>) -> Self {
        Self { cause, text: text.into().into() }
    }

    /// The request may succeed later, or on another node.
    pub fn unavailable(cause: UnavailableCause, text: impl Into<String>) -> Self {
        Self::new(Some(Code::Unavailable(cause)), text)
    }

    /// The reason with this [`code`](Self::code) and text. It has no cause if this release does not know the code.
    pub fn from_code(code: Option<&str>, text: impl Into<String>) -> Self {
        let known = NAMES.iter().find(|(_, name)| Some(*name) == code);
        Self::new(known.map(|(cause, _)| *cause), text)
    }

    /// The name of the cause, such as `no-leader`. It is the same in every release.
    pub fn code(&self) -> Option<&'static str> {
        NAMES.iter().find(|(cause, _)| Some(*cause) == self.cause).map(|(_, name)| *name)
    }

    /// The cause, if it is one of an [unavailability](Self::unavailable).
    pub const fn unavailable_cause(&self) -> Option<UnavailableCause> {
        match self.cause {
            Some(Code::Unavailable(cause)) => Some(cause),
            Some(Code::Internal | Code::KeyReused) | None => None,
        }
    }

    /// Puts `context` and a colon in front of the text, and keeps the cause.
    #[must_use]
    pub fn context(self, context: impl fmt::Display) -> Self {
        Self::new(self.cause, format!("{context}: {self}"))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self::new(None, text)
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        Self::new(None, text)
    }
}

impl From<Reason> for String {
    fn from(reason: Reason) -> Self {
        reason.text.into()
    }
}
