//! What `kvstore` adds to the operators' HTTP port.

mod operators;
mod slow_log;

pub(crate) use paxos_server::internal::MAX_HTTP_CONNECTIONS as MAX_CONNECTIONS;

pub(crate) use self::operators::Operators;
