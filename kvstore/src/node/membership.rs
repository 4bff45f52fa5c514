//! The membership changes that a running node requests for itself: to be added, to have its address updated,
//! and to be promoted after a restore. It sends them to another node as `KV.MEMBER` commands.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use paxos::{ClusterId, NodeId, node::Group, storage::Owner};

use super::{
    discovery::{self, Introduction, PEER_TIMEOUT, RETRY_DELAY},
    error::{PeerError, SeedErrors},
    manifest::{Manifest, RestoreState},
    server::Promotion,
};
use crate::{
    admin::{Outcome, Reason},
    net::{CallError, Client, TLS_SCHEME, from_json, is_loopback},
    platform::Prober,
};

/// How often the first member of a restored cluster looks for members that have not joined.
const MISSING_MEMBER_INTERVAL: Duration = Duration::from_secs(10);

/// Why a membership change has not happened yet.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Seeds(#[from] SeedErrors),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("group {0}: {1}")]
    Rejected(u32, String),
}

/// The background task that brings the groups' memberships in line with the manifest.
pub(super) struct MembershipTask {
    pub(super) manifest: Manifest,
    pub(super) data_dir: PathBuf,
    pub(super) groups: Vec<Group>,
    pub(super) prober: Prober,
    /// This node's own address for Redis clients, used if there are no seeds.
    pub(super) endpoint: String,
    /// Whether `--cluster` gave all nodes new addresses, which allows this node to update its own.
    pub(super) has_cluster_moved: bool,
    pub(super) promotion: Promotion,
}

impl MembershipTask {
    pub(super) async fn run(self) {
        if !self.manifest.join.is_empty() {
            self.join().await;
        }
        tokio::join!(self.update_address(), self.finish_restore());
    }

    /// Asks the cluster to add this node as a learner to every group whose membership it does not know yet. A
    /// node that was removed from a group does not rejoin it by itself.
    async fn join(&self) {
        let (mut added_to, mut removed_from, mut logged) = (BTreeSet::new(), BTreeSet::new(), String::new());
        loop {
            let unknown = self.groups.iter().filter(|group| group.membership().borrow().version == 0);
            let wanted: Vec<u32> =
                unknown.map(|group| group.id().0).filter(|id| !removed_from.contains(id)).collect();
            if wanted.is_empty() {
                return;
            }
            match self.enrol(&wanted, &mut added_to, &mut removed_from).await {
                Ok(()) => logged.clear(),
                Err(error) => {
                    warn_once(&mut logged, &error, "this node has not been added to the cluster yet");
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Tries all of `groups` once, and returns the last rejection that may be temporary.
    async fn enrol(
        &self,
        groups: &[u32],
        added_to: &mut BTreeSet<u32>,
        removed_from: &mut BTreeSet<u32>,
    ) -> Result<(), RequestError> {
        let Manifest { node, peer, cluster, .. } = &self.manifest;
        let mut client = self.connect().await?;
        let mut result = Ok(());
        for &group in groups {
            let command = format!("KV.MEMBER ENROL {node} {peer} {cluster} GROUP {group}");
            for outcome in call(&mut client, &command).await? {
                let why = outcome.error.unwrap_or_default();
                if outcome.ok {
                    let advice = format_args!("to make it a voter: kvstore member promote {node} --wait");
                    // The request is repeated until the membership arrives, which may take a whole snapshot.
                    if added_to.insert(group) {
                        tracing::info!(group, "this node is now a learner; {advice}");
                    }
                } else if outcome.reason == Some(Reason::Removed) {
                    tracing::error!(group, why, "this node cannot rejoin the group");
                    removed_from.insert(group);
                } else {
                    result = Err(RequestError::Rejected(group, why));
                }
            }
        }
        result
    }

    /// If a group has an old address for this node, updates it or tells the operator how to.
    async fn update_address(&self) {
        let Manifest { node, peer, .. } = &self.manifest;
        let old_address = |group: &Group| {
            let address = group.membership().borrow().member(NodeId(*node))?.address.clone();
            (address != *peer).then_some(address)
        };
        let Some(old) = self.groups.iter().find_map(old_address) else { return };
        if self.has_cluster_moved {
            self.retry(&format!("KV.MEMBER UPDATE {node} {peer}")).await;
            tracing::info!(address = peer, "the cluster has this node's new address");
        } else if discovery::identify(&self.prober, &old).await != Some(self.manifest.owner()) {
            // No warning if the node still answers at the old address: then this is a copy, and will halt.
            tracing::warn!(
                from = old,
                "this node has moved; tell the cluster: kvstore member update {node}={peer}"
            );
        }
    }

    /// After a restore, the first member watches the others join, and each of them asks to become a voter.
    async fn finish_restore(&self) {
        match &self.manifest.backup {
            Some(_) if self.manifest.join.is_empty() => self.report_missing_members().await,
            Some(backup) if !backup.done => {
                self.promotion.wait_until_safe().await;
                self.retry(&format!("KV.MEMBER PROMOTE {}", self.manifest.node)).await;
                self.promotion.finish();
                tracing::info!("this node has caught up and is now a voter");
                let backup = Some(RestoreState { done: true, ..backup.clone() });
                if let Err(error) = (Manifest { backup, ..self.manifest.clone() }).write(&self.data_dir) {
                    tracing::warn!(%error, "cannot record that this node is a voter");
                }
            }
            _ => {}
        }
    }

    /// Until all initial members have joined, warns about those that belong to another cluster.
    async fn report_missing_members(&self) {
        let has_joined = |id: u64| {
            self.groups.iter().map(Group::membership).all(|membership| {
                let membership = membership.borrow();
                membership.member(NodeId(id)).is_some() || membership.removed.contains(&NodeId(id))
            })
        };
        while !self.manifest.members.keys().copied().all(has_joined) {
            tokio::time::sleep(MISSING_MEMBER_INTERVAL).await;
            for (id, address) in &self.manifest.members {
                if !has_joined(*id)
                    && let Some(Owner { cluster, .. }) = discovery::identify(&self.prober, address).await
                    && cluster != self.manifest.cluster
                {
                    tracing::warn!(
                        "node {id} at {address} belongs to another cluster; restart it with an empty \
                         --data-dir and the same --restore as this node"
                    );
                }
            }
        }
    }

    /// Repeats the idempotent `command` until it succeeds in every group.
    async fn retry(&self, command: &str) {
        let attempt = || async {
            let outcomes = call(&mut self.connect().await?, command).await?;
            let Some(failed) = outcomes.into_iter().find(|outcome| !outcome.ok) else { return Ok(()) };
            Err(RequestError::Rejected(failed.group, failed.error.unwrap_or_default()))
        };
        let mut logged = String::new();
        while let Err(error) = attempt().await {
            warn_once(&mut logged, &error, &format!("{command} has not succeeded yet"));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to a seed's client port, or to this node's if there are no seeds.
    async fn connect(&self) -> Result<Client, RequestError> {
        let Manifest { join, node, cluster, .. } = &self.manifest;
        let address = if join.is_empty() {
            self.endpoint.clone()
        } else {
            let check = |seed: &str, theirs, peer: &Introduction| check_seed(*cluster, seed, theirs, peer);
            discovery::first_suitable(&self.prober, join, *node, check).await?.1.clients
        };
        Ok(self.prober.platform.connect(&address, PEER_TIMEOUT).await.map_err(CallError::from)?)
    }
}

async fn call(client: &mut Client, command: &str) -> Result<Vec<Outcome>, CallError> {
    from_json(client.call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()).await?)
}

/// Logs `error` unless it repeats the one that was `logged` last.
fn warn_once(logged: &mut String, error: &RequestError, message: &str) {
    let why = error.to_string();
    if *logged != why {
        tracing::warn!(why, "{message}");
        *logged = why;
    }
}

/// Checks that the node at `seed` is in our cluster, and that its client port is reachable from here.
fn check_seed(ours: ClusterId, seed: &str, theirs: ClusterId, peer: &Introduction) -> Result<(), PeerError> {
    if theirs != ours {
        return Err(PeerError::OtherCluster { theirs, ours });
    }
    if is_loopback(peer.clients.trim_start_matches(TLS_SCHEME)) && !is_loopback(seed) {
        return Err(PeerError::Loopback(peer.clients.clone()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_must_be_in_the_same_cluster_and_have_a_reachable_client_port() {
        let check = |seed, theirs, clients: &str| {
            let peer = Introduction { groups: 1, name: None, clients: clients.into(), backup: None };
            check_seed(ClusterId(1), seed, ClusterId(theirs), &peer)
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
            assert!(matches!(check(seed, 1, clients), Err(PeerError::Loopback(_))), "{seed} {clients}");
        }
        assert!(matches!(check("127.0.0.1:1", 2, "127.0.0.1:2"), Err(PeerError::OtherCluster { .. })));
    }
}
