//! Sharded services. Group 0 holds the placement map on every node, and groups 1 to N are the shards.

mod host;
mod restore;
mod shards;
mod state;

pub use self::shards::Shards;
pub(crate) use self::{
    restore::check_source,
    shards::Dialer,
    state::{HOME, Parts, Sharded},
};
