//! `kvstore::http` of 0.2.0.

use std::sync::{Arc, Weak};

use paxos::Node;
use tokio::sync::watch;

use super::server::{Shared, serve_http};
use crate::net::Listeners;
pub use crate::server::http::MAX_CONNECTIONS;

#[deprecated = "use `node::Node`"]
pub async fn serve(
    doors: impl Into<Listeners>,
    shared: Arc<Shared>,
    node: Weak<Node>,
    stop: watch::Receiver<bool>,
) {
    serve_http(doors.into(), &shared, node, stop).await;
}
