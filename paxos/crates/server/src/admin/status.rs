//! Collects the parts of a node's report that concern replication.

use paxos::{
    Group, Member, Role,
    core::{Standing, Status},
    internal::{GroupExt as _, LibraryVersions, NodeExt as _, tasks::join_all},
    node::{Condition, GroupStatus, Obstacle, PoisonState},
};

use super::{
    context::Context,
    report::{BallotReport, FetchReport, GroupReport, HandoverReport, HashReport, MemberReport},
};
use crate::program::Program;

/// A replica with more unapplied slots than this is not ready.
const MAX_READY_LAG_SLOTS: u64 = 1024;

/// The report of each group. It does not wait for a state machine that is running a long command.
pub(crate) async fn groups(local: &Context<'_>) -> Vec<GroupReport> {
    let statuses = if local.view.has_incremental_digest() {
        join_all(local.groups.iter().map(Group::status)).await
    } else {
        join_all(local.groups.iter().map(status_with_compared_digest)).await
    };
    local.groups.iter().zip(statuses).map(|(replica, status)| group_report(local, replica, &status)).collect()
}

async fn status_with_compared_digest(replica: &Group) -> GroupStatus {
    let status = replica.status_without_digest().await;
    let compared = replica.digest_comparison().borrow().clone().filter(|it| it.slot == status.applied);
    GroupStatus { digest: compared.map(|it| it.digest), ..status }
}

pub(crate) fn handover_report(replica: &Group) -> Option<HandoverReport> {
    let handover = replica.last_handover()?;
    Some(HandoverReport {
        group: replica.id().0,
        from: handover.from.0,
        to: BallotReport { round: handover.to.round, node: handover.to.node.0 },
        reason: handover.reason.name().into(),
        description: handover.to_string(),
    })
}

pub(super) fn members(local: &Context<'_>, replica: &Group, status: &Status) -> Vec<MemberReport> {
    let report = |member: &Member| {
        let peer = status.peers.get(&member.node);
        let is_own_leader = replica.is_leader() && member.node == local.id;
        MemberReport {
            id: member.node.0,
            address: member.address.clone(),
            role: match member.role {
                Role::Voter if member.is_witness() => "witness",
                Role::Voter => "voter",
                Role::Learner => "learner",
            }
            .into(),
            matched: if is_own_leader { Some(status.last.0) } else { peer.map(|peer| peer.matched.0) },
            alive: peer.map(|peer| peer.alive).or_else(|| local.is_alive(member.node)),
            resp: (local.endpoint_of)(member.node)
                .filter(|endpoint| !endpoint.is_empty() && !member.is_witness()),
            disk: member.storage.map(|storage| storage.to_string()),
        }
    };
    status.membership.members.iter().map(report).collect()
}

fn group_report(local: &Context<'_>, replica: &Group, group: &GroupStatus) -> GroupReport {
    let status = &group.replica;
    let ballot = status.leader.unwrap_or(status.promised);
    let sync = group.in_sync(MAX_READY_LAG_SLOTS);
    let hash = status.checkpoint;
    let out_of_sync = out_of_sync(local, replica, group);
    let versions = local.consensus.upgrade().map(|node| node.library_versions(replica));
    let standing = match status.standing {
        Standing::Voter => "voter",
        Standing::Learner => "learner",
        Standing::Joining => "joining",
        Standing::NotAdmitted => "not admitted",
        Standing::Removed => "removed",
    };
    GroupReport {
        group: status.group.0,
        is_leader: replica.is_leader(),
        leader: status.leader.map(|ballot| ballot.node.0),
        ballot: BallotReport { round: ballot.round, node: ballot.node.0 },
        standing: standing.into(),
        halted: group.halted.is_some() || group.paused.is_some(),
        in_sync: out_of_sync.is_none(),
        out_of_sync,
        chosen: status.chosen.0,
        applied: group.applied.0,
        lag: sync.lag_slots,
        snapshot: status.snapshot.0,
        fetch: status.fetch.map(|fetch| FetchReport {
            from: fetch.peer.0,
            upto: fetch.upto.0,
            done_bytes: fetch.done_bytes,
            total_bytes: fetch.total_bytes,
        }),
        first_slot: status.trimmed.next().0,
        last_slot: status.last.0,
        damaged: status.damaged as u64,
        repaired: status.repaired,
        digest: group.digest.map(|digest| format!("{digest:016x}")),
        hash: (hash.hash != 0)
            .then(|| HashReport { slot: hash.slot.0, value: format!("{:016x}", hash.hash) }),
        membership_version: status.membership.version,
        library_version: versions.as_ref().map(LibraryVersions::lowest),
        library_obstacle: versions.as_ref().and_then(LibraryVersions::obstacle),
        members: members(local, replica, status),
    }
}

/// Why this replica could not stand in for a voter that fails.
fn out_of_sync(local: &Context<'_>, replica: &Group, group: &GroupStatus) -> Option<String> {
    // A few slots can take long to replay, and every read waits for them.
    let max_lag = if group.applied < replica.recovered_upto() { 0 } else { MAX_READY_LAG_SLOTS };
    let obstacle = replica.in_sync_at(group, max_lag).obstacle;
    obstacle
        .map(|obstacle| describe(local.program, &obstacle))
        .or_else(|| stalled(local.program, replica))
        .or_else(|| unreachable_leader(local, &group.replica))
        .or_else(|| pending_admission(local, &group.replica))
}

fn stalled(program: Program, replica: &Group) -> Option<String> {
    let slot = replica.poison().borrow().as_ref().filter(|it| it.state != PoisonState::Waiting)?.slot;
    Some(format!("it is stuck at slot {slot}: see '{program} skip'"))
}

/// A replica that only receives keeps up with the log, but it cannot vote, and cannot serve a client.
fn unreachable_leader(local: &Context<'_>, status: &Status) -> Option<String> {
    let leader = status.leader?.node;
    let peer = local.consensus.upgrade()?.peers().into_iter().find(|peer| peer.node == leader)?;
    (peer.alive == Some(true) && !peer.connected && peer.relay.is_none()).then(|| {
        format!(
            "it hears from the leader, node {leader}, but cannot connect to it; check DNS and the network"
        )
    })
}

/// Why stopping another node is not safe yet, although this replica keeps up.
fn pending_admission(local: &Context<'_>, status: &Status) -> Option<String> {
    let own = status.membership.member(local.id)?;
    if own.storage.is_none() {
        return Some("the leader has not recorded its disk ID yet".into());
    }
    let why = match own.role {
        Role::Learner => "it has not become a voter of the restored cluster yet",
        Role::Voter => "too few nodes of the restored cluster are voters yet",
    };
    local.restorers.is_some().then(|| why.into())
}

/// Why a replica is not in sync, and what to do.
fn describe(program: Program, obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Halted(why) | Obstacle::Paused(why) => format!("it has halted: {why}"),
        Obstacle::Stranded(slot) => format!(
            "it cannot catch up: the other nodes have trimmed their logs up to slot {slot}, and it cannot fetch a \
             snapshot from them"
        ),
        Obstacle::Fetching(fetch) if fetch.total_bytes == 0 => {
            format!("it is fetching a snapshot from node {}, which is preparing it", fetch.peer)
        }
        Obstacle::Fetching(fetch) => format!(
            "it is fetching a snapshot from node {}: {} of {} bytes",
            fetch.peer, fetch.done_bytes, fetch.total_bytes
        ),
        Obstacle::Restoring(slot) => format!("it is restoring the snapshot at slot {slot}"),
        Obstacle::LostState => "it has lost its data, and is waiting for another node's snapshot".into(),
        Obstacle::Standing(Standing::Joining) => {
            format!("it has not joined yet: run '{program} member add' for this node")
        }
        Obstacle::Standing(Standing::NotAdmitted) => {
            "its disk was replaced: it has no vote until it has caught up and a majority admits it".into()
        }
        Obstacle::Standing(Standing::Removed) => {
            "it was removed from the cluster and can be shut down".into()
        }
        Obstacle::DiskStalled => "its disk completes no writes: check the disk and its free space".into(),
        Obstacle::AheadOfLog(slot) => format!("its data is at slot {slot}, which the log has not reached"),
        Obstacle::NoLeader => "it knows no leader".into(),
        Obstacle::Behind { lag_slots } => format!("it has {lag_slots} slots to apply"),
        Obstacle::Condition(condition) => describe_condition(*condition).into(),
        other => format!("{other:?}"),
    }
}

/// The condition's alarm has the details.
const fn describe_condition(condition: Condition) -> &'static str {
    match condition {
        Condition::Unconfirmed => "its data has not been compared with another node's yet",
        Condition::Waiting => "it waits for its disk or a lock",
        Condition::Unverified => "it withholds its state until its rows have been compared",
        Condition::Disputed => "its state is disputed",
        Condition::Standby { .. } => "it is on standby",
        Condition::Withheld => "it withholds its state",
        Condition::Copied => "it runs on copied files, and waits for the other voters",
        Condition::FilesLost => "it has lost its files",
        _ => "it has stopped serving",
    }
}
