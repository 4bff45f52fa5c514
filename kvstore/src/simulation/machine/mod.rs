//! A simulated machine, and the processes that run on it.

mod disk;
mod platform;
mod process;
mod stores;

pub(super) use self::{
    disk::{Disk, Space},
    process::{Machine, Process, START},
};
