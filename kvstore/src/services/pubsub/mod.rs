//! Pub/Sub.
//!
//! A client's message goes to this node's subscribers at once, and to the other nodes as a broadcast that
//! bypasses the log. Messages from scripts and keyspace notifications are delivered by each node when it applies
//! the command.

mod broadcast;
mod subscribers;

pub(crate) use self::subscribers::PubSub;
