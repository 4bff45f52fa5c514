//! What `EXEC` learns about a watched key.

use std::fmt;

use kvstore_resp::number;

/// The state of a key when `WATCH` ran. It is displayed as an operand of `EXEC`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    /// The key's own revision, or 0 if it was missing. Used before cluster version 9, and blind to a key that is
    /// created and removed again.
    Revision(u64),
    /// The key existed at this revision of its group.
    Present(u64),
    /// The key was missing at this revision of its group.
    Missing(u64),
}

impl Watch {
    pub(crate) fn parse(operand: &[u8]) -> Option<Self> {
        let revision = |digits| u64::try_from(number::integer(digits)?).ok();
        match operand {
            [b'p', digits @ ..] => revision(digits).map(Self::Present),
            [b'm', digits @ ..] => revision(digits).map(Self::Missing),
            digits => revision(digits).map(Self::Revision),
        }
    }
}

impl fmt::Display for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => write!(f, "{revision}"),
            Self::Present(since) => write!(f, "p{since}"),
            Self::Missing(since) => write!(f, "m{since}"),
        }
    }
}
