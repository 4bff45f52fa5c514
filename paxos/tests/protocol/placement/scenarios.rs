//! One scenario for each way in which moving replicas can go wrong. Nodes 1 to 3 are the initial members.

use std::time::Duration;

use bytes::Bytes;
use paxos::{
    GroupId, NodeId, Read,
    placement::{Error, MAX_GROUPS, Map, Policy},
};
use paxos_testkit::search;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, REPLACE_AFTER, SECOND, loads},
    groups,
    parts::HOME,
    simulate,
};

const GROUP: GroupId = GroupId(1);

fn voters(map: &Map) -> Vec<u64> {
    map.groups[&GROUP].voters.iter().map(|node| node.0).collect()
}

/// One group on nodes 1 to 3, and the other nodes without a replica.
async fn one_group(nodes: u64) -> Cluster {
    let mut cluster = Cluster::new(1).bootstrap(1).await;
    cluster.start_clients(SECOND / 10);
    cluster.join(4..=nodes).await;
    assert_eq!(voters(&*cluster.settle().await), [1, 2, 3]);
    cluster
}

/// Moves the replica of `from` to `to`, by taking `from` down while the other nodes have no space.
async fn replace(cluster: &mut Cluster, from: u64, to: u64) {
    let map = cluster.local_map();
    for id in map.nodes.keys().map(|node| node.0) {
        cluster.change(id, |it| it.capacity = (id != to && !voters(&map).contains(&id)).then_some(0));
    }
    cluster.crash(from).await;
    cluster.until("the move", |map| voters(map).contains(&to) && !voters(map).contains(&from)).await;
}

async fn restart_and_release(cluster: &mut Cluster, id: u64) {
    cluster.start(id).await;
    cluster.until("the deletion", |map| !map.groups[&GROUP].unreleased.contains(&NodeId(id))).await;
}

#[test]
#[ignore = "slow"]
fn an_initial_member_that_returns_to_a_group_does_not_bootstrap_it_again() {
    simulate(1, async || {
        let mut cluster = one_group(4).await;
        replace(&mut cluster, 1, 4).await;
        restart_and_release(&mut cluster, 1).await;
        replace(&mut cluster, 2, 1).await;
        cluster.verify().await;
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_replays_an_old_map_keeps_a_replica_that_it_has_received_again() {
    for seed in search::seeds(1..4) {
        simulate(seed, async || {
            let mut cluster = one_group(4).await;
            replace(&mut cluster, 1, 4).await;
            // Node 1 saves a map that still orders the deletion.
            cluster.change(1, |it| it.fails_to_delete = true);
            cluster.start(1).await;
            let mut map = cluster.placement(1).watch();
            map.wait_for(|map| map.groups.get(&GROUP).is_some_and(|it| !it.unreleased.is_empty()))
                .await
                .unwrap();
            cluster.replica(1, HOME).unwrap().save_snapshot().await.unwrap();
            assert!(map.borrow().groups[&GROUP].unreleased.contains(&NodeId(1)));
            // Entries that leave the map unchanged, so that the order outlasts the opening of the replica.
            for _ in 0..10 {
                cluster.replica(1, HOME).unwrap().propose(Bytes::new()).await.unwrap();
            }
            cluster.change(1, |it| it.fails_to_delete = false);
            cluster.settle().await;
            replace(&mut cluster, 2, 1).await;
            cluster.settle().await;
            // Only the map should take long to replay.
            cluster.replica(1, GROUP).unwrap().save_snapshot().await.unwrap();
            cluster.crash(1).await;
            cluster.change(1, |it| it.read_delay = SECOND / 10);
            // One entry per read, so that the replay is still going on when the replicas have been opened.
            cluster.config.replica.max_message_bytes = 1;
            cluster.start(1).await;
            let opened = cluster.replica(1, GROUP).unwrap();
            cluster.verify().await;
            assert_eq!(opened.halted(), None, "the replica was deleted and fetched again");
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_stale_replica_forms_no_quorum_with_a_node_that_has_deleted_its_votes() {
    simulate(3, async || {
        let mut cluster = one_group(7).await;
        replace(&mut cluster, 1, 4).await;
        replace(&mut cluster, 2, 5).await;
        restart_and_release(&mut cluster, 2).await;
        // Node 2 opens an empty replica, and is then alone with node 1, for which it is still a voter.
        cluster.change(2, |it| it.capacity = None);
        cluster.crash(3).await;
        while cluster.replica(2, GROUP).is_none() {
            sleep(SECOND / 1_000).await;
        }
        cluster.network.partition(&[&[1, 2].map(NodeId), &[3, 4, 5, 6, 7].map(NodeId)]);
        cluster.lose_evidence(1);
        cluster.start(1).await;
        sleep(10 * SECOND).await;
        let stale = cluster.replica(1, GROUP).unwrap();
        assert!(stale.propose_within(Bytes::from_static(&[0; 8]), SECOND).await.is_err());
        cluster.network.heal();
        cluster.start(3).await;
        cluster.verify().await;
    });
}

#[test]
#[ignore = "slow"]
fn the_source_keeps_its_replica_until_a_quorum_of_the_new_voters_has_the_log() {
    simulate(4, async || {
        let mut cluster = one_group(4).await;
        cluster.join([5]).await;
        cluster.change(5, |it| it.capacity = Some(0));
        cluster.settle().await;
        let leader = cluster.leader(GROUP).unwrap();
        let others: Vec<_> = (1..=3).filter(|id| *id != leader.node().0).collect();
        cluster.drain(others[0]).await;
        while cluster.replica(4, GROUP).is_none_or(|it| it.membership().borrow().member(NodeId(4)).is_none())
        {
            sleep(SECOND / 1_000).await;
        }
        // The leader and the source alone choose the replacement.
        sleep(SECOND / 20).await;
        [others[1], 4].into_iter().for_each(|id| cluster.change(id, |it| it.write_delay = 3 * SECOND));
        sleep(3 * SECOND).await;
        [others[1], 4].into_iter().for_each(|id| cluster.change(id, |it| it.write_delay = Duration::ZERO));
        cluster.verify().await;
        assert!(voters(&cluster.local_map()).contains(&4));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_receives_only_what_fits_and_more_when_it_has_space_again() {
    simulate(5, async || {
        let mut cluster = Cluster::new(1).bootstrap(8).await;
        cluster.change(4, |it| it.capacity = Some(2));
        cluster.join([4]).await;
        assert_eq!(loads(&*cluster.settle().await)[3], 2);
        cluster.drain(1).await;
        let map = cluster.settle().await;
        assert!(map.waiting.as_ref().unwrap().ends_with("add a node or free space"), "{map}");
        cluster.change(4, |it| it.capacity = None);
        cluster.verify().await;
        assert_eq!(loads(&cluster.local_map()), [8; 3]);
    });
}

#[test]
#[ignore = "slow"]
fn a_move_to_a_node_that_dies_or_cannot_open_it_goes_to_another() {
    simulate(6, async || {
        let mut cluster = one_group(7).await;
        let target = |map: &Map| map.groups[&GROUP].moving.and_then(|it| it.to).map(|node| node.0);
        (4..=7).for_each(|id| cluster.change(id, |it| it.write_delay = SECOND / 4));
        cluster.drain(1).await;
        cluster.until("a move", |map| map.groups[&GROUP].moving.is_some_and(|it| it.is_ready)).await;
        let dead = target(&cluster.local_map()).unwrap();
        cluster.crash(dead).await;
        (4..=7).for_each(|id| cluster.change(id, |it| it.fails_to_open = true));
        cluster
            .until("the refusals", |map| map.waiting.as_ref().is_some_and(|why| why.contains("no node")))
            .await;
        (4..=7).for_each(|id| {
            cluster.change(id, |it| (it.fails_to_open, it.write_delay) = (false, Duration::ZERO));
        });
        cluster.until("the drain", |map| !map.nodes.contains_key(&NodeId(1))).await;
        assert!(!voters(&cluster.local_map()).contains(&dead));
        cluster.start(dead).await;
        cluster.verify().await;
    });
}

#[test]
#[ignore = "slow"]
fn nothing_is_repaired_while_a_third_of_the_nodes_are_down_unless_they_are_drained() {
    simulate(7, async || {
        let mut cluster = Cluster::new(3).bootstrap(2).await;
        cluster.join(4..=6).await;
        let before = cluster.settle().await;
        cluster.crash(1).await;
        cluster.crash(4).await;
        sleep(3 * REPLACE_AFTER).await;
        let map = cluster.local_map();
        assert_eq!(map.groups, before.groups);
        assert!(map.waiting.as_ref().unwrap().starts_with("a third or more of the nodes are down (2 of 6)"));
        cluster.drain(1).await;
        cluster.drain(4).await;
        cluster.verify().await;
        assert!(cluster.local_map().nodes.keys().map(|node| node.0).eq([2, 3, 5, 6]));
    });
}

#[test]
#[ignore = "slow"]
fn groups_restart_and_serve_without_the_home_group() {
    simulate(8, async || {
        let mut cluster = one_group(5).await;
        for id in 1..=5 {
            cluster.crash(id).await;
        }
        cluster.start(1).await;
        cluster.start(2).await;
        sleep(3 * SECOND).await;
        assert!(cluster.placement(1).map().await.is_err());
        cluster.replica(1, GROUP).unwrap().query(Read::Linearizable, Bytes::new()).await.unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn the_policy_changes_the_number_of_voters_unless_it_is_paused() {
    simulate(9, async || {
        let cluster = one_group(5).await;
        cluster.set_policy(|policy| (policy.voters, policy.paused) = (5, true)).await;
        assert_eq!(voters(&*cluster.settle().await).len(), 3);
        for count in [5, 1, 3] {
            cluster.set_policy(|policy| (policy.voters, policy.paused) = (count, false)).await;
            cluster.verify().await;
            assert_eq!(voters(&cluster.local_map()).len(), count);
        }
    });
}

#[test]
#[ignore = "slow"]
fn an_idle_cluster_quiesces() {
    simulate(10, async || {
        let mut cluster = Cluster::new(1).bootstrap(4).await;
        cluster.join([4]).await;
        cluster.settle().await;
        sleep(10 * SECOND).await;
        for group in groups(4).chain([HOME]) {
            assert!(cluster.leader(group).unwrap().status().await.replica.resting, "group {group}");
        }
    });
}

#[test]
fn invalid_requests_are_rejected_with_advice() {
    simulate(11, async || {
        let cluster = Cluster::new(1).bootstrap(1).await;
        let placement = cluster.placement(2);
        let before = cluster.local_map();
        let mut even = Policy::default();
        even.voters = 4;
        for (result, advice) in [
            (placement.set_policy(even).await, "choose 1, 3, 5 or 7"),
            (placement.set_draining(NodeId(9), true).await, "node 9 is not in the placement map"),
            (placement.create_groups([HOME]).await, "choose other ids"),
            (placement.create_groups(groups(MAX_GROUPS as u32 + 1)).await, "at most 1024 groups"),
        ] {
            assert!(matches!(&result, Err(Error::Rejected(why)) if why.ends_with(advice)), "{result:?}");
        }
        assert_eq!(placement.map().await.unwrap(), before);
    });
}

#[test]
#[ignore = "slow"]
fn a_quarantined_replica_is_kept_after_its_group_has_moved() {
    simulate(1, async || {
        let mut cluster = one_group(4).await;
        replace(&mut cluster, 1, 4).await;
        cluster.quarantine(1, GROUP).await;
        cluster.start(1).await;
        sleep(30 * SECOND).await;
        assert!(cluster.replica(1, GROUP).unwrap().halted().unwrap().contains("quarantined"));
        assert!(cluster.local_map().groups[&GROUP].unreleased.contains(&NodeId(1)));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_keeps_returning_briefly_is_replaced() {
    simulate(12, async || {
        let mut cluster = one_group(5).await;
        let leader = cluster.leader(HOME).unwrap().node().0;
        let flapping = (1..=3).find(|id| *id != leader).unwrap();
        for _ in 0..4 {
            cluster.crash(flapping).await;
            sleep(REPLACE_AFTER / 2).await;
            cluster.start(flapping).await;
            sleep(2 * SECOND).await;
        }
        assert!(!voters(&cluster.local_map()).contains(&flapping), "{}", cluster.local_map());
        cluster.verify().await;
    });
}

#[test]
#[ignore = "slow"]
fn a_node_in_maintenance_leads_nothing_and_keeps_its_replicas_until_that_ends() {
    simulate(13, async || {
        let mut cluster = one_group(5).await;
        let preferred = cluster.local_map().groups[&GROUP].preferred_leader.unwrap();
        let begin = |cluster: &Cluster, duration| {
            cluster.running.values().for_each(|(node, _)| node.set_maintenance(preferred, duration));
        };
        begin(&cluster, 60 * SECOND);
        for _ in 0..50 {
            sleep(SECOND).await;
            assert!([HOME, GROUP].iter().all(|group| cluster.leader(*group).unwrap().node() != preferred));
        }
        sleep(30 * SECOND).await;
        assert_eq!(cluster.leader(GROUP).unwrap().node(), preferred);

        begin(&cluster, 5 * REPLACE_AFTER);
        cluster.crash(preferred.0).await;
        sleep(4 * REPLACE_AFTER).await;
        assert_eq!(voters(&cluster.local_map()), [1, 2, 3]);
        cluster.until("the repair", |map| !voters(map).contains(&preferred.0)).await;
    });
}

#[test]
#[ignore = "slow"]
fn a_pinned_replica_is_replaced_when_its_node_dies_and_returns_with_it() {
    simulate(14, async || {
        let mut cluster = one_group(6).await;
        cluster.admin().pin(GROUP, [4, 5].map(NodeId).into()).await.unwrap();
        assert!(voters(&*cluster.settle().await).ends_with(&[4, 5]));
        cluster.crash(5).await;
        cluster.until("the repair", |map| !voters(map).contains(&5)).await;
        cluster.start(5).await;
        cluster.until("the return", |map| [4, 5].iter().all(|node| voters(map).contains(node))).await;
        cluster.verify().await;
    });
}
