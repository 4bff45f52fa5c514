//! Memory and disk quotas. While one is exceeded, commands that add data are rejected; reads and deletes work.

mod disk;
mod monitor;
mod state;

pub(crate) use self::{disk::fit_log_to_disk, monitor::monitor_quota, state::Quota};
