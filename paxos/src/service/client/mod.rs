//! What the callers of a service use, in a node or in another process.

pub(crate) mod endpoint;
pub(crate) mod feed;
pub(crate) mod handle;
pub(crate) mod leader_history;
pub(crate) mod pipeline;
pub(crate) mod queries;
pub(crate) mod session;
pub(crate) mod watch;
