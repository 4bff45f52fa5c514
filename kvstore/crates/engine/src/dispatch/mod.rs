//! The registry, the dispatcher, and the operations that execute other operations.

#![allow(clippy::unnecessary_wraps, reason = "all handlers have the same type")]

pub(crate) mod acl;
pub(crate) mod changes;
pub(crate) mod dispatcher;
mod entry;
pub(crate) mod import;
pub(crate) mod memory;
pub(crate) mod probe;
pub(crate) mod registry;
pub(crate) mod script;
pub(crate) mod transaction;

pub(crate) use self::{
    dispatcher::Dispatcher,
    entry::{answer_query, apply_entry},
    probe::{Ready, probe},
    registry::named,
    script::{
        eval::{EVAL, EVALSHA},
        fcall::FCALL,
    },
    transaction::{EXEC, EXEC_READ},
};
