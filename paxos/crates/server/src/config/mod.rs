//! The settings of a node, and their validation.

mod admission;
mod automatic;
mod exposure;
mod node;
mod server;

pub(crate) use self::{
    admission::check_mounted_routes,
    automatic::MAX_INITIAL_MEMBERS,
    exposure::{PeerPort, Review},
    node::{require_tcp, storage_engine},
    server::{DEFAULT_CLIENT_MEMORY_MIB, DEFAULT_HTTP, DEFAULT_LISTEN},
};
pub use self::{automatic::Automatic, exposure::Exposure, node::NodeConfig, server::Config};
