//! What a client has said with `CLIENT TRACKING`.

/// How a client has its keys tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct Choice {
    pub(in crate::server) mode: Mode,
    /// The client that is told instead.
    pub(in crate::server) redirect: Option<u64>,
    /// If it is not to be told of what it writes itself: the number that its commands carry for that, like no other's.
    pub(in crate::server) no_loop: Option<u64>,
    /// `CLIENT CACHING` has just been said: the next command is an exception.
    pub(in crate::server) is_exception: bool,
}

/// Which keys are tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server) enum Mode {
    /// Those that the client reads.
    #[default]
    Read,
    /// The same, but only behind `CLIENT CACHING YES`.
    OptIn,
    /// The same, except behind `CLIENT CACHING NO`.
    OptOut,
    /// All that begin with the client's prefixes, whether it reads them or not.
    Broadcast,
}

impl Choice {
    /// As Redis shows it: 0 if the client is told itself, -1 if nothing is tracked for it.
    pub(in crate::server) fn redirect_shown(tracking: Option<Self>) -> i64 {
        tracking.map_or(-1, |choice| choice.redirect.unwrap_or_default() as i64)
    }
    /// Whether the client may keep what its present command reads.
    pub(in crate::server) const fn keeps_reads(self) -> bool {
        match self.mode {
            Mode::Read => true,
            Mode::OptIn => self.is_exception,
            Mode::OptOut => !self.is_exception,
            Mode::Broadcast => false,
        }
    }
}
