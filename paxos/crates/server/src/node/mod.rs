//! The life of a node, and the two ways to extend it.
//!
//! | to | use |
//! |---|---|
//! | serve a protocol other than HTTP | [`Server::listen`](crate::Server::listen), with [`Ports`] |
//! | run your own state machines, in your own files | [`Server::application`](crate::Server::application), with an [`Application`] |
//!
//! `paxos/book/library/extending.md` describes both.

mod application;
mod commit_indexes;
mod consensus;
mod definition;
mod directory;
mod layout;
mod lifecycle;
mod monitor;
mod ports;
mod routes;
mod running;
mod sharding;
mod stages;
mod start;
mod witness;

pub use self::{
    application::Application,
    consensus::fit_to_disk,
    layout::Layout,
    lifecycle::Node,
    ports::{Clients, Port, Ports},
    routes::serve_operators,
    running::Running,
    sharding::ShardHost,
    stages::{Opening, Starting},
};
pub(crate) use self::{
    definition::{Definition, Extras},
    directory::clear,
    layout::Kind,
    routes::administration,
    witness::Witness,
};
pub use crate::http::{MAX_CONNECTIONS as MAX_HTTP_CONNECTIONS, PoolEvent};
