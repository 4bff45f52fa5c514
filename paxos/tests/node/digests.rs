//! Replicas compare their state digests.

use std::time::Duration;

use paxos::{
    Change, Group, Node, NodeId, Quarantine, Read,
    internal::TypedGroup,
    typed::{Typed, TypedStateMachine},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    cluster::{GROUP, config, members},
    doubles::{Disk, Network},
};

/// The initial `stock` models a database file that was copied to the node.
#[derive(Clone, Serialize, Deserialize)]
struct Shop<const STABLE: bool> {
    stock: u64,
}

impl<const STABLE: bool> TypedStateMachine for Shop<STABLE> {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, add: u64) -> u64 {
        self.stock += add;
        self.stock
    }

    fn query(&self, (): ()) -> u64 {
        self.stock
    }

    // `may_block` selects the thread that captures the state for a digest. Varying it tests both cases.
    fn may_block(&self) -> bool {
        STABLE
    }

    fn digest_is_stable(&self) -> bool {
        STABLE
    }
}

#[derive(Default)]
struct Shops<const STABLE: bool> {
    network: Network,
    nodes: Vec<Node>,
}

impl<const STABLE: bool> Shops<STABLE> {
    async fn start(&mut self, disk: &Disk, stock: u64) -> Group {
        let node = Node::spawn(config(), disk.clone(), self.network.transport()).await.unwrap();
        let machine = Typed::new(Shop::<STABLE> { stock });
        let group = match node.identity().node.0 {
            1..=3 => node.add_group(GROUP, members(1..=3), machine).await,
            _ => node.join_group(GROUP, machine).await,
        };
        self.nodes.push(node);
        group.unwrap()
    }

    async fn bootstrap(&mut self, stocks: [u64; 3]) -> Vec<Group> {
        let mut groups = Vec::new();
        for (node, stock) in (1..).zip(stocks) {
            groups.push(self.start(&Disk::new(node), stock).await);
        }
        groups
    }

    /// Three members with a stock of 600, and a learner that replays their log onto an empty state.
    async fn fork(&mut self, disk: &Disk) -> (Vec<Group>, Group) {
        let groups = self.bootstrap([600; 3]).await;
        Self::typed(&groups[0]).propose(&1).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        let fourth = self.start(disk, 0).await;
        let version = groups[0].membership().borrow().version;
        let add = Change::AddLearner { node: NodeId(4), address: "node-4".into() };
        groups[0].change_membership(version, vec![add], false).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        (groups, fourth)
    }

    fn typed(group: &Group) -> TypedGroup<Shop<STABLE>> {
        TypedGroup::new(group.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_joins_with_a_different_state_raises_an_alarm_everywhere() {
    let mut shops = Shops::<false>::default();
    let (groups, fourth) = shops.fork(&Disk::new(4)).await;
    // A report that arrives before the membership is dropped.
    let compared = fourth.digest_comparison().borrow().clone().unwrap();
    assert!(compared.equal.is_empty() && compared.different.len() >= 2, "{compared:?}");
    for group in &groups {
        assert_eq!(group.digest_comparison().borrow().as_ref().unwrap().different, [NodeId(4)]);
        assert_eq!(group.metrics().digest_mismatches.get(), 1);
    }
    sleep(Duration::from_mins(1)).await;
    for group in groups.iter().chain([&fourth]) {
        assert!(group.metrics().alarms.get() > 0 && group.halted().is_none(), "{group:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stable_digest_quarantines_the_forked_member_until_it_is_rebuilt() {
    let mut shops = Shops::<true>::default();
    let disk = Disk::new(4);
    let (groups, fourth) = shops.fork(&disk).await;
    assert!(fourth.halted().unwrap().contains("quarantined"));
    assert!(matches!(fourth.status().await.replica.quarantine, Some(Quarantine::Diverged { .. })));

    shops.nodes.pop().unwrap().shutdown().await.unwrap();
    assert!(
        shops.start(&disk, 600).await.wait_halted().await.contains("quarantined"),
        "the quarantine is durable"
    );

    shops.nodes.pop().unwrap().shutdown().await.unwrap();
    let rebuilt = shops.start(&Disk::another(4), 600).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(Shops::<true>::typed(&rebuilt).query(Read::Linearizable, &()).await, Ok(601));
    for group in groups.iter().chain([&rebuilt]) {
        assert_eq!((group.halted(), group.metrics().digest_mismatches.get()), (None, 0));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_minority_is_quarantined_whichever_node_leads() {
    for odd in 0..3 {
        let mut shops = Shops::<true>::default();
        let groups = shops.bootstrap(std::array::from_fn(|node| u64::from(node == odd))).await;
        assert!(groups[odd].wait_halted().await.contains("quarantined"));
        sleep(Duration::from_secs(30)).await;
        assert_eq!(Shops::<true>::typed(&groups[(odd + 1) % 3]).propose(&5).await, Ok(5));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_no_node_is_quarantined() {
    let mut shops = Shops::<true>::default();
    let groups = shops.bootstrap([1, 2, 3]).await;
    sleep(Duration::from_secs(30)).await;
    for group in groups {
        assert_eq!((group.halted(), group.metrics().digest_mismatches.get()), (None, 2));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn equal_replicas_are_compared_under_load_and_on_request_but_not_while_idle() {
    let mut shops = Shops::<true>::default();
    let groups = shops.bootstrap([0; 3]).await;
    for step in 0..600 {
        drop(Shops::<true>::typed(&groups[step % 3]).propose(&1));
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_secs(30)).await;
    let digests = || groups.iter().map(|group| group.metrics().digests.get()).collect::<Vec<_>>();
    let before = digests();
    assert!(before.iter().all(|count| (6..=9).contains(count)), "{before:?}");
    sleep(Duration::from_mins(5)).await;
    assert_eq!(digests(), before);

    let mut comparison = groups[0].digest_comparison();
    groups[0].compare_digests();
    comparison.changed().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(comparison.borrow().as_ref().unwrap().equal, [2, 3].map(NodeId));
    assert!(groups.iter().all(|group| group.metrics().alarms.get() == 0));
}
