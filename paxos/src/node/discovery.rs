//! Searches for peers while none is reachable. All of them may have changed address while this node was down.

use std::{boxed::Box, collections::BTreeSet, sync::Arc, time::Duration, vec::Vec};

use async_trait::async_trait;
use tokio::task::JoinSet;

use super::environment::Environment;
use crate::{host::Cause, support::unwind::lock, transport::Peer, types::NodeId};

/// The timeout of one search.
const SEARCH_WITHIN: Duration = Duration::from_secs(10);
/// The longest pause between two searches.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How many discovered peers are tried.
const MAX_HINTS: usize = 64;

/// Finds peers for a node that cannot reach any; see
/// [`NodeBuilder::discovery`](super::NodeBuilder::discovery). Implemented for every `async` closure that
/// takes no arguments and returns the peers.
#[async_trait]
pub trait Discovery: Send + Sync + 'static {
    /// Returns possible peers and their current addresses; only the first 64 are used.
    ///
    /// Calls never overlap, and are cancelled after ten seconds. A panic is logged and treated as an empty
    /// result.
    async fn discover(&self) -> Vec<Peer>;
}

#[async_trait]
impl<F, A> Discovery for F
where
    F: Fn() -> A + Send + Sync + 'static,
    A: Future<Output = Vec<Peer>> + Send,
{
    async fn discover(&self) -> Vec<Peer> {
        self().await
    }
}

/// Searches with exponential backoff while no peer is reachable, while a member no longer responds at its
/// discovered address, or while a copy waits for one. Otherwise, checks every two election timeouts. Runs until aborted.
pub(super) async fn search(environment: Arc<Environment>, discovery: Arc<dyn Discovery>) {
    let node = environment.identity.node;
    let first = environment.config.replica.election_timeout * 2;
    let mut pause = first;
    let mut missing = BTreeSet::new();
    loop {
        // A strict node cannot join before its first search.
        let is_joining = environment.is_strict && lock(&environment.address_book).members().is_empty();
        let wait =
            if is_joining && pause == first { environment.config.replica.heartbeat_interval } else { pause };
        tokio::time::sleep(wait).await;
        let reachable = environment.liveness.reachable();
        let (members, hinted, needs_peers) = {
            let book = lock(&environment.address_book);
            (book.members().clone(), book.hints().clone(), book.needs_peers(node))
        };
        let is_missing = |peer: &NodeId| members.contains_key(peer) && !reachable.contains(peer);
        missing.retain(is_missing);
        // A peer may have moved again, and its name in the membership may lead to the new address.
        if hinted.keys().any(is_missing) {
            missing.extend(hinted.keys().copied().filter(is_missing));
            environment.update_peers(|book| book.keep_hints(|peer| !missing.contains(&peer)));
            pause = first;
            continue;
        }
        // A copy needs every voter, so no majority could record the new address of one that has moved too.
        let needs_all = environment.routes.all().iter().any(|group| group.health.has(Cause::Copied))
            && members.keys().any(|peer| *peer != node && !reachable.contains(peer));
        if !needs_peers || (!reachable.is_empty() && missing.is_empty() && !needs_all) {
            pause = first;
            continue;
        }
        let mut found = discover(discovery.clone(), node).await;
        // A peer that has connected meanwhile keeps its connection.
        let reachable = environment.liveness.reachable();
        found.retain(|peer| !reachable.contains(&peer.node));
        if reachable.is_empty() {
            tracing::info!(%node, ?found, "no peer is reachable; trying the discovered addresses");
        }
        let mut hints = lock(&environment.address_book).hints().clone();
        hints.retain(|peer, _| reachable.contains(peer));
        hints.extend(found.into_iter().map(|peer| (peer.node, peer.address)));
        environment.update_peers(|book| book.set_hints(hints));
        tokio::time::sleep(pause).await;
        // Peers that did not respond fall back to their membership addresses, if there are any.
        let found = environment.liveness.reachable();
        environment
            .update_peers(|book| !book.members().is_empty() && book.keep_hints(|node| found.contains(&node)));
        pause = (pause * 2).min(MAX_PAUSE.max(first));
    }
}

/// Runs one search in its own task, so that a panic does not prevent later searches.
async fn discover(discovery: Arc<dyn Discovery>, node: NodeId) -> Vec<Peer> {
    // Dropping the set aborts the task.
    let mut search = JoinSet::new();
    search.spawn(async move { discovery.discover().await });
    match tokio::time::timeout(SEARCH_WITHIN, search.join_next()).await {
        Ok(Some(Ok(found))) => return found.into_iter().take(MAX_HINTS).collect(),
        Ok(Some(Err(error))) => {
            tracing::error!(%node, %error, "peer discovery panicked and will be retried");
        }
        Ok(None) => {}
        Err(_) => tracing::warn!(%node, limit = ?SEARCH_WITHIN, "peer discovery timed out"),
    }
    Vec::new()
}
