//! What the tasks of a running node share. `node` and `cluster` update it, and `admin` reports it.

mod activity;
mod context;
mod observations;
mod sharding;

pub(crate) use self::{
    activity::Line,
    context::NodeContext,
    observations::{Endpoints, Observations},
    sharding::Sharding,
};
pub use self::{
    context::Stop,
    observations::{LeaderChange, Second},
};
