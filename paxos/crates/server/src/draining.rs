//! Tells a program's own code that its node shuts down.

use tokio::sync::watch;

use crate::state::{NodeState, Stage};

/// The signal to end long requests, because the node shuts down. Watches and feeds end by themselves.
///
/// It comes from [`Node::draining`](crate::Node::draining). A [route](crate::Server::routes) extracts it as
/// `Extension<Draining>`.
#[derive(Clone, Debug)]
pub struct Draining(pub(crate) watch::Receiver<NodeState>);

impl Draining {
    /// Returns once the shutdown has begun. The node still executes commands then.
    pub async fn wait(mut self) {
        let _ = self.0.wait_for(|state| state.stage == Stage::Stopping).await;
    }
}
