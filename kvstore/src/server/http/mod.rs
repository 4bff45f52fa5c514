//! HTTP for operators and their tools: the web page at `/`, and `/livez`, `/readyz`, `/metrics`, `/status` and
//! `/cluster`.

mod connections;
mod routes;

pub use self::connections::MAX_CONNECTIONS;
pub(crate) use self::routes::serve;
