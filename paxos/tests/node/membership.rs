//! Membership changes through the public API.

use std::time::Duration;

use paxos::{
    Change, ChangeError, ChangeRejection, Membership, NodeId, Read, ReadError, Role, Slot, core::Standing,
};

use crate::{
    cluster::{Cluster, GROUP, text},
    doubles::Disk,
    list::List,
};

impl Cluster {
    /// Starts a node that joins the existing group.
    pub(crate) async fn join(&mut self, node: u64) {
        self.disks.insert(node, Disk::new(node));
        let joined = self.spawn_node(node).await.unwrap();
        joined.join_group(GROUP, List::default()).await.unwrap();
        self.nodes.insert(node, joined);
    }

    /// Requests a change on `node` as an operator would: reads the membership version and retries transient
    /// errors.
    pub(crate) async fn change(&self, node: u64, change: Change) -> Membership {
        let group = self.group(node);
        let mut may_have_happened = false;
        for _ in 0..1_000 {
            let version = group.membership().borrow().version;
            match group.change_membership(version, vec![change.clone()], false).await {
                Ok(membership) => return membership,
                // An earlier attempt succeeded, but its reply was lost with the leader.
                Err(ChangeError::Refused(ChangeRejection::NoSuchMember { .. })) if may_have_happened => {
                    return group.membership().borrow().clone();
                }
                Err(ChangeError::Unknown) => {
                    may_have_happened = true;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(ChangeError::Refused(
                    ChangeRejection::VersionMismatch { .. }
                    | ChangeRejection::UnderWay
                    | ChangeRejection::NotReady
                    | ChangeRejection::NoLeader
                    | ChangeRejection::Unreachable { .. }
                    | ChangeRejection::Behind { .. },
                )) => tokio::time::sleep(Duration::from_millis(20)).await,
                Err(error) => panic!("{change:?}: {error}"),
            }
        }
        panic!("{change:?} was rejected on every attempt");
    }

    async fn standing(&self, node: u64) -> Standing {
        self.group(node).status().await.replica.standing
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_and_rejoins_without_a_restart_can_propose_again() {
    let mut cluster = Cluster::start().await;
    for _ in 0..5 {
        cluster.group(3).propose(text("before")).await.unwrap();
    }
    for _ in 0..2 {
        cluster.change(1, Change::Remove { node: NodeId(3) }).await;
        let node = cluster.nodes.remove(&3).unwrap();
        node.remove_group(GROUP).await.unwrap();
        let added = Change::AddLearner { node: NodeId(3), address: "node-3".into() };
        let joined = node.join_group(GROUP, List::default()).await.unwrap();
        cluster.nodes.insert(3, node);
        cluster.change(1, added).await;
        for _ in 0..3 {
            joined.propose(text("after")).await.unwrap();
        }
        assert_eq!(joined.halted(), None);
    }
    let expected = [["before"; 5].as_slice(), &["after"; 6]].concat().join(" ");
    assert_eq!(cluster.list(1).await, expected);
}

#[tokio::test(start_paused = true)]
async fn all_nodes_are_replaced_one_at_a_time_without_losing_data() {
    let mut cluster = Cluster::start().await;
    cluster.leader().await;
    for node in 1..=3 {
        cluster.group(node).propose(text("x")).await.unwrap();
        let by = node + 3;
        cluster.join(by).await;
        let address = format!("node-{by}");
        let added = Change::AddLearner { node: NodeId(by), address: address.clone() };
        cluster.change(node, added).await;
        let replaced = Change::Replace { node: NodeId(node), by: NodeId(by), address };
        let via = if node == 3 { 4 } else { 3 };
        let membership = cluster.change(via, replaced).await;
        assert!(membership.member(NodeId(node)).is_none());
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.standing(node).await, Standing::Removed, "node {node} learns of its removal");
        cluster.crash(node).await;
    }
    for node in 4..=6 {
        assert_eq!(cluster.standing(node).await, Standing::Voter);
        assert_eq!(cluster.list(node).await, "x x x", "node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_membership_watch_reports_changes_and_a_restart_keeps_them() {
    let mut cluster = Cluster::start().await;
    cluster.leader().await;
    cluster.join(4).await;
    let mut watch = cluster.group(4).membership();
    assert_eq!(watch.borrow().version, 0, "the membership is not known yet");
    let added = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
    let membership = cluster.change(2, added).await;
    watch.wait_for(|known| known.version >= membership.version).await.unwrap();
    assert_eq!(watch.borrow().member(NodeId(4)).map(|member| member.role), Some(Role::Learner));
    cluster.crash(4).await;
    let again = cluster.spawn_node(4).await.unwrap();
    again.join_group(GROUP, List::default()).await.unwrap();
    cluster.nodes.insert(4, again);
    assert_eq!(cluster.standing(4).await, Standing::Learner);
}

#[tokio::test(start_paused = true)]
async fn a_learner_is_promoted_when_it_has_caught_up() {
    let mut cluster = Cluster::start().await;
    for _ in 0..50 {
        cluster.group(1).propose(text("x")).await.unwrap();
    }
    cluster.join(4).await;
    let added = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
    cluster.change(1, added).await;
    let in_time = Duration::from_secs(30);
    let membership = cluster.group(2).promote(NodeId(4), in_time).await.unwrap();
    assert_eq!(membership.member(NodeId(4)).map(|member| member.role), Some(Role::Voter));
    assert_eq!(
        cluster.group(2).promote(NodeId(4), in_time).await,
        Ok(membership),
        "promoting a voter changes nothing"
    );
    let error = cluster.group(2).promote(NodeId(9), Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(error, ChangeError::Refused(ChangeRejection::NoSuchMember { node: NodeId(9) }));
}

#[tokio::test(start_paused = true)]
async fn a_promotion_accepts_an_unlimited_timeout() {
    let mut cluster = Cluster::start().await;
    cluster.join(4).await;
    cluster.change(1, Change::AddLearner { node: NodeId(4), address: "node-4".into() }).await;
    let membership = cluster.group(2).promote(NodeId(4), Duration::MAX).await.unwrap();
    assert_eq!(membership.member(NodeId(4)).map(|member| member.role), Some(Role::Voter));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_rejects_consistent_reads() {
    let cluster = Cluster::start().await;
    cluster.group(3).propose(text("x")).await.unwrap();
    cluster.change(1, Change::Remove { node: NodeId(3) }).await;
    let left = cluster.group(3);
    left.membership().wait_for(|now| now.removed.contains(&NodeId(3))).await.unwrap();
    for read in [Read::Linearizable, Read::Lease] {
        let began = tokio::time::Instant::now();
        assert_eq!(left.query(read, text("")).await, Err(ReadError::Left));
        assert_eq!(began.elapsed(), Duration::ZERO, "the read fails immediately");
    }
    assert_eq!(left.query(Read::Stale { at_least: Slot::ZERO }, text("")).await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn an_impossible_change_reports_the_reason_and_a_remedy() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let group = cluster.group(leader);
    let version = group.membership().borrow().version;
    let remove = vec![Change::Remove { node: NodeId(9) }];
    let error = group.change_membership(version, remove.clone(), true).await.unwrap_err();
    assert_eq!(error.to_string(), "node 9 is not a member of the group; list the members and try again");
    let error = group.change_membership(version + 1, remove, true).await.unwrap_err();
    let present = version;
    let expected = version + 1;
    assert_eq!(error, ChangeError::Refused(ChangeRejection::VersionMismatch { expected, present }));
}
