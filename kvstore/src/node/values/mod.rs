//! The life cycle of the value store: opening it, turning it on and off, reclaiming space, and repair.
//!
//! A damaged store is replaced as a whole, because the engine cannot be trusted to compact a corrupt file.
//! The node restarts, sets the store aside, and starts with an empty one. Its groups then fetch snapshots
//! from other nodes, as they do whenever their state is lost.

mod maintenance;
mod startup;

pub(super) use self::{
    maintenance::Maintenance,
    startup::{Machines, convert, open_machines, with_scratch_cache},
};
