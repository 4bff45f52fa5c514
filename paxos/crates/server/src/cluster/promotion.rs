//! Takes a running node through the [phases](Phase) of its restore.

use std::{future::pending, time::Duration};

use paxos::{Group, Membership, NodeId, placement::GroupEntry, storage::Owner};

use super::{discovery, requests::Requests};
use crate::{
    admin::{Goal, LocalNode},
    manifest::Manifest,
    restore::Phase,
    state::Event,
};

/// How often the first member of a restored cluster looks for members that have not joined.
const MISSING_MEMBER_INTERVAL: Duration = Duration::from_secs(10);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Placement keeps no more voters in the first group.
const MAX_SHARDED_VOTERS: u8 = 5;

/// `groups` are those of which every node is a member. Cancel safe.
pub(super) async fn finish_restore(
    requests: &Requests,
    local: &LocalNode,
    groups: &[Group],
    may_vote: impl Future<Output = ()>,
) {
    let manifest = &requests.manifest;
    let state = &local.context.state;
    let advance = async {
        if state.get().restore == Phase::CatchingUp {
            may_vote.await;
            become_voter(requests, groups).await;
            state.advance(Event::Restored(Phase::AwaitingMajority));
        }
        if state.get().restore == Phase::AwaitingMajority {
            wait_for_majority(requests, local, groups).await;
            record(local, Phase::AwaitingMajority);
            state.advance(Event::Restored(manifest.clone().after(Phase::AwaitingMajority).restore_phase()));
        }
        if state.get().restore == Phase::Copying {
            while !is_copied(local, manifest) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            record(local, Phase::Copying);
            state.advance(Event::Restored(Phase::Complete));
        }
    };
    tokio::join!(advance, report_missing_members(requests, groups));
}

async fn become_voter(requests: &Requests, groups: &[Group]) {
    // The seed may be lost just after it has promoted this node.
    let is_voter = |now: &Membership| now.voters().any(|voter| voter.0 == requests.manifest.node);
    let promotion = async {
        requests.retry(Goal::Voter, "this node is not a voter yet").await;
        // While only the leader knows of the promotion, the group cannot survive the loss of its disk.
        for group in groups {
            while group.read_barrier().await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = wait_until(groups, is_voter) => {}
        () = promotion => {}
    }
    tracing::info!("this node has caught up and is now a voter");
}

async fn wait_for_majority(Requests { setup, manifest, .. }: &Requests, local: &LocalNode, groups: &[Group]) {
    let limit = if local.is_sharded() { Some(MAX_SHARDED_VOTERS) } else { setup.config.automatic.voters };
    let intended = manifest.members.len().min(limit.map_or(usize::MAX, usize::from));
    wait_until(groups, |now| now.voters().count() > intended / 2).await;
}

/// After a failure, the next start repeats the `finished` phase.
fn record(local: &LocalNode, finished: Phase) {
    if let Err(error) = local.update_manifest(|it| it.after(finished)) {
        tracing::warn!(%error, "cannot record the progress of the restore");
    }
}

/// Whether every shard is on a majority of its intended voters, and placement is not about to add another. A shard with
/// two voters stops if either loses its disk.
fn is_copied(local: &LocalNode, manifest: &Manifest) -> bool {
    let Some((sharding, node)) = local.sharding().zip(local.context.consensus.upgrade()) else {
        return false;
    };
    let map = sharding.placement.watch().borrow().clone();
    let intended = map.policy.voters.min(manifest.members.len()).min(map.nodes.len());
    let are_all_up = node.peers().iter().all(|peer| peer.alive != Some(false) || peer.relay.is_some());
    let is_moving = are_all_up && !map.policy.paused && node.maintenance().is_empty();
    let is_done = |shard: &GroupEntry| {
        !(shard.is_unconfirmed || shard.voters.len() <= intended / 2 || is_moving && map.can_grow(shard))
    };
    !sharding.is_on(&map) || map.groups.len() == sharding.shards().len() && map.groups.values().all(is_done)
}

/// Waits until `holds` has been true of every group's membership.
async fn wait_until(groups: &[Group], holds: impl Fn(&Membership) -> bool) {
    for group in groups {
        if group.membership().wait_for(&holds).await.is_err() {
            pending::<()>().await;
        }
    }
}

/// Until all initial members have joined, the first one warns about those that belong to another cluster.
async fn report_missing_members(Requests { setup, manifest, .. }: &Requests, groups: &[Group]) {
    let has_joined = |id: u64| {
        groups.iter().map(Group::membership).all(|membership| {
            let membership = membership.borrow();
            membership.member(NodeId(id)).is_some() || membership.removed.contains(&NodeId(id))
        })
    };
    let is_first = manifest.backup.is_some() && manifest.join.is_empty();
    while is_first && !manifest.members.keys().copied().all(has_joined) {
        tokio::time::sleep(MISSING_MEMBER_INTERVAL).await;
        for (id, address) in &manifest.members {
            if !has_joined(*id)
                && let Some(Owner { cluster, .. }) = discovery::identify(&setup.prober, address).await
                && cluster != manifest.cluster
            {
                tracing::warn!(
                    "node {id} at {address} belongs to another cluster; restart it with an empty \
                     --data-dir and the same --restore as this node"
                );
            }
        }
    }
}
