//! The HTTP ports: a service's routes, and the probes, metrics and web page for operators.

#[cfg_attr(not(feature = "http2"), expect(dead_code))]
mod budget;
mod connections;
mod ending;
#[cfg(feature = "http2")]
mod grpc;
mod http1;
#[cfg_attr(not(feature = "http2"), path = "no_http2.rs")]
mod http2;
mod login;
mod preface;
mod responses;
mod session;
mod site;
#[cfg(all(test, feature = "http2"))]
mod tests;

pub use self::connections::MAX_CONNECTIONS;
pub(crate) use self::{
    budget::Budget,
    connections::{Limits, serve},
    login::require_password,
    responses::{has_flag, livez, metrics, overview, page, readyz},
    site::Site,
};
pub use crate::net::pool::PoolEvent;
