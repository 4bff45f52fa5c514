//! HTTP for operators and their tools: the web page at `/`, and `/livez`, `/readyz`, `/metrics`, `/status`
//! and `/cluster`.

mod connections;
mod login;
mod overview;
mod routes;
mod site;
mod slow_log;

pub use self::connections::MAX_CONNECTIONS;
pub(crate) use self::{connections::serve, site::Site};
