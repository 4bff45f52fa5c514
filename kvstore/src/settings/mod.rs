//! The configuration of a node's server: its startup options, and the settings of `CONFIG`.

pub(crate) mod cgroup;
mod format;
mod keyspace_events;
mod options;
mod push_limits;
pub(crate) mod size;
mod startup;
mod table;
mod tuned;
mod tuning;

pub use self::{
    keyspace_events::KeyspaceEvents,
    options::{AccessOptions, BufferLimits, ClusterMode, Options, QuotaLimits, UpgradeOptions},
    startup::{Route, Shutdown},
};
pub(crate) use self::{
    options::max_memory_within,
    push_limits::PushLimits,
    startup::Settings,
    table::{Effect, Setting},
    tuned::Tuned,
    tuning::Tuning,
};
