//! HTTP for operators and their tools: probes, metrics and the web page.

mod body;
mod connections;
mod login;
mod responses;
mod site;

pub use self::{connections::MAX_CONNECTIONS, site::PoolEvent};
pub(crate) use self::{
    connections::{Limits, acceptor, serve},
    login::require_password,
    responses::{has_flag, livez, metrics, overview, page, readyz},
    site::Site,
};
