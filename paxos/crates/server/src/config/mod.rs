//! The settings of a node, and their validation.

mod automatic;
mod duration;
mod node;
mod server;

pub use self::{automatic::Automatic, duration::duration, node::NodeConfig, server::Config};
pub(crate) use self::{
    automatic::MAX_INITIAL_MEMBERS,
    duration::{is_bare, is_doubtful_retention, retention},
    node::{require_tcp, storage_engine},
    server::{DEFAULT_HTTP, DEFAULT_LISTEN},
};
