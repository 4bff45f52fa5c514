//! What the user implements.

use std::{path::Path, time::SystemTime};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    fault::{Error, Fault},
    import::Import,
    transaction::Transaction,
    view::View,
};

/// A service whose state is a set of [tables](super::Table) in a key-value engine.
///
/// The functions have no `self`: the tables are the whole state. They run on threads that may block.
pub trait KvService: 'static {
    /// A replicated change.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command that succeeds.
    type Reply: Serialize + DeserializeOwned;
    /// Why the service rejects a command.
    type Rejection: Serialize + DeserializeOwned;
    /// A read.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// See [`Service::VERSION`](paxos::typed::Service::VERSION).
    const VERSION: u32 = 1;

    /// See [`Service::FEED_BYTES`](paxos::typed::Service::FEED_BYTES).
    const FEED_BYTES: usize = 0;

    /// See [`Service::FEED_FILTER`](paxos::typed::Service::FEED_FILTER).
    const FEED_FILTER: paxos::typed::FeedFilter<Self::Command> = None;

    /// Executes a command. An error rolls it back, and becomes its reply.
    ///
    /// It runs on every replica, and may run again after a crash. It must depend on nothing but `command` and the tables.
    fn apply(transaction: &mut Transaction, command: Self::Command) -> Outcome<Self>;

    /// Answers a query, in parallel with commands and other queries.
    fn query(view: &View, query: Self::Query) -> Result<Self::Answer, Fault>;

    /// See [`TypedStateMachine::timer`](paxos::typed::TypedStateMachine::timer). It usually reads the first entry of a table whose
    /// keys begin with a time.
    fn timer(view: &View) -> Result<Option<(SystemTime, Self::Command)>, Fault> {
        let _ = view;
        Ok(None)
    }

    /// See [`Service::version_of`](paxos::typed::Service::version_of).
    fn version_of(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`Service::topic`](paxos::typed::Service::topic).
    fn topic(query: &Self::Query) -> Option<String> {
        let _ = query;
        None
    }

    /// Adjusts a state that was restored from a backup or an archive, for example by raising the counters that clients have seen
    /// since. It runs once, on one node, before the new cluster serves, so it need not be deterministic.
    /// [`now`](paxos::service::now) is that node's clock, or the time of the backup if that is later. Keep it short.
    fn restored(transaction: &mut Transaction) -> Result<(), Fault> {
        let _ = transaction;
        Ok(())
    }

    /// Reads an unreplicated database of any kind, for `serve --import PATH`. It runs once, on one node.
    fn import(source: &Path, into: &mut Import<'_>) -> Result<(), Box<dyn std::error::Error>> {
        let _ = (source, into);
        Err("this service does not implement `KvService::import`; use --restore for a backup".into())
    }
}

/// What the caller of a command receives.
pub type Outcome<S> = Result<<S as KvService>::Reply, Error<<S as KvService>::Rejection>>;
