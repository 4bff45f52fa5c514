//! Sends a node's requests about its own membership to another node.

use std::sync::Arc;

use paxos::{ClusterId, NodeId};

use super::{
    discovery::{self, PEER_TIMEOUT, RETRY_DELAY},
    setup::Setup,
};
use crate::{
    admin::{Action, CallFailure, Goal, Outcome, Protocol, Request, from_json},
    error::{PeerError, SeedErrors},
    introduction::Introduction,
    manifest::Manifest,
    net::is_loopback,
    program::Program,
};

/// Why a membership change has not happened yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Seeds(#[from] SeedErrors),
    #[error(transparent)]
    Call(#[from] CallFailure),
    #[error("group {0}: {1}")]
    Rejected(u32, String),
    #[error("this node was removed")]
    Removed,
}

pub(super) struct Requests {
    pub(super) setup: Setup,
    pub(super) manifest: Manifest,
    pub(super) protocol: Arc<dyn Protocol>,
    /// This node's own endpoint, used if there are no seeds.
    pub(super) endpoint: String,
}

impl Requests {
    /// Requests `goal` for this node until it is reached in every group.
    pub(super) async fn retry(&self, goal: Goal, warning: &str) {
        let attempt = || async {
            let action = Action::Change { node: NodeId(self.manifest.node), goal: goal.clone() };
            let outcomes = self.call(&self.find_endpoint().await?, action.into()).await?;
            let Some(failed) = outcomes.into_iter().find(|outcome| !outcome.ok) else { return Ok(()) };
            Err(RequestError::Rejected(failed.group, failed.error.unwrap_or_default()))
        };
        let mut logged = String::new();
        while let Err(error) = attempt().await {
            warn_once(&mut logged, &error, warning);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// A seed's endpoint, or this node's if there are no seeds.
    pub(super) async fn find_endpoint(&self) -> Result<String, SeedErrors> {
        let seeds = if self.manifest.witness { self.manifest.seeds() } else { self.manifest.join.clone() };
        if seeds.is_empty() {
            return Ok(self.endpoint.clone());
        }
        seed_endpoint(&self.setup, &self.manifest, &seeds).await
    }

    pub(super) async fn call(&self, endpoint: &str, request: Request) -> Result<Vec<Outcome>, CallFailure> {
        from_json(&self.protocol.send(endpoint, &request, PEER_TIMEOUT).await?)
    }
}

/// The administrative endpoint of a node behind `seeds`.
pub(super) async fn seed_endpoint(
    setup: &Setup,
    manifest: &Manifest,
    seeds: &[String],
) -> Result<String, SeedErrors> {
    let check = |seed: &str, theirs, peer: &Introduction| {
        check_seed(setup.program, manifest.cluster, seed, theirs, peer)
    };
    if !setup.config.automatic.discovers() {
        return Ok(discovery::first_suitable(setup, seeds, check).await?.1.clients);
    }
    // Any node may be joining too, or be cut off. This node serves only if it finds no other.
    let mut found = discovery::survey(setup.program, &setup.prober, seeds).await;
    let mut errors = Vec::new();
    fastrand::shuffle(&mut found);
    found.sort_by_key(|(_, answer)| answer.as_ref().is_ok_and(|(owner, _)| *owner == manifest.owner()));
    for (seed, answer) in found {
        match answer.and_then(|(owner, peer)| check(&seed, owner.cluster, &peer).map(|()| peer.clients)) {
            Ok(endpoint) => return Ok(endpoint),
            Err(error) => errors.push((seed, error)),
        }
    }
    Err(SeedErrors(errors))
}

/// Logs `error` unless it repeats the one that was `logged` last.
pub(super) fn warn_once(logged: &mut String, error: &RequestError, message: &str) {
    let why = error.to_string();
    if *logged != why {
        tracing::warn!(why, "{message}");
        *logged = why;
    }
}

/// Checks that the node at `seed` is in our cluster, and that its client port is reachable from here.
fn check_seed(
    program: Program,
    ours: ClusterId,
    seed: &str,
    theirs: ClusterId,
    peer: &Introduction,
) -> Result<(), PeerError> {
    if theirs != ours {
        return Err(PeerError::OtherCluster { theirs, ours });
    }
    if peer.clients.is_empty() {
        return Err(PeerError::Witness);
    }
    if is_loopback(peer.clients.rsplit("://").next().unwrap_or_default()) && !is_loopback(seed) {
        return Err(PeerError::Loopback(peer.clients.clone(), program.admin_flag));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_must_be_in_the_same_cluster_and_have_a_reachable_client_port() {
        let check = |seed, theirs, clients: &str| {
            let peer = Introduction { clients: clients.into(), ..Introduction::default() };
            check_seed(Program::new("test"), ClusterId(1), seed, ClusterId(theirs), &peer)
        };
        for (seed, clients) in [
            ("10.0.0.1:7101", "10.0.0.1:6379"),
            ("127.0.0.1:7101", "127.0.0.1:6379"),
            ("localhost:7101", "[::1]:6379"),
            ("db1.example:7101", "db1.example:6379"),
            ("127.0.0.1:7101", "rediss://127.0.0.1:6379"),
        ] {
            assert!(check(seed, 1, clients).is_ok(), "{seed} {clients}");
        }
        for (seed, clients) in [
            ("10.0.0.1:7101", "127.0.0.1:6379"),
            ("10.0.0.1:7101", "rediss://127.0.0.1:6379"),
            ("db1.example:7101", "[::1]:6379"),
            ("[fd00::1]:7101", "localhost:6379"),
        ] {
            assert!(matches!(check(seed, 1, clients), Err(PeerError::Loopback(..))), "{seed} {clients}");
        }
        assert!(matches!(check("127.0.0.1:1", 2, "127.0.0.1:2"), Err(PeerError::OtherCluster { .. })));
    }
}
