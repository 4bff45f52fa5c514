//! The membership changes that a running node requests for itself: to be added, to have its address updated,
//! and to be promoted after a restore. It sends them to another node as administrative requests.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{ClusterId, Membership, Node, NodeId, node::Group, storage::Owner};

use super::{
    activity::Activity,
    agent,
    discovery::{self, Introduction, PEER_TIMEOUT, RETRY_DELAY},
    error::{PeerError, SeedErrors},
    manifest::{Manifest, RestoreState},
    rebuild,
    setup::Setup,
};
use crate::common::{
    Program,
    admin::{Action, CallFailure, Goal, Outcome, Protocol, Reason, Request, from_json},
    net::is_loopback,
};

/// How often the first member of a restored cluster looks for members that have not joined.
const MISSING_MEMBER_INTERVAL: Duration = Duration::from_secs(10);

/// Why a membership change has not happened yet.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Seeds(#[from] SeedErrors),
    #[error(transparent)]
    Call(#[from] CallFailure),
    #[error("group {0}: {1}")]
    Rejected(u32, String),
    #[error("this node was removed")]
    Removed,
}

/// The program's part in making an initial member of a restored cluster a voter.
pub trait Promotion: Sync {
    /// Waits until the node may ask for its promotion.
    fn wait_until_safe(&self) -> impl Future<Output = ()> + Send;

    fn finish(&self);
}

/// The background task that brings the groups' memberships in line with the manifest.
pub struct MembershipTask {
    pub(super) manifest: Manifest,
    pub(super) setup: Setup,
    /// The groups of which every node is a member.
    pub(super) groups: Vec<Group>,
    /// Set while placement manages the node's other groups, and the voters of the first.
    pub(super) placed: Option<Weak<Node>>,
    pub(super) protocol: Arc<dyn Protocol>,
    /// This node's own endpoint, used if there are no seeds.
    pub(super) endpoint: String,
    /// Whether `--cluster` gave all nodes new addresses, which allows this node to update its own.
    pub(super) has_cluster_moved: bool,
}

impl MembershipTask {
    /// Selects the groups for the next run: all of `node`, or only the first while the cluster is sharded.
    pub fn select_groups(&mut self, node: &Arc<Node>, is_sharded: bool) {
        self.groups = node.groups();
        self.groups.sort_by_key(Group::id);
        self.groups.truncate(if is_sharded { 1 } else { usize::MAX });
        self.placed = is_sharded.then(|| Arc::downgrade(node));
    }

    /// Returns only when the node should restart, to be rebuilt.
    pub async fn run(&self, promotion: impl Promotion, activity: &Activity) {
        let Self { setup, groups, placed, protocol, manifest: Manifest { cluster, .. }, .. } = self;
        activity.planner.clear();
        let planned = if placed.is_some() { &[] } else { &groups[..] };
        let maintain = async {
            tokio::join!(
                self.maintain_own(&promotion),
                agent::run(setup, *cluster, planned, &activity.planner)
            );
            std::future::pending::<()>().await;
        };
        let local =
            || placed.as_ref().and_then(Weak::upgrade).map_or_else(|| groups.clone(), |node| node.groups());
        tokio::select! {
            biased;
            () = maintain => {}
            () = rebuild::wait_until_due(setup, *cluster, local, &**protocol, &activity.rebuild) => {}
        }
    }

    async fn maintain_own(&self, promotion: &impl Promotion) {
        if self.setup.config.automatic.discovers() {
            tokio::join!(self.stay_member(), self.finish_restore(promotion));
            return;
        }
        if !self.manifest.join.is_empty() {
            self.join().await;
        }
        tokio::join!(self.update_address(), self.finish_restore(promotion));
    }

    /// With `--discover`, a node is a member at its current address whenever it runs. If it is removed while it
    /// runs, it is probably about to be stopped, and stays out for `--replace-after`.
    async fn stay_member(&self) {
        let (mut has_served, mut logged) = (false, String::new());
        loop {
            // A node that was removed while it was cut off sees only that it has no leader.
            let is_settled = |group: &Group| {
                let is_member = group
                    .membership()
                    .borrow()
                    .member(group.node())
                    .is_some_and(|it| it.address == self.manifest.peer);
                is_member && group.leader().borrow().is_some()
            };
            if self.groups.iter().all(is_settled) {
                has_served = has_served
                    || join_all(self.groups.iter().map(Group::read_barrier)).await.iter().all(Result::is_ok);
            } else {
                match self.request_admission(has_served).await {
                    Ok(()) => logged.clear(),
                    Err(RequestError::Removed) => {
                        let delay = self.setup.config.automatic.replace_after;
                        tracing::warn!(
                            "this node was removed; unless it is stopped, it joins again in {delay:?}"
                        );
                        tokio::time::sleep(delay).await;
                        has_served = false;
                    }
                    Err(error) => {
                        warn_once(&mut logged, &error, "this node cannot confirm its membership yet");
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn request_admission(&self, respects_removal: bool) -> Result<(), RequestError> {
        let (Owner { cluster, node }, address) = (self.manifest.owner(), || self.manifest.peer.clone());
        let action = if respects_removal {
            Action::Enrol { node, address: address(), cluster }
        } else {
            Action::Change { node, goal: Goal::Added(address()) }
        };
        let endpoint = self.find_endpoint().await?;
        let Some(failed) = self.call(&endpoint, action.into()).await?.into_iter().find(|it| !it.ok) else {
            return Ok(());
        };
        match failed.reason {
            Some(Reason::Removed) => return Err(RequestError::Removed),
            // The node may be a member at another address.
            Some(Reason::Refused) => {
                let moved = self
                    .call(&endpoint, Action::Change { node, goal: Goal::Moved(address()) }.into())
                    .await?;
                if moved.iter().all(|outcome| outcome.ok) {
                    return Ok(());
                }
            }
            _ => {}
        }
        Err(RequestError::Rejected(failed.group, failed.error.unwrap_or_default()))
    }

    /// Asks the cluster to add this node as a learner to every group whose membership it does not know yet. A
    /// node that was removed from a group does not rejoin it by itself.
    async fn join(&self) {
        let (mut removed_from, mut logged) = (BTreeSet::new(), String::new());
        loop {
            let unknown = self.groups.iter().filter(|group| group.membership().borrow().version == 0);
            let wanted: Vec<u32> =
                unknown.map(|group| group.id().0).filter(|id| !removed_from.contains(id)).collect();
            if wanted.is_empty() {
                return;
            }
            match self.enrol(&wanted, &mut removed_from).await {
                Ok(()) => logged.clear(),
                Err(error) => {
                    warn_once(&mut logged, &error, "this node has not been added to the cluster yet");
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Tries all of `groups` once, and returns the last rejection that may be temporary.
    async fn enrol(&self, groups: &[u32], removed_from: &mut BTreeSet<u32>) -> Result<(), RequestError> {
        let Manifest { node, peer, cluster, .. } = &self.manifest;
        let (endpoint, program) = (self.find_endpoint().await?, self.setup.program);
        let mut result = Ok(());
        for &group in groups {
            let action = Action::Enrol { node: NodeId(*node), address: peer.clone(), cluster: *cluster };
            for outcome in self.call(&endpoint, Request { group: Some(group), ..action.into() }).await? {
                let why = outcome.error.unwrap_or_default();
                if outcome.ok {
                    let advice = format_args!("to make it a voter: {program} member promote {node} --wait");
                    // The request is repeated until the membership arrives, which may take a whole snapshot.
                    if outcome.changed == Some(true) && !self.manifest.awaits_promotion() {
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
            self.retry(Goal::Moved(peer.clone()), "the cluster does not have this node's new address yet")
                .await;
            tracing::info!(address = peer, "the cluster has this node's new address");
        } else if discovery::identify(&self.setup.prober, &old).await != Some(self.manifest.owner()) {
            // No warning if the node still answers at the old address: then this is a copy, and will halt.
            tracing::warn!(
                from = old,
                "this node has moved; tell the cluster: {} member update {node}={peer}",
                self.setup.program
            );
        }
    }

    /// After a restore, the first member watches the others join, and each of them asks to become a voter.
    async fn finish_restore(&self, promotion: &impl Promotion) {
        let Some(backup) = &self.manifest.backup else { return };
        let report = async {
            if self.manifest.join.is_empty() {
                self.report_missing_members().await;
            }
        };
        let promote = async {
            if !self.manifest.awaits_promotion() {
                return;
            }
            if !backup.is_only_copy {
                promotion.wait_until_safe().await;
                // The seed may be lost just after it has promoted this node.
                let is_voter = |now: &Membership| now.voters().any(|voter| voter.0 == self.manifest.node);
                tokio::select! {
                    biased;
                    () = self.wait_until(is_voter) => {}
                    () = self.retry(Goal::Voter, "this node is not a voter yet") => {}
                }
                tracing::info!("this node has caught up and is now a voter");
            }
            // Placement keeps at most five voters in the first group.
            let limit = if self.placed.is_some() { Some(5) } else { self.setup.config.automatic.voters };
            let intended = self.manifest.members.len().min(limit.map_or(usize::MAX, usize::from));
            self.wait_until(|now| now.voters().count() > intended / 2).await;
            promotion.finish();
            let backup = Some(RestoreState { done: true, ..RestoreState::new(backup.id.clone()) });
            let finish = |stored| Manifest { backup, ..stored };
            if let Err(error) = Manifest::update(self.setup.program, &self.setup.config.data_dir, finish) {
                tracing::warn!(%error, "cannot record that the restore is complete");
            }
        };
        tokio::join!(report, promote);
    }

    /// Waits until `holds` has been true of every group's membership.
    async fn wait_until(&self, holds: impl Fn(&Membership) -> bool) {
        for group in &self.groups {
            if group.membership().wait_for(&holds).await.is_err() {
                std::future::pending::<()>().await;
            }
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
                    && let Some(Owner { cluster, .. }) =
                        discovery::identify(&self.setup.prober, address).await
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

    /// Requests `goal` for this node until it is reached in every group.
    async fn retry(&self, goal: Goal, warning: &str) {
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
    async fn find_endpoint(&self) -> Result<String, SeedErrors> {
        let seeds = if self.manifest.witness { self.manifest.seeds() } else { self.manifest.join.clone() };
        if seeds.is_empty() {
            return Ok(self.endpoint.clone());
        }
        seed_endpoint(&self.setup, &self.manifest, &seeds).await
    }

    async fn call(&self, endpoint: &str, request: Request) -> Result<Vec<Outcome>, CallFailure> {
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
    let (mut found, mut errors) = (discovery::survey(setup.program, &setup.prober, seeds).await, Vec::new());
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
fn warn_once(logged: &mut String, error: &RequestError, message: &str) {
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
            check_seed(Program::service("test"), ClusterId(1), seed, ClusterId(theirs), &peer)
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
