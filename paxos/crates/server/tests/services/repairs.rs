//! The comparison and the repair of a typed state, through the library's API.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use paxos::{NodeId, service::Machine, typed::TypedStateMachine};
use paxos_server::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

/// A query changes one replica.
#[derive(Clone, Serialize, Deserialize)]
struct Stock<const AUTO_REPAIR: bool>(RefCell<BTreeMap<u32, u32>>);

impl<const AUTO_REPAIR: bool> TypedStateMachine for Stock<AUTO_REPAIR> {
    type Command = ();
    type Reply = ();
    type Query = u32;
    type Answer = u32;

    const AUTO_REPAIR: bool = AUTO_REPAIR;

    fn apply(&mut self, (): ()) {}

    fn query(&self, add: u32) -> u32 {
        *self.0.borrow_mut().entry(7).and_modify(|count| *count += add).or_default()
    }
}

fn stock<const AUTO_REPAIR: bool>(items: u32) -> Stock<AUTO_REPAIR> {
    Stock(RefCell::new((0..items).map(|item| (item, 0)).collect()))
}

async fn with_odd_third_node<const AUTO_REPAIR: bool>(items: u32) -> Cluster<Stock<AUTO_REPAIR>> {
    let cluster = Cluster::start(stock(items)).await;
    cluster.stop_comparing();
    cluster.replica(3).handle().query(&5).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_outvoted_replica_of_an_idle_group_repairs_itself() {
    let cluster = with_odd_third_node::<true>(10).await;
    assert_eq!(cluster.replica(3).handle().query(&0).await, Ok(0));
    assert!(cluster.replica(3).group().last_repair().unwrap().1.contains("differed from the majority"));
    assert!((1..=3).all(|node| cluster.replica(node).group().metrics().digest_mismatches.get() == 0));
}

#[tokio::test(start_paused = true)]
async fn a_service_that_opts_out_keeps_serving_and_shows_its_one_difference() {
    let cluster = with_odd_third_node::<false>(2_000).await;
    assert_eq!(cluster.replica(3).handle().query(&0).await, Ok(5));
    assert!(cluster.replica(3).group().digest_comparison().borrow().as_ref().unwrap().is_disputed);
    let found = cluster.replica(1).group().differences().await.unwrap();
    assert_eq!(found.sets, [vec![NodeId(1), NodeId(2)], vec![NodeId(3)]]);
    assert_eq!(found.places, [("state[7]".into(), vec![Some("0".into()), Some("5".into())])]);
}

#[tokio::test(start_paused = true)]
async fn a_comparison_reports_the_difference_whose_repair_it_causes() {
    let cluster = Cluster::start(stock::<true>(2_000)).await;
    cluster.stop_comparing();
    cluster.replica(3).handle().query(&5).await.unwrap();
    let found = cluster.replica(1).group().differences().await.unwrap();
    assert_eq!(found.sets, [vec![NodeId(1), NodeId(2)], vec![NodeId(3)]]);
    sleep(Duration::from_secs(20)).await;
    let later = cluster.replica(1).group().differences().await.unwrap();
    assert_eq!([found.repairs[2], later.repairs[2]], [(NodeId(3), 0), (NodeId(3), 1)]);
}

#[tokio::test(start_paused = true)]
async fn adopting_the_state_of_a_node_that_is_down_fails_and_changes_nothing() {
    let mut cluster = with_odd_third_node::<false>(10).await;
    cluster.kill(1).await;
    cluster.replica(3).group().adopt_state(NodeId(1)).await.unwrap_err();
    assert_eq!(cluster.replica(3).handle().query(&0).await, Ok(5));
    assert_eq!(cluster.replica(3).group().differences().await.unwrap().missing[0].0, NodeId(1));
}

#[tokio::test(start_paused = true)]
async fn another_release_with_another_state_raises_no_alarm() {
    let mut cluster = Cluster::start(stock::<false>(10)).await;
    let upgraded = cluster.restart_with(3, |_| Ok(Machine::new(stock::<true>(11)))).await;
    sleep(Duration::from_secs(20)).await;
    for group in [upgraded.group(), cluster.replica(1).group()] {
        assert!(group.metrics().digests.get() > 0 && group.metrics().alarms.get() == 0);
    }
}
