//! What the pool gives to the protocol that serves one connection.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use paxos_transports::internal::Ticket;
use tokio::sync::oneshot;

use super::{budget::Clients, site::Site};
pub(super) use crate::net::pool::CLOSE_TIMEOUT;

/// How long a connection may stay open without a request.
pub(super) const MAX_IDLE: Duration = Duration::from_mins(2);

/// It also bounds the buffers of an HTTP/1.1 connection.
pub(super) const MAX_HEADER_BYTES: u32 = 64 << 10;

pub(super) struct Session {
    pub(super) peer: SocketAddr,
    pub(super) site: Arc<Site>,
    pub(super) clients: Arc<Clients>,
    /// Protected while a complete request or message is being answered.
    pub(super) ticket: Ticket,
    /// Receives the time within which to close gracefully. If it is dropped, that is [`CLOSE_TIMEOUT`].
    pub(super) closer: oneshot::Receiver<Duration>,
    /// That time if the connection closes for a reason of its own.
    #[cfg_attr(not(feature = "http2"), expect(dead_code))]
    pub(super) drain: Duration,
}
