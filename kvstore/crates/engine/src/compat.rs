//! The part of the API of `kvstore` 0.2.0 that has to be defined in this crate: former method names and their
//! supporting code. Nothing else in this crate uses this module.

#![allow(deprecated, missing_docs)]

use bytes::BytesMut;
use paxos::{
    ReadError, Slot, StateMachine,
    node::{Group, Read},
    sessions::Sessions,
};

use crate::{
    CommandError, Keys, Keyspace, Machine, Operation, Record, Store,
    codec::{Header, Operands},
    dispatch::dispatcher::Dispatcher,
    events::{Classes, Feed},
    exec::{context::Context, operation::Handler},
    spec::keys::Positions,
};

#[deprecated = "clone `Machine::store` in `Group::inspect`"]
#[derive(Clone, Debug, Default)]
pub struct Copies(());

#[deprecated = "clone `Machine::store` in `Group::inspect`"]
#[derive(Debug)]
pub struct Copied {
    pub applied: Slot,
    pub state: Store,
}

impl Copies {
    pub async fn of(&self, group: &Group) -> Result<Copied, ReadError> {
        let copy = |machine: &Machine| Copied { applied: machine.applied(), state: machine.store().clone() };
        match group
            .inspect(Read::Linearizable, move |sessions: &Sessions<Machine>| copy(sessions.machine()))
            .await
        {
            // The group may run the machine without sessions.
            Err(ReadError::Failed { .. }) => group.inspect(Read::Linearizable, copy).await,
            copied => copied,
        }
    }
}

/// Calls the handler of `operation` directly, whatever the cluster version.
pub fn write(
    store: &mut Store,
    operation: &Operation,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Result<(), CommandError> {
    run(&mut Context::for_write(store, None, Header::default()), operation, operands, reply)
}

/// Like [`write()`], for an operation that only reads.
pub fn read(
    store: &Store,
    operation: &Operation,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Result<(), CommandError> {
    run(&mut Context::for_query(store, Header::default(), store.revision()), operation, operands, reply)
}

fn run(
    ctx: &mut Context<'_>,
    operation: &Operation,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Result<(), CommandError> {
    match operation.handler {
        Handler::Read(run) => run(ctx, operands, reply),
        Handler::Write(run) => run(ctx, operands, reply),
        Handler::Nested(run) => run(&Dispatcher, ctx, operands, reply),
    }
}

#[doc(hidden)]
impl Machine {
    #[deprecated = "use `with_feed`"]
    pub fn serving(_: Copies, feed: Feed) -> Self {
        Self::with_feed(feed)
    }

    #[deprecated = "use `with_store`"]
    pub fn holding(state: Store, applied: Slot) -> Self {
        Self::with_store(state, applied)
    }

    #[deprecated = "use `store`"]
    pub fn state(&self) -> &Store {
        self.store()
    }
}

#[doc(hidden)]
impl Feed {
    #[deprecated = "use `subscribe`"]
    pub fn want(&self, classes: Classes) {
        self.subscribe(classes);
    }
}

#[doc(hidden)]
impl Keyspace {
    #[deprecated = "use `expiring_keys`"]
    pub fn with_deadline(&self) -> u64 {
        self.expiring_keys()
    }

    #[deprecated = "use `set_with_expiry`"]
    pub fn set_until(&mut self, key: &[u8], value: &[u8], deadline: Option<u64>) {
        self.set_with_expiry(key, value, deadline);
    }

    #[deprecated = "use `insert_with_expiry`"]
    pub fn insert_until(&mut self, key: &[u8], value: &[u8], revision: u64, deadline: Option<u64>) {
        self.insert_with_expiry(key, value, revision, deadline);
    }
}

#[doc(hidden)]
impl Record {
    #[deprecated = "use `expires_at`"]
    pub fn deadline(&self) -> Option<u64> {
        self.expires_at()
    }

    #[deprecated = "use `is_expired`"]
    pub fn is_gone(&self, clock: u64) -> bool {
        self.is_expired(clock)
    }
}

#[doc(hidden)]
impl Keys {
    #[deprecated = "use `positions`"]
    pub fn places<'a>(self, len: usize, argument: impl Fn(usize) -> &'a [u8]) -> Positions {
        self.positions(len, argument)
    }
}
