//! HTTP for operators and their tools: probes, metrics and the web page.

mod connections;
mod login;
mod responses;
mod site;

pub(crate) use self::login::require_password;
pub use self::{
    connections::{Limits, MAX_CONNECTIONS, acceptor, serve},
    login::{challenge, credentials},
    responses::{livez, metrics, overview, page, readyz},
    site::{PoolEvent, Site},
};
