//! The Redis and HTTP front end. A command goes from `listener` through `connection` and `pipeline` either to
//! the coordinator or, if this node answers it, to one of the `handlers`.

mod budget;
mod checks;
mod connection;
mod context;
mod handlers;
#[cfg(test)]
mod hot_path;
pub(crate) mod http;
mod instance;
mod listener;
pub(crate) mod loading;
mod pause;
mod pipeline;
mod reserve;
mod retry;
mod role;
mod sentinel;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
mod transaction;

#[cfg(test)]
pub(crate) use self::handlers::catalog;
pub(crate) use self::{
    handlers::TABLE,
    instance::Server,
    listener::{Ports, serve as serve_clients},
    reserve::RESERVED_CONNECTIONS,
};
