//! The tokio driver, which runs replicas on real storage, a real network and a real clock.
//!
//! A [`Node`] owns one transport and one store, which runs on its own thread. Each of its groups has a
//! [`Replica`](crate::core::Replica) and a [`StateMachine`](crate::StateMachine), and runs in a worker's
//! event loop. The loop never waits for the store, the network or a caller, so a slow disk does not stop
//! heartbeats.
//!
//! The state machine also runs in the event loop, unless it is slow
//! (`paxos/book/library/large.md#slow-commands-and-queries`). The groups share one worker per thread of the runtime.
//!
//! # The life of a write
//!
//! 1. [`Group::propose`] checks with [`admission`] control that the group has capacity, and
//!    [submits](shared::Shared::submit) the command to the group's [`worker`].
//! 2. The worker starts an iteration with all pending input. The group's [`driver`]
//!    passes the command to its [host](crate::host), which makes all of the group's decisions.
//! 3. The host [emits](crate::host::Host::flush) the replica's outputs: an `Accept` for the peers, and a
//!    [write](storage::Write), which carries the messages to send once it is durable.
//! 4. The worker sends the messages of all groups and passes their writes to the [`storage`] thread.
//! 5. That thread makes all pending writes durable with one sync. On a follower it then sends the
//!    acknowledgement itself. A leader is [woken](durable::Durable) if its own vote completes the quorum.
//! 6. The followers' acknowledgements arrive through the [`router`] as [events](event::Event) of a later
//!    iteration. Once the replica has a quorum, the command is chosen and queued for the state machine.
//! 7. At the [end of the iteration](crate::host::Host::work) the machine applies the command, and the caller
//!    gets the [reply](request::Reply::send).

// The walkthrough above links to private items. Rustdoc still checks that they exist.
#![allow(rustdoc::private_intra_doc_links)]

mod admission;
mod awaiting;
mod builder;
mod catching_up;
mod changing;
mod clock;
mod cluster_clock;
mod config;
mod deadlines;
mod discovery;
mod divergence;
mod driver;
mod durable;
mod duties;
mod environment;
mod error;
mod event;
mod exchange;
mod executable;
pub(crate) mod ext;
mod files;
mod findings;
mod gossip;
mod group;
mod halt;
mod inbox;
mod leading;
mod liveness;
mod load;
mod log_request;
mod maintenance;
mod old_peers;
mod origin;
mod outbox;
mod prometheus;
mod relaying;
mod removing;
mod request;
pub(crate) mod results;
mod router;
mod running;
mod schedule;
mod scrub;
mod serial;
mod shared;
mod skipping;
mod slow;
mod starting;
mod storage;
pub(crate) mod subscription;
mod suspension;
mod throttle;
mod timekeeper;
mod tombstones;
mod trace;
mod watchdog;
mod worker;
mod yields;

pub use self::{
    builder::NodeBuilder,
    cluster_clock::ClusterClock,
    config::Config,
    discovery::Discovery,
    divergence::{Differences, DivergenceError},
    error::NodeError,
    group::Group,
    liveness::{PeerEvent, PeerHealth},
    log_request::SubscribeError,
    origin::trust_copy,
    request::Answers,
    running::Node,
    skipping::SkipError,
    subscription::{AppliedEntry, Subscription},
};
pub(crate) use self::{cluster_clock::Moment, liveness::Liveness};
pub use crate::host::{
    Condition, DigestComparison, GroupStatus, InSync, Obstacle, Read,
    poison::{Poison, PoisonState},
};
pub use crate::{cluster::identity::Stranger, recovery::fence::Fence};
