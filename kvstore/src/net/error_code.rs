//! The first word of a Redis error reply: the only part that a client may act on.

/// Redis' error at `maxclients`, after `ERR`. It has no code of its own, so clients match the text, which cannot change.
pub(crate) const TOO_MANY_CLIENTS: &str = "max number of clients reached";

/// The prefix of an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorCode {
    /// `ERR`: the generic error.
    Generic,
    /// `NOAUTH`: the server requires a login.
    NoAuth,
    /// `WRONGPASS`: the user or the password is wrong.
    WrongPass,
    /// `NOPERM`: the user's ACL rules forbid the command.
    NoPerm,
    /// `MOVED`: another node serves the key.
    Moved,
    /// `ASK`: the key's hash slot is being migrated.
    Ask,
    /// `LOADING` and `CLUSTERDOWN`: the command was not executed, but may succeed on another node.
    Unavailable,
    /// `BUSY`, `TRYAGAIN`, `UNAVAILABLE` and `UNKNOWN`: an idempotent command may succeed if it is retried.
    Transient,
    /// Any other prefix.
    Other,
}

impl ErrorCode {
    /// Classifies the text of an error reply, given without the leading `-`.
    pub fn of(error: &str) -> Self {
        match error.split_ascii_whitespace().next().unwrap_or_default() {
            "ERR" => Self::Generic,
            "NOAUTH" => Self::NoAuth,
            "WRONGPASS" => Self::WrongPass,
            "NOPERM" => Self::NoPerm,
            "MOVED" => Self::Moved,
            "ASK" => Self::Ask,
            "LOADING" | "CLUSTERDOWN" => Self::Unavailable,
            "BUSY" | "TRYAGAIN" | "UNAVAILABLE" | "UNKNOWN" => Self::Transient,
            _ => Self::Other,
        }
    }
}
