//! Runs a node next to a program's own server.

use std::{error::Error, pin::pin};

use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::builder::Server;
use crate::{
    admin::Stop,
    config::Config,
    failure::Failure,
    node::{DRAIN_TIMEOUT, Node},
};

impl<R: Clone + Send + Sync + 'static> Server<R> {
    /// Runs a node on the current tokio runtime, together with `serve`, until `stop` completes or either of the two ends.
    ///
    /// `serve` is called as soon as the node has [started](Self::start). It should return once the node is
    /// [draining](Node::draining), and is dropped 12 s after that. If the node restarts to repair itself, `define` and
    /// `serve` are called again, so keep no handle beyond `serve`.
    pub async fn embed(
        define: impl Fn() -> Self,
        config: Config,
        stop: impl Future,
        mut serve: impl AsyncFnMut(&Node<R>) -> Result<(), Box<dyn Error + Send + Sync>>,
    ) -> Result<(), Failure> {
        let mut stop = pin!(stop.map(drop));
        loop {
            let node = tokio::select! {
                biased;
                () = &mut stop => return Ok(()),
                node = define().start(config.clone()) => node?,
            };
            let end = supervise(&node, &mut stop, serve(&node)).await;
            node.shutdown().await;
            match end {
                Stop::Requested(_) => return Ok(()),
                Stop::Failed(failure) => return Err(failure),
                Stop::Repair(why) => tracing::warn!("{why}"),
            }
        }
    }
}

async fn supervise<R: Clone + Send + Sync + 'static>(
    node: &Node<R>,
    stop: impl Future<Output = ()>,
    serving: impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>>,
) -> Stop {
    let requested = Stop::Requested("the program is stopping");
    let mut serving =
        pin!(serving.map(|served| served.err().map(|error| Stop::Failed(Failure::error(error)))));
    let end = tokio::select! {
        biased;
        () = stop => requested,
        end = node.stop_requested() => end,
        failed = &mut serving => return failed.unwrap_or(requested),
    };
    let ((), drained) = tokio::join!(node.begin_shutdown(), timeout(DRAIN_TIMEOUT, serving));
    match (end, drained) {
        (Stop::Requested(_), Ok(Some(failed))) => failed,
        (end, _) => end,
    }
}
