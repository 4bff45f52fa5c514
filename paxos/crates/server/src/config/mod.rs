//! The settings of a node, and their validation.

mod automatic;
mod exposure;
mod node;
mod server;

pub use self::{automatic::Automatic, exposure::Exposure, node::NodeConfig, server::Config};
pub(crate) use self::{
    automatic::MAX_INITIAL_MEMBERS,
    exposure::Review,
    node::{require_tcp, storage_engine},
    server::{DEFAULT_HTTP, DEFAULT_LISTEN},
};
