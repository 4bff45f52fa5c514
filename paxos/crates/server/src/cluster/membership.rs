//! The membership changes that a running node requests for itself: to be added, and to have its address updated.

use std::{
    collections::BTreeSet,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use paxos::{Member, NodeId, Role, internal::tasks::join_all, node::Group, storage::Owner};

use super::{
    agent,
    discovery::{self, RETRY_DELAY},
    launch::{Launch, Move},
    promotion, rebuild,
    requests::{RequestError, Requests, seed_endpoint, warn_once},
    setup::Setup,
};
use crate::{
    admin::{Action, Goal, LocalNode, Protocol, Reason, Request},
    manifest::{Manifest, end_move},
};

/// The background task that brings the groups' memberships in line with the manifest.
pub(crate) struct MembershipTask {
    requests: Requests,
    local: LocalNode,
    pending_move: Option<Move>,
    /// Whether the cluster has accepted or refused that move.
    is_move_over: AtomicBool,
}

/// The task while the cluster stays sharded, or unsharded.
struct Round<'a> {
    requests: &'a Requests,
    setup: &'a Setup,
    manifest: &'a Manifest,
    /// The groups of which every node is a member.
    groups: &'a [Group],
    task: &'a MembershipTask,
}

impl MembershipTask {
    pub(crate) fn new(launch: Launch, local: LocalNode, protocol: Arc<dyn Protocol>) -> Self {
        let Launch { setup, manifest, pending_move, .. } = launch;
        let requests = Requests { setup, manifest, protocol, endpoint: local.context.endpoint.clone() };
        Self { requests, local, pending_move, is_move_over: AtomicBool::new(false) }
    }

    /// `may_vote` waits until an initial member of a restored cluster may ask for its promotion. Returns only when the
    /// node should restart, to be rebuilt.
    pub(crate) async fn run<F: Future<Output = ()>>(&self, may_vote: impl Fn() -> F) {
        loop {
            let is_sharded = self.local.is_sharded();
            tokio::select! {
                biased;
                () = self.sharding_differs_from(is_sharded) => {}
                () = self.round(is_sharded, may_vote()) => return,
            }
        }
    }

    async fn sharding_differs_from(&self, is_sharded: bool) {
        if let Some(sharding) = self.local.sharding()
            && sharding.placement.watch().wait_for(|map| sharding.is_on(map) != is_sharded).await.is_ok()
        {
            return;
        }
        pending::<()>().await;
    }

    /// In a sharded cluster, placement manages the other groups, and the voters of the first.
    async fn round(&self, is_sharded: bool, may_vote: impl Future<Output = ()>) {
        let requests @ Requests { setup, manifest, protocol, .. } = &self.requests;
        let node = &*self.local.context;
        let open = || node.consensus.upgrade().map_or_default(|node| node.groups());
        let mut groups = open();
        groups.sort_by_key(Group::id);
        groups.truncate(if is_sharded { 1 } else { usize::MAX });
        node.activity.planner.clear();
        let maintain = async {
            let round = Round { requests, setup, manifest, groups: &groups, task: self };
            tokio::join!(
                round.maintain(promotion::finish_restore(requests, &self.local, &groups, may_vote)),
                agent::run(setup, &self.local, if is_sharded { &[] } else { &groups })
            );
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = maintain => {}
            () = rebuild::wait_until_due(setup, &self.local, open, &**protocol) => {}
        }
    }
}

impl Round<'_> {
    async fn maintain(&self, finish_restore: impl Future<Output = ()>) {
        if self.setup.config.automatic.discovers() {
            tokio::join!(self.stay_member(), finish_restore);
            return;
        }
        if !self.manifest.join.is_empty() {
            self.join().await;
        }
        tokio::join!(self.update_address(), finish_restore);
    }

    /// With `--discover`, a node is a member at its current address whenever it runs. If it is removed while it
    /// runs, it is probably about to be stopped, and stays out for `--replace-after`.
    async fn stay_member(&self) {
        let mut has_served = false;
        let mut logged = String::new();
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
        let Owner { cluster, node } = self.manifest.owner();
        let address = || self.manifest.peer.clone();
        let action = if respects_removal {
            Action::Enrol { node, address: address(), cluster }
        } else {
            Action::Change { node, goal: Goal::Added(address()) }
        };
        let endpoint = self.requests.find_endpoint().await?;
        let Some(failed) = self.requests.call(&endpoint, action.into()).await?.into_iter().find(|it| !it.ok)
        else {
            return Ok(());
        };
        match failed.reason {
            Some(Reason::Removed) => return Err(RequestError::Removed),
            // The node may be a member at another address.
            Some(Reason::Refused) => {
                let moved = self
                    .requests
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

    /// Asks the cluster to add this node as a learner to every group that does not list it yet. A
    /// node that was removed from a group does not rejoin it by itself.
    async fn join(&self) {
        let mut removed_from = BTreeSet::new();
        let mut logged = String::new();
        // A node may receive a membership without being in it, once another group has added it.
        let is_unlisted = |group: &&Group| {
            let membership = group.membership().borrow().clone();
            membership.member(group.node()).is_none() && !membership.removed.contains(&group.node())
        };
        loop {
            let unlisted = self.groups.iter().filter(is_unlisted);
            let wanted: Vec<u32> =
                unlisted.map(|group| group.id().0).filter(|id| !removed_from.contains(id)).collect();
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
        let Manifest { node, peer, cluster, .. } = self.manifest;
        let endpoint = self.requests.find_endpoint().await?;
        let program = self.setup.program;
        let mut result = Ok(());
        for &group in groups {
            let action = Action::Enrol { node: NodeId(*node), address: peer.clone(), cluster: *cluster };
            for outcome in
                self.requests.call(&endpoint, Request { group: Some(group), ..action.into() }).await?
            {
                let why = outcome.error.unwrap_or_default();
                if outcome.ok {
                    let advice = if self.task.local.is_sharded() {
                        format!(
                            "it receives its share of the groups by itself; see '{program} placement show'"
                        )
                    } else if self.setup.config.automatic.voters.is_some() {
                        "it becomes a voter by itself if one is needed".into()
                    } else {
                        format!("to make it a voter: {program} member promote {node} --wait")
                    };
                    // The request is repeated until the membership arrives, which may take a whole snapshot.
                    if outcome.changed == Some(true) && !self.task.local.is_restoring() {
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

    /// Updates this node's address if a move is pending, and otherwise logs the command that does.
    async fn update_address(&self) {
        let Some(first) = self.groups.first() else { return };
        let Some(kind) = self.task.pending_move.filter(|_| !self.task.is_move_over.load(Relaxed)) else {
            return self.report_old_address().await;
        };
        let mut leader = first.leader();
        // A node that its peers still reach, or that has none, is about to have a leader.
        let _ = tokio::time::timeout(RETRY_DELAY, leader.wait_for(Option::is_some)).await;
        if kind == Move::CopiedCluster && leader.borrow().is_none() {
            self.report_old_address().await;
            let _ = leader.wait_for(Option::is_some).await;
        }
        let advice = self.advice();
        let warning = format!("the cluster does not have this node's new address yet; {advice}");
        let mut logged = String::new();
        let refusal = loop {
            match self.request_move(first, kind).await {
                Ok(refusal) => break refusal,
                Err(error) => warn_once(&mut logged, &error, &warning),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        if let Some(why) = refusal {
            tracing::warn!(why, "the cluster refuses this node's new address; {advice}");
        } else {
            tracing::info!(address = self.manifest.peer, "the cluster has this node's new address");
        }
        self.task.is_move_over.store(true, Relaxed);
        let root = self.setup.config.data_dir.clone();
        if let Ok(Err(error)) = self.setup.prober.platform.blocking(move || end_move(&root)).await {
            tracing::warn!(%error, "the next start requests the new address again");
        }
    }

    /// Returns the reason if the cluster refuses. That is final: it may have found the original of this node,
    /// which a later attempt would displace during a restart.
    async fn request_move(&self, first: &Group, kind: Move) -> Result<Option<String>, RequestError> {
        let Manifest { peer, witness, .. } = self.manifest;
        let mut others = first.membership().borrow().members.clone();
        others.retain(|member| member.node != first.node());
        let voters = others.iter().filter(|member| member.role == Role::Voter);
        let voters: Vec<_> = voters.map(|member| member.address.clone()).collect();
        let mut seeds = match kind {
            // The learners of a sole voter have lost their leader.
            _ if voters.is_empty() && first.is_leader() => Vec::new(),
            Move::OwnFiles => [self.manifest.seeds(), voters].concat(),
            // Its membership leads to the original cluster.
            Move::CopiedCluster => self.manifest.seeds(),
        };
        // Any node may be cut off. Another one is preferred, because it checks both addresses as the members
        // see them.
        fastrand::shuffle(&mut seeds);
        let endpoint = match seed_endpoint(self.setup, self.manifest, &seeds).await {
            Err(_) if !witness && first.leader().borrow().is_some() => self.requests.endpoint.clone(),
            found => found?,
        };
        let action = Action::Change { node: first.node(), goal: Goal::Moved(peer.clone()) };
        let outcomes = self.requests.call(&endpoint, action.into()).await?;
        let Some(failed) = outcomes.into_iter().find(|outcome| !outcome.ok) else { return Ok(None) };
        let why = failed.error.unwrap_or_default();
        // The member that had this address may be moving too.
        let is_taken = others.iter().any(|Member { address, .. }| address == peer);
        match failed.reason {
            Some(Reason::Refused | Reason::NotFound) if !is_taken => Ok(Some(why)),
            _ => Err(RequestError::Rejected(failed.group, why)),
        }
    }

    async fn report_old_address(&self) {
        let Manifest { node, peer, .. } = self.manifest;
        let old_address = |group: &Group| {
            let address = group.membership().borrow().member(NodeId(*node))?.address.clone();
            (address != *peer).then_some(address)
        };
        let Some(old) = self.groups.iter().find_map(old_address) else { return };
        // No warning if the node still answers at the old address: then this is a copy, and will halt.
        if discovery::identify(&self.setup.prober, &old).await != Some(self.manifest.owner()) {
            tracing::warn!(from = old, "the membership has another address for this node; {}", self.advice());
        }
    }

    fn advice(&self) -> String {
        let Manifest { node, peer, .. } = self.manifest;
        format!("if the node has moved, run: {} member update {node}={peer}", self.setup.program)
    }
}
