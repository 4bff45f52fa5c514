//! The configuration of a node's server: fixed at startup, except for [`Tuning`].

mod keyspace_events;
mod options;
pub(crate) mod size;
mod startup;
mod tuning;

pub use self::{
    keyspace_events::KeyspaceEvents,
    options::{AccessOptions, BufferLimits, ClusterMode, Options, QuotaLimits, UpgradeOptions},
    startup::{Route, Settings, Shutdown},
    tuning::{Tuned, Tuning},
};
