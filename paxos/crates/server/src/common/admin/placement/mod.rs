//! The administration of a sharded cluster, whose first group is on every node and holds the placement map.

mod change;
mod client;
mod report;

pub use self::{
    change::{PlacementChange, Sharding},
    report::{GroupPlacement, NodePlacement, PlacementReport},
};
pub(super) use self::{
    change::{execute, restrict},
    report::{NO_MAJORITY, alarms},
};
