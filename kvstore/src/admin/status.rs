//! Collects this node's [`Report`].

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use paxos::{
    GroupId, Member, NodeId, Role,
    core::{Standing, Status},
    node::{GroupStatus, Obstacle, PoisonState},
};

use super::{
    health::SKIP_ADVICE,
    report::{
        BallotReport, FetchReport, FullReport, GroupReport, HandoverReport, HashReport, MemberReport, Report,
    },
    warnings::identity_warnings,
};
use crate::{
    cluster::{Callee, Cluster, Replica},
    net::ListenerKind,
    services::{Services, metrics::Metrics},
    values::ValueStore,
};

/// A replica with more unapplied slots than this is not ready.
const MAX_READY_LAG_SLOTS: u64 = 1024;

/// The reply is a simple string that lists the groups in which the node is not in sync.
pub(crate) const OUT_OF_SYNC_REQUEST: &[u8] = b"out-of-sync";

/// The groups that have halted on this node, and why. Empty during a shutdown, when halting is expected.
pub(crate) fn halted_groups(cluster: &Cluster, metrics: &Metrics) -> Vec<(GroupId, String)> {
    let replicas = cluster.replicas.iter().filter(|_| metrics.stopping.get() == 0);
    replicas.filter_map(|replica| Some((replica.id(), replica.halted()?))).collect()
}

/// The report for a client of this kind of listener.
pub(crate) async fn report(cluster: &Cluster, services: &Services, listener: ListenerKind) -> Report {
    let data_bytes = cluster.recent_totals().await.iter().flatten().map(|totals| totals.bytes).sum();
    Report { data_bytes, ..report_without_data_size(cluster, services, listener).await }
}

/// What `KV.STATUS` and `/status` return.
pub(crate) async fn full_report(
    cluster: &Cluster,
    services: &Services,
    listener: ListenerKind,
) -> FullReport {
    let report = report(cluster, services, listener).await;
    let handovers = cluster.replicas.iter().filter_map(handover_report).collect();
    FullReport { report, value_cache: cluster.value_store().map(ValueStore::report), handovers }
}

fn handover_report(replica: &Replica) -> Option<HandoverReport> {
    let handover = replica.last_handover()?;
    Some(HandoverReport {
        group: replica.id().0,
        from: handover.from.0,
        to: BallotReport { round: handover.to.round, node: handover.to.node.0 },
        reason: handover.reason.name().into(),
        description: handover.to_string(),
    })
}

/// The report with `data_bytes` set to 0. It does not wait for a state machine that is running a long
/// command.
pub(crate) async fn report_without_data_size(
    cluster: &Cluster,
    services: &Services,
    listener: ListenerKind,
) -> Report {
    let (mut groups, mut alarms) = (Vec::new(), Vec::new());
    for (replica, status) in cluster.replicas.iter().zip(cluster.statuses().await) {
        alarms.extend(group_alarms(replica, &status).map(|alarm| format!("group {} {alarm}", replica.id())));
        groups.push(group_report(
            cluster,
            replica,
            &status,
            members(cluster, replica, &status.replica, listener),
        ));
    }
    alarms.extend(identity_warnings(cluster));
    alarms.extend(cluster.peers.link_alarms());
    alarms.extend(cluster.directory.tls().alarms());
    alarms.extend(cluster.clock.alarm());
    alarms.extend(services.auth.warning());
    let (settings, usage, stopping) =
        (&cluster.settings, &services.quota.usage, services.metrics.stopping.get() > 0);
    Report {
        node_id: settings.node.0,
        cluster_id: settings.cluster.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        storage: settings.storage.clone(),
        level: cluster.version.active().0,
        level_obstacle: cluster.version.blocker(),
        uptime_seconds: services.started.elapsed().as_secs(),
        ready: !stopping && groups.iter().all(|group| group.in_sync),
        groups,
        stopping,
        alarms,
        resp: cluster.directory.own_addresses(listener).resp,
        http: settings.addresses.http.clone(),
        clients: services.clients.len(),
        data_bytes: 0,
        disk: (usage.disk_free.get(), usage.disk_used.get()),
        traffic: services.traffic.recent(),
        leader_changes: cluster.view.leader_changes(),
    }
}

/// The alarms of one group, each worded to follow the prefix "group N".
fn group_alarms(replica: &Replica, status: &GroupStatus) -> impl Iterator<Item = String> {
    let Status { lacks_snapshot, damaged, undecided, .. } = status.replica;
    let alarms = [
        status.halted.as_ref().map(|why| match status.replica.quarantine {
            Some(_) => format!("has halted: {why}. To export its data: kvstore backup save FILE --data-dir DIR"),
            None => format!("has halted: {why}"),
        }),
        replica.poison().map(|poison| match poison.state {
            PoisonState::Stalled => format!("is stalled: {}", poison.description),
            _ => format!("cannot apply slot {}: {SKIP_ADVICE}", poison.slot),
        }),
        replica.is_disk_stalled().then(|| "cannot write its log, because the disk hangs or is full".into()),
        status.snapshots_off.as_ref().map(|why| format!("cannot take snapshots, so its log grows: {why}")),
        (replica.metrics().digest_mismatches.get() > 0)
            .then(|| "has different data here than on another node; see 'Quarantine' in the recovery manual".into()),
        lacks_snapshot.then(|| "has lost its snapshots, and is fetching one from another node".into()),
        (damaged > 0).then(|| format!("has {damaged} damaged entries in its log; they are being repaired from other nodes")),
        undecided.map(|slot| {
            format!(
                "is stuck: too few voters have an intact record of slot {slot}; bring the other voters back with \
                 their disks"
            )
        }),
    ];
    alarms.into_iter().flatten()
}

pub(super) fn members(
    cluster: &Cluster,
    replica: &Replica,
    status: &Status,
    listener: ListenerKind,
) -> Vec<MemberReport> {
    let client_address = |node: NodeId| {
        let tls = cluster.directory.addresses(node, listener).filter(|_| listener == ListenerKind::Tls);
        tls.or_else(|| cluster.directory.announced(node)).map(|addresses| addresses.resp)
    };
    let report = |member: &Member| {
        let peer = status.peers.get(&member.node);
        let is_own_leader = replica.is_leader() && member.node == cluster.settings.node;
        MemberReport {
            id: member.node.0,
            address: member.address.clone(),
            role: if member.role == Role::Voter { "voter" } else { "learner" }.into(),
            matched: if is_own_leader { Some(status.last.0) } else { peer.map(|peer| peer.matched.0) },
            alive: peer.map(|peer| peer.alive).or_else(|| cluster.peers.is_alive(member.node)),
            resp: client_address(member.node),
            disk: member.storage.map(|storage| storage.to_string()),
        }
    };
    status.membership.members.iter().map(report).collect()
}

fn group_report(
    cluster: &Cluster,
    replica: &Replica,
    group: &GroupStatus,
    members: Vec<MemberReport>,
) -> GroupReport {
    let status = &group.replica;
    let ballot = status.leader.unwrap_or(status.promised);
    let (sync, hash) = (group.in_sync(MAX_READY_LAG_SLOTS), status.checkpoint);
    let out_of_sync = out_of_sync(cluster, replica, group);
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
        halted: group.halted.is_some(),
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
        members,
    }
}

/// Why this replica could not stand in for a voter that fails.
fn out_of_sync(cluster: &Cluster, replica: &Replica, group: &GroupStatus) -> Option<String> {
    let stall = (replica.is_disk_stalled() && group.halted.is_none()).then_some(Obstacle::DiskStalled);
    let obstacle = stall.or_else(|| group.in_sync(MAX_READY_LAG_SLOTS).obstacle);
    obstacle.as_ref().map(describe).or_else(|| pending_admission(cluster, &group.replica))
}

/// Answers [`OUT_OF_SYNC_REQUEST`].
pub(crate) async fn groups_out_of_sync(cluster: &Cluster) -> String {
    let groups = cluster.replicas.iter().zip(cluster.statuses().await);
    let behind = groups.filter(|(replica, group)| out_of_sync(cluster, replica, group).is_some());
    behind.map(|(replica, _)| replica.id().to_string()).collect::<Vec<_>>().join(" ")
}

/// The number of voters that are up and in sync, and of all voters, in the group with the fewest to spare. A
/// live voter that cannot be asked, because it runs an earlier release, counts as in sync.
pub(crate) async fn usable_voters(cluster: &Cluster) -> (usize, usize) {
    let ask = |callee: Callee| async move {
        let reply = cluster.calls.call(callee.node, &[OUT_OF_SYNC_REQUEST]).await.ok();
        (callee.node, reply.map(|reply| String::from_utf8_lossy(&reply).into_owned()))
    };
    let mut replies = join_all(cluster.calls.callees().into_iter().map(ask)).await;
    replies.push((cluster.settings.node, Some(format!("+{}", groups_out_of_sync(cluster).await))));
    let down = cluster.peers.down();
    let is_usable = |voter: NodeId, group: &str| match replies.iter().find(|(node, _)| *node == voter) {
        Some((_, Some(reply))) => {
            reply.strip_prefix('+').is_none_or(|behind| behind.split_whitespace().all(|it| it != group))
        }
        Some((_, None)) => false,
        None => !down.contains(&voter),
    };
    let count = |replica: &Replica| {
        let (voters, group) = (replica.voters(), replica.id().to_string());
        (voters.iter().filter(|voter| is_usable(**voter, &group)).count(), voters.len())
    };
    let spare = |(usable, all): &(usize, usize)| usable.cast_signed() - (all / 2).cast_signed();
    cluster.replicas.iter().map(count).min_by_key(spare).unwrap_or_default()
}

/// Why stopping another node is not safe yet, although this replica keeps up.
fn pending_admission(cluster: &Cluster, status: &Status) -> Option<String> {
    let own = status.membership.member(cluster.settings.node)?;
    if own.storage.is_none() {
        return Some("the leader has not recorded its disk ID yet".into());
    }
    (own.role == Role::Learner && cluster.availability.awaits_promotion.load(Relaxed))
        .then(|| "it has not become a voter of the restored cluster yet".into())
}

/// Why a replica is not in sync, and what to do.
fn describe(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Halted(why) => format!("it has halted: {why}"),
        Obstacle::Stranded(slot) => format!(
            "it cannot catch up: the other nodes have trimmed their logs up to slot {slot}, and it cannot fetch a \
             snapshot from them"
        ),
        Obstacle::Fetching(fetch) => format!(
            "it is fetching a snapshot from node {}: {} of {} bytes",
            fetch.peer, fetch.done_bytes, fetch.total_bytes
        ),
        Obstacle::Restoring(slot) => format!("it is restoring the snapshot at slot {slot}"),
        Obstacle::LostState => "it has lost its data, and is waiting for another node's snapshot".into(),
        Obstacle::Standing(Standing::Joining) => {
            "it has not joined yet: run 'kvstore member add' for this node".into()
        }
        Obstacle::Standing(Standing::NotAdmitted) => {
            "its disk was replaced: it is catching up, and will then vote again".into()
        }
        Obstacle::Standing(Standing::Removed) => {
            "it was removed from the cluster and can be shut down".into()
        }
        Obstacle::DiskStalled => "its disk completes no writes: check the disk and its free space".into(),
        Obstacle::NoLeader => "it knows no leader".into(),
        Obstacle::Behind { lag_slots } => format!("it has {lag_slots} slots to apply"),
        other => format!("{other:?}"),
    }
}
