//! What a command runs in: its context, the cost table, events, and the declaration of an operation.

pub(crate) mod context;
pub(crate) mod cost;
pub(crate) mod events;
pub(crate) mod operation;

pub(crate) use self::{
    context::Context,
    cost::Price,
    events::{Classes, Event, EventBuffer},
    operation::{
        Dispatch, Handler, KeyAccess, Operation, Timeout, operations, reads, reads_nested, writes,
        writes_nested,
    },
};
