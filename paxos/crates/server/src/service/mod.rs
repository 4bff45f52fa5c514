//! The [`Application`](crate::node::Application) behind the constructors of [`Server`](crate::Server): one state
//! machine in group 1, or shards in the groups 1 to N and their placement map in group 0.

mod application;
mod backups;
pub(crate) mod directory;
mod host;
mod replay;
mod rescue;
mod running;
mod salvage;
mod set_aside;
pub(crate) mod state;

pub(crate) use self::{application::Service, backups::Backups};
