//! HTTP for operators and their tools: the web page at `/`, and `/livez`, `/readyz`, `/metrics`, `/status`
//! and `/cluster`.

mod overview;
mod routes;
mod slow_log;

pub use paxos_server::common::http::MAX_CONNECTIONS;
pub(crate) use paxos_server::common::http::{Limits, Site, serve};

pub(crate) use self::routes::attach;
