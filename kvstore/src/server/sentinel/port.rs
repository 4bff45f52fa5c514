//! The optional Sentinel port, for clients that check whether they are talking to a Sentinel.

use crate::server::{Session, commands::Row};

/// The commands of Redis Sentinel that clients use.
const COMMANDS: [&str; 14] = [
    "auth",
    "client",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "sentinel",
    "subscribe",
    "unsubscribe",
];

/// The port to which a client has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Port {
    /// Serves all commands, `SENTINEL` included.
    Data,
    /// Reports `redis_mode:sentinel`, and serves no data.
    Sentinel,
}

/// The error for a command that the client's port does not serve.
pub(in crate::server) fn refusal(session: &Session, row: &Row) -> Option<String> {
    (session.port == Port::Sentinel && !COMMANDS.contains(&row.name)).then(|| {
        format!(
            "ERR unknown command '{}' on the Sentinel port; send it to the address that SENTINEL \
             GET-MASTER-ADDR-BY-NAME returns",
            row.name
        )
    })
}
