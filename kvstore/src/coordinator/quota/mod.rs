//! Memory and disk quotas. While one is exceeded, commands that add data are rejected; reads and deletes
//! work. An eviction policy frees memory instead.

mod accesses;
mod disk;
mod evictor;
mod groups;
mod memory;
mod monitor;
mod state;

pub(super) use self::groups::{settle_limits, update_limit};
pub(crate) use self::{
    accesses::{HISTORY_REQUEST, export_accesses, receive_accesses},
    monitor::monitor_quota,
    state::Quota,
};
