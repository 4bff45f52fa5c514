//! The cause of a failed request, and its code in the text of an error.
//!
//! The variants `Unavailable`, `Rejected`, `Stopped`, `Failed` and `Unreachable` have only a `String`, and programs match
//! them. So the cause travels at the end of that string. Only this module writes and reads it, and `Display` omits it.
//!
//! ```text
//! string = text [" [paxos:" name "]"]
//! ```
//!
//! Only the last code counts. Text that may quote a client must pass through [`write()`], which appends a neutral code if
//! the text ends in an imitation.

use alloc::string::String;

const OPEN: &str = " [paxos:";
const CLOSE: &str = "]";
const NEUTRAL: &str = "none";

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

/// What the string of an error says to a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The request may succeed later, or on another node.
    Unavailable(UnavailableCause),
    /// A query has failed through a fault of the service.
    Internal,
}

/// Nodes send these names to remote clients, so never change one.
const NAMES: [(Code, &str); 14] = [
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
];

impl Code {
    /// Its name in a string, and on the network.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(code, _)| *code == self).map_or(NEUTRAL, |(_, name)| name)
    }

    /// `None` for a name that this release does not know.
    pub fn named(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(code, _)| *code)
    }
}

/// The string from which [`read`] returns exactly `code` and `text`. Without a code, that is usually `text` itself.
pub fn write(code: Option<Code>, text: impl Into<String>) -> String {
    let text = text.into();
    if code.is_none() && split(&text).is_none() {
        return text;
    }
    text + OPEN + code.map_or(NEUTRAL, Code::name) + CLOSE
}

/// [`write()`] for the cause of an unavailability.
pub fn unavailable(cause: UnavailableCause, text: impl Into<String>) -> String {
    write(Some(Code::Unavailable(cause)), text)
}

/// The code and the text of an error's string.
pub fn read(string: &str) -> (Option<Code>, &str) {
    split(string).unwrap_or((None, string))
}

/// The string of an error without its code.
pub fn text(string: &str) -> &str {
    read(string).1
}

fn split(string: &str) -> Option<(Option<Code>, &str)> {
    let (text, name) = string.strip_suffix(CLOSE)?.rsplit_once(OPEN)?;
    let code = Code::named(name);
    (code.is_some() || name == NEUTRAL).then_some((code, text))
}
