//! Groups of different bootstraps never mix, even if all their ids are the same.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use paxos::{
    Change, Group, GroupId, GroupIdentity, Member, Membership, Node, NodeId, Slot,
    alarm::AlarmKind,
    node::{Condition, Config},
    transport::Peer,
};
use paxos_testkit::search;
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{Cluster, GROUP, config, members, text},
    doubles::{Disk, Snapshots},
    list::List,
};

/// Long enough for several elections.
const SETTLE: Duration = Duration::from_secs(5);
/// The length of an outage, and of a wait that shows that something does not happen.
const LONG: Duration = Duration::from_secs(30);

async fn with_data(config: Config) -> (Cluster, GroupIdentity) {
    let cluster = Cluster::start_with_snapshots(config).await;
    cluster.group(1).propose(text("old")).await.unwrap();
    sleep(SETTLE).await;
    let identity = cluster.group(1).identity().expect("the first leader has recorded one");
    (cluster, identity)
}

async fn wipe(cluster: &mut Cluster, node: u64) {
    cluster.crash(node).await;
    cluster.disks.insert(node, Disk::another(node));
    cluster.snapshots.insert(node, Snapshots::default());
}

/// The nodes that `node` reports as members of another bootstrap.
fn foreigners(cluster: &Cluster, node: u64) -> Vec<u64> {
    let strangers = cluster.nodes[&node].strangers().into_iter();
    strangers.filter(|stranger| stranger.is_foreign).map(|stranger| stranger.node.0).collect()
}

#[tokio::test(start_paused = true)]
async fn the_identity_survives_restarts_and_the_replacement_of_every_disk() {
    let (mut cluster, identity) = with_data(config()).await;
    for node in 1..=3 {
        wipe(&mut cluster, node).await;
        cluster.start_node(node).await;
        sleep(SETTLE).await;
        assert_eq!(
            cluster.group(node).identity(),
            Some(identity),
            "{:?}",
            cluster.group(node).status().await
        );
        cluster.crash(node).await;
        cluster.start_node(node).await;
        let group = cluster.group(node);
        assert_eq!(group.identity(), Some(identity));
        assert_eq!(group.membership().borrow().removed, []);
        assert_eq!(group.status().await.replica.membership.removed, []);
    }
    assert_eq!(cluster.list(1).await, "old");
    assert!(cluster.nodes.values().all(|node| node.strangers().is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_rebuilt_with_its_clock_behind_halts_and_says_so() {
    let (mut cluster, _) = with_data(config()).await;
    wipe(&mut cluster, 3).await;
    cluster.start_node(3).await;
    sleep(SETTLE).await;
    cluster.group(3).propose(text("later")).await.unwrap();
    sleep(SETTLE).await;
    wipe(&mut cluster, 3).await;
    // This disk's incarnations start below those of the one that it replaces.
    cluster.disks.insert(3, Disk::new(3));
    cluster.start_node(3).await;
    sleep(SETTLE).await;
    let halted = cluster.group(3).halted();
    assert!(halted.as_ref().is_some_and(|why| why.contains("Correct the clock")), "{halted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_without_an_identity_acquires_one() {
    let mut unpinned = config();
    unpinned.replica.pin_storages = false;
    let mut cluster = Cluster::start_with(unpinned).await;
    cluster.group(1).propose(text("old")).await.unwrap();
    sleep(LONG).await;
    assert_eq!(cluster.group(1).identity(), None);
    cluster.config = config();
    for node in 1..=3 {
        cluster.crash(node).await;
        cluster.start_node(node).await;
        assert_eq!(cluster.list(node).await, "old");
    }
    sleep(SETTLE).await;
    let identities = [1, 2, 3].map(|node| cluster.group(node).identity());
    assert!(identities[0].is_some() && identities == [identities[0]; 3], "{identities:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_bootstrap_stays_apart_from_the_first_and_both_report_it() {
    for seed in search::seeds(0..10) {
        let (mut cluster, identity) = with_data(Config { seed: Some(seed), ..config() }).await;
        cluster.crash(2).await;
        cluster.crash(3).await;
        wipe(&mut cluster, 1).await;
        let node = cluster.spawn_node(1).await.unwrap();
        let second = node.bootstrap_group(GROUP, "node-1", List::default()).await.unwrap();
        cluster.nodes.insert(1, node);
        assert!(second.identity().is_some_and(|second| second != identity));
        // Its log becomes longer than the first one.
        for _ in 0..seed {
            second.propose(text("new")).await.unwrap();
        }
        let expected = cluster.list(1).await;
        let add = |node| Change::AddLearner { node: NodeId(node), address: format!("node-{node}") };
        let version = second.membership().borrow().version;
        second.change_membership(version, vec![add(2), add(3)], false).await.unwrap();

        cluster.start_node(2).await;
        cluster.start_node(3).await;
        sleep(LONG).await;
        assert_eq!([cluster.list(2).await, cluster.list(3).await], ["old", "old"]);
        assert_eq!(cluster.list(1).await, expected);
        assert!(foreigners(&cluster, 2) == [1] && !foreigners(&cluster, 1).is_empty());
        second.promote(NodeId(2), LONG).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_node_at_a_reused_address_hears_nothing_from_the_cluster_that_dials_it() {
    let (mut cluster, _) = with_data(config()).await;
    wipe(&mut cluster, 3).await;
    // The new node 3 lists other machines as its nodes 1 and 2.
    for other in [1, 2] {
        cluster.network.is_at(3, other, "production");
    }
    cluster.start_node(3).await;
    let heard = Arc::new(AtomicUsize::new(0));
    let count = heard.clone();
    cluster.nodes[&3].on_broadcast(move |_, _| _ = count.fetch_add(1, Relaxed));
    for _ in 0..20 {
        cluster.group(1).propose(text("secret")).await.unwrap();
        assert_eq!(cluster.nodes[&1].broadcast("secret"), 0);
        sleep(Duration::from_secs(1)).await;
    }

    assert_eq!(cluster.group(3).status().await.replica.last, Slot::ZERO);
    assert!(
        heard.load(Relaxed) == 0 && cluster.nodes[&3].peers().iter().all(|peer| peer.alive != Some(true))
    );
    let strangers = cluster.nodes[&3].strangers();
    assert!(!strangers.is_empty() && strangers.iter().all(|stranger| !stranger.is_foreign), "{strangers:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_empty_majority_does_not_bootstrap_while_a_member_with_data_is_up() {
    for seed in search::seeds(0..20) {
        let (mut cluster, identity) = with_data(Config { seed: Some(seed), ..config() }).await;
        for node in [1, 2] {
            wipe(&mut cluster, node).await;
        }
        // Node 1 can hear of the group only from node 2.
        if seed % 2 == 0 {
            cluster.network.is_at(1, 3, "elsewhere");
        }
        for node in [1, 2] {
            cluster.start_node(node).await;
        }
        sleep(LONG).await;
        for node in 1..=3 {
            let group = cluster.group(node);
            assert!(!group.is_leader() && group.identity().is_none_or(|own| own == identity), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_strict_node_joins_only_the_cluster_that_its_discovery_finds() {
    for is_found in [false, true] {
        let (mut cluster, identity) = with_data(config()).await;
        let seed = cluster.follower().await;
        for other in 1..=3 {
            cluster.network.is_at(4, other, &format!("node-{other}"));
        }
        let address = if is_found { format!("node-{seed}") } else { "staging".into() };
        let peer = Peer { node: NodeId(seed), address };
        let builder = Node::builder(Disk::new(4), cluster.network.transport()).config(config());
        let builder = builder.discovery(move || std::future::ready(vec![peer.clone()]));
        let node = builder.strict_bootstrap().spawn().await.unwrap();
        let joined = node.join_group(GROUP, List::default()).await.unwrap();
        cluster.nodes.insert(4, node);
        sleep(LONG).await;

        let group = cluster.group(1);
        let add = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
        let version = group.membership().borrow().version;
        assert_eq!(group.change_membership(version, vec![add], false).await.unwrap().removed, []);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(joined.identity(), is_found.then_some(identity));
    }
}

/// The nodes that `group` names as those that it waits for.
fn awaited(group: &Group) -> Vec<u64> {
    let alarms = group.alarms().list().into_iter().filter(|alarm| alarm.kind == AlarmKind::AbsentMember);
    alarms.filter_map(|alarm| Some(alarm.peer?.0)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_first_election_needs_every_initial_member() {
    let mut cluster = Cluster::start().await;
    cluster.crash(3).await;
    sleep(LONG).await;
    for node in [1, 2] {
        assert_eq!((*cluster.group(node).leader().borrow(), awaited(&cluster.group(node))), (None, vec![3]));
    }
    cluster.start_node(3).await;
    cluster.group(1).propose(text("new")).await.unwrap();
    sleep(SETTLE).await;
    assert!((1..=3).all(|node| awaited(&cluster.group(node)).is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_majority_restarts_alone_right_after_the_first_write() {
    let mut cluster = Cluster::start().await;
    cluster.group(1).propose(text("first")).await.unwrap();
    let leader = cluster.leader().await;
    for node in 1..=3 {
        cluster.crash(node).await;
    }
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.start_node(*node).await;
    }
    sleep(SETTLE).await;
    assert_eq!(cluster.list(others[0]).await, "first");
}

#[tokio::test(start_paused = true)]
async fn a_running_cluster_adds_a_group_without_a_member_that_is_down_or_lacks_it() {
    for is_down in [false, true] {
        let (mut cluster, _) = with_data(config()).await;
        if is_down {
            cluster.crash(3).await;
        }
        let add = async |node: u64| {
            cluster.nodes[&node].add_group(GroupId(7), members(1..=3), List::default()).await.unwrap()
        };
        let (first, _) = (add(1).await, add(2).await);
        sleep(SETTLE).await;
        assert!(first.identity().is_some() && awaited(&first).is_empty());
    }
}

async fn start_alone(cluster: &mut Cluster) -> Group {
    let node = cluster.spawn_node(1).await.unwrap();
    let group = node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    cluster.nodes.insert(1, node);
    cluster.network.connect_to(1);
    group
}

async fn start_joining(cluster: &mut Cluster, id: u64) {
    let node = cluster.spawn_node(id).await.unwrap();
    node.join_group(GROUP, List::default()).await.unwrap();
    cluster.nodes.insert(id, node);
}

/// A group of three voters that began on node 1 alone, which has now lost its disk.
async fn grown_from_a_lost_node(config: Config) -> Cluster {
    let mut cluster = Cluster::start_with_snapshots(config).await;
    for node in 1..=3 {
        cluster.crash(node).await;
        // As on a real network, node 1 cannot reply to a peer whose address it lacks.
        cluster.network.is_at(1, node, &format!("node-{node}"));
    }
    let group = start_alone(&mut cluster).await;
    group.propose(text("old")).await.unwrap();
    for node in [2, 3] {
        start_joining(&mut cluster, node).await;
        sleep(SETTLE).await;
        let add = Change::AddLearner { node: NodeId(node), address: format!("node-{node}") };
        let version = group.membership().borrow().version;
        group.change_membership(version, vec![add], false).await.unwrap();
        group.promote(NodeId(node), LONG).await.unwrap();
    }
    sleep(SETTLE).await;
    wipe(&mut cluster, 1).await;
    sleep(LONG).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_sole_initial_member_on_a_new_disk_catches_up_from_its_former_peers() {
    for needs_snapshot in [false, true] {
        let mut config = config();
        if needs_snapshot {
            (config.replica.snapshot_entries, config.replica.keep_entries) = (2, 0);
        }
        let mut cluster = grown_from_a_lost_node(config).await;
        let group = start_alone(&mut cluster).await;
        sleep(SETTLE).await;
        assert_eq!(group.identity(), cluster.group(2).identity());
        cluster.crash(3).await;
        sleep(SETTLE).await;
        assert_eq!(cluster.list(1).await, "old", "node 1 votes again");
    }
}

#[tokio::test(start_paused = true)]
async fn an_initial_member_that_adds_its_first_group_late_still_waits_for_former_peers() {
    let cluster = grown_from_a_lost_node(config()).await;
    let node = cluster.spawn_node(1).await.unwrap();
    cluster.network.connect_to(1);
    sleep(LONG).await;
    let group = node.add_group(GROUP, members([1]), List::default()).await.unwrap();
    sleep(SETTLE).await;
    assert_eq!(group.identity(), cluster.group(2).identity());
}

#[tokio::test(start_paused = true)]
async fn a_sole_initial_member_halts_for_as_long_as_former_peers_that_came_late_are_there() {
    let mut cluster = grown_from_a_lost_node(config()).await;
    for node in [2, 3] {
        cluster.crash(node).await;
    }
    let began = Instant::now();
    let group = start_alone(&mut cluster).await;
    group.propose(text("new")).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(1500));
    for node in [2, 3] {
        start_joining(&mut cluster, node).await;
    }
    sleep(LONG).await;
    assert_eq!(group.condition(), Condition::Halted { awaits_operator: true });
    assert_eq!(cluster.list(2).await, "old");

    for node in 1..=3 {
        cluster.crash(node).await;
    }
    start_alone(&mut cluster).await;
    sleep(LONG).await;
    assert_eq!(cluster.list(1).await, "new");
}

#[tokio::test(start_paused = true)]
async fn a_single_node_ignores_a_cluster_that_knows_its_address_under_another_name() {
    let mut cluster = grown_from_a_lost_node(config()).await;
    let node = cluster.spawn_node(1).await.unwrap();
    let alone = Membership::new([Member::voter(NodeId(1), "staging")]);
    let group = node.add_group(GROUP, alone, List::default()).await.unwrap();
    cluster.nodes.insert(1, node);
    cluster.network.connect_to(1);
    sleep(LONG).await;
    group.propose(text("new")).await.unwrap();
    assert_eq!([cluster.list(1).await, cluster.list(2).await], ["new", "old"]);
    assert!(!foreigners(&cluster, 1).is_empty());
}
