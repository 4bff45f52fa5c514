//! The error replies of the server.

use kvstore_engine::CommandError;

/// Why a request failed. `Display` gives the error reply, and only the connection formats it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// An error that the engine defines, such as a syntax error.
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("ERR {0}")]
    Invalid(String),
    /// Not executed. Some clients retry their whole pipeline after this error.
    #[error("LOADING {0}")]
    Loading(String),
    /// Like `Loading`, but for cluster clients.
    #[error("CLUSTERDOWN {0}")]
    ClusterDown(String),
    /// Replaces `Loading` and `ClusterDown` where a retry of the pipeline would repeat a write.
    #[error("UNAVAILABLE {0}")]
    Unavailable(String),
    #[error("BUSY {0}")]
    Busy(String),
    /// The only error after which the command may have been executed.
    #[error("UNKNOWN {0}")]
    Unknown(&'static str),
    #[error("MOVED {slot} {address}")]
    Moved { slot: u16, address: String },
    #[error("CROSSSLOT Keys in request don't hash to the same group")]
    CrossSlot,
    #[error("OOM command not allowed when used memory > 'maxmemory': {0}")]
    OutOfMemory(String),
    #[error("MISCONF {0}")]
    DiskFull(String),
    #[error("NOGOODSLAVE No suitable replica to promote")]
    NoGoodReplica,
    #[error("NOAUTH {0}")]
    NoAuth(&'static str),
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error("NOPERM {0}")]
    NoPermission(String),
    #[error(
        "DENIED this node runs in protected mode and the default user has no password, so only local clients are \
         accepted. Set a password from the node's own machine (ACL SETUSER default '>secret'), or start the nodes \
         with --allow-unauthenticated-access and without --protected-mode"
    )]
    ProtectedMode,
    #[error("EXECABORT Transaction discarded because {0}")]
    ExecAbort(String),
    #[error("UNBLOCKED client unblocked via CLIENT UNBLOCK")]
    Unblocked,
    #[error("NOPROTO unsupported protocol version")]
    NoProtocol,
    #[error("NOTBUSY No scripts in execution right now.")]
    NotBusy,
    #[error("NOQUORUM {0}")]
    NoQuorum(String),
}

/// Formats a [`RequestError::Invalid`].
macro_rules! invalid {
    ($($format:tt)+) => { $crate::coordinator::RequestError::Invalid(format!($($format)+)) };
}
pub(crate) use invalid;

impl RequestError {
    pub(crate) fn wrong_arity(command: &str) -> Self {
        Self::Invalid(format!("wrong number of arguments for '{command}' command"))
    }

    pub(crate) const fn may_have_executed(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }

    /// The reason, if this error makes clients retry their whole pipeline.
    pub(crate) fn retry_reason(&self) -> Option<&str> {
        match self {
            Self::Loading(reason) | Self::ClusterDown(reason) => Some(reason),
            _ => None,
        }
    }
}
