//! The execution environment: the command context, the cost table, events, and operation declarations.

mod allowance;
pub(crate) mod context;
pub(crate) mod cost;
pub(crate) mod events;
pub(crate) mod lookups;
pub(crate) mod operation;
pub(crate) mod script_log;

pub(crate) use self::{
    allowance::Allowance,
    context::Context,
    cost::Price,
    events::{Classes, Event, EventBuffer},
    lookups::LookupCounters,
    operation::{
        Dispatch, Handler, KeyAccess, Loads, Operation, Timeout, operations, reads, reads_nested, writes,
        writes_nested,
    },
    script_log::ScriptLog,
};
