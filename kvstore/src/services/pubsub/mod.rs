//! Pub/Sub.
//!
//! A client's message goes to this node's subscribers at once, and to the other nodes as a broadcast that
//! bypasses the log. Messages from scripts and keyspace notifications are delivered by each node when it
//! applies the command.
//!
//! The `relay` slows publishers down to the speed of the peers. If a node misses messages all the same, it
//! finds out (`losses`) and disconnects the subscribers, so that they know.
//!
//! Each node also sends its subscriber count for every channel and pattern to its peers (`sharing`), and
//! stores the counts that it receives (`remote`). `PUBLISH` and `PUBSUB` can therefore report on the whole
//! cluster without asking another node. A script gets some of the counts in its log entry (`script_counts`).

mod broadcast;
mod local;
mod losses;
mod pattern;
mod relay;
mod remote;
mod script_counts;
mod sharing;
mod subscribers;

pub(crate) use self::{sharing::SUBSCRIPTIONS_REQUEST, subscribers::PubSub};
