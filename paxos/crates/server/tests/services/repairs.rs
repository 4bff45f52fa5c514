//! The comparison and the repair of a typed state, through the library's API.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use paxos::{
    NodeId,
    alarm::AlarmKind,
    internal::GroupExt as _,
    node::Condition,
    service::Machine,
    typed::{Service, TypedStateMachine},
};
use paxos_server::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::{advance, sleep};

/// Long enough for two periodic comparisons.
const TWO_ROUNDS: Duration = Duration::from_secs(20);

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
    sleep(TWO_ROUNDS).await;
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
    sleep(TWO_ROUNDS).await;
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

fn alarm<S: Service>(cluster: &Cluster<S>, node: u64, kind: AlarmKind) -> Option<String> {
    let alarms = cluster.replica(node).group().alarms().list();
    alarms.into_iter().find(|alarm| alarm.kind == kind).map(|alarm| alarm.text)
}

#[tokio::test(start_paused = true)]
async fn another_release_stops_and_raises_an_alarm_only_if_its_state_differs() {
    for (items, differs) in [(10, false), (11, true)] {
        let mut cluster = Cluster::start(stock::<false>(10)).await;
        cluster.stop_comparing();
        let upgraded = cluster.restart_with(3, move |_| Ok(Machine::new(stock::<true>(items)))).await;
        sleep(Duration::from_secs(5)).await;
        assert!(upgraded.group().metrics().digests.get() > 0);
        assert_eq!(upgraded.group().condition().withholds_state(), differs);
        assert_eq!(cluster.replica(1).handle().query(&0).await, Ok(0));
        let text = alarm(&cluster, 1, AlarmKind::StateDiffers);
        assert_eq!(text.map(|text| text.contains("stop the rollout")), differs.then_some(true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_state_is_reported_through_restarts_and_later_repairs_until_it_is_dismissed() {
    let mut cluster = with_odd_third_node::<true>(10).await;
    let first = alarm(&cluster, 3, AlarmKind::StateReplaced).unwrap();
    let (_, copy) = first.split_once("keeps ").unwrap();
    cluster.restart(3).await;
    sleep(TWO_ROUNDS).await;
    // Other alarms expire after an hour. A jump of the clock avoids two hours of heartbeats.
    advance(Duration::from_hours(2)).await;
    sleep(TWO_ROUNDS).await;
    assert_eq!(alarm(&cluster, 3, AlarmKind::StateReplaced).as_ref(), Some(&first));

    cluster.replica(3).handle().query(&5).await.unwrap();
    cluster.handle().call(&()).await.unwrap();
    sleep(TWO_ROUNDS).await;
    let second = alarm(&cluster, 3, AlarmKind::StateReplaced).unwrap();
    assert!(
        second.contains("2 times") && second.contains(copy) && second.contains("'replaced-again'"),
        "{second}"
    );

    assert_eq!(cluster.replica(3).group().dismiss_replaced_state().await, Ok(true));
    sleep(Duration::from_secs(1)).await;
    cluster.restart(3).await;
    assert_eq!(cluster.replica(3).group().dismiss_replaced_state().await, Ok(false));
}

/// Node 3 is outvoted after all nodes have restarted from their snapshots, and have then run for `uptime`.
async fn with_suspended_third_node(uptime: Duration) -> Cluster<Stock<true>> {
    let mut cluster = Cluster::start(stock(10)).await;
    cluster.stop_comparing();
    cluster.handle().call(&()).await.unwrap();
    sleep(TWO_ROUNDS).await;
    cluster.replica(3).handle().query(&5).await.unwrap();
    for node in 1..=3 {
        cluster.replica(node).group().save_snapshot().await.unwrap();
    }
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    sleep(uptime).await;
    assert!(
        cluster.replica(3).group().alarms().text(AlarmKind::Withheld).unwrap().contains("proves nothing")
    );
    assert!(alarm(&cluster, 1, AlarmKind::StateDiffers).is_some());
    cluster
}

async fn choose_an_outvoted_state(pause: Duration) {
    let cluster = with_suspended_third_node(TWO_ROUNDS).await;
    cluster.replica(3).group().keep_state().await.unwrap();
    for node in [1, 2] {
        sleep(pause).await;
        cluster.replica(node).group().adopt_state(NodeId(3)).await.unwrap();
    }
    sleep(TWO_ROUNDS).await;
    for node in 1..=3 {
        assert_eq!(cluster.replica(node).handle().query(&0).await, Ok(5));
        assert_eq!(cluster.replica(node).group().metrics().digest_mismatches.get(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_choose_a_state_that_was_outvoted() {
    choose_an_outvoted_state(TWO_ROUNDS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_chosen_state_waits_for_minutes_until_it_is_adopted() {
    choose_an_outvoted_state(Duration::from_mins(2)).await;
}

async fn stays_withheld(period: Duration) {
    let mut cluster = with_suspended_third_node(period).await;
    cluster.restart(3).await;
    assert!(cluster.replica(3).group().condition().withholds_state());
    cluster.kill(1).await;
    cluster.replica(3).group().adopt_state(NodeId(1)).await.unwrap_err();
    sleep(period).await;
    assert!(
        cluster.replica(3).group().condition().withholds_state()
            && cluster.replica(3).group().last_repair().is_none()
    );
}

#[tokio::test(start_paused = true)]
async fn an_outvoted_state_stays_withheld_through_a_restart_and_a_failed_adoption() {
    stays_withheld(TWO_ROUNDS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_outvoted_state_stays_withheld_beyond_the_longest_backoff() {
    stays_withheld(Duration::from_mins(10)).await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_no_replica_answers_until_a_state_is_adopted() {
    let mut cluster = with_suspended_third_node(TWO_ROUNDS).await;
    cluster.replica(2).handle().query(&1).await.unwrap();
    cluster.replica(2).group().save_snapshot().await.unwrap();
    // It causes a comparison, which may withhold its reply.
    let _ = cluster.handle().call(&()).await;
    sleep(TWO_ROUNDS).await;
    cluster.restart(1).await;
    for node in 1..=3 {
        let handle = cluster.replica(node).handle();
        for error in [handle.query(&0).await.unwrap_err(), handle.call(&()).await.unwrap_err()] {
            assert!(error.to_string().contains("member adopt"), "{error}");
        }
        assert!(alarm(&cluster, node, AlarmKind::StateDisputed).is_some());
    }
    sleep(TWO_ROUNDS).await;
    for node in [1, 2] {
        cluster.replica(node).group().adopt_state(NodeId(3)).await.unwrap();
    }
    sleep(TWO_ROUNDS).await;
    for node in 1..=3 {
        assert_eq!(cluster.replica(node).handle().query(&0).await, Ok(5));
        assert!(cluster.replica(node).group().in_sync(0).await.in_sync);
    }
}

/// Nodes 1 and 3 differ, and node 2 is down.
async fn with_a_tie() -> Cluster<Stock<true>> {
    let mut cluster = Cluster::start(stock(10)).await;
    cluster.stop_comparing();
    sleep(TWO_ROUNDS).await;
    cluster.kill(2).await;
    cluster.replica(3).handle().query(&5).await.unwrap();
    cluster.replica(1).handle().call(&()).await.unwrap();
    sleep(TWO_ROUNDS).await;
    assert_eq!([1, 3].map(|node| cluster.replica(node).group().condition()), [Condition::Disputed; 2]);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_returns_ends_a_tie_without_an_operator() {
    let mut cluster = with_a_tie().await;
    cluster.restart(2).await;
    sleep(TWO_ROUNDS).await;
    for node in [1, 2] {
        assert_eq!(cluster.replica(node).handle().query(&0).await, Ok(0));
    }
    assert_ne!(cluster.replica(3).handle().query(&0).await, Ok(5));
}

async fn chosen_state_serves_after_a_restart(uptime: Duration) {
    let mut cluster = with_a_tie().await;
    cluster.replica(1).group().keep_state().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    cluster.restart(1).await;
    sleep(uptime).await;
    assert_eq!(cluster.replica(1).handle().query(&0).await, Ok(0));
    assert_eq!(cluster.replica(3).group().condition(), Condition::Disputed);
}

#[tokio::test(start_paused = true)]
async fn a_chosen_state_serves_without_a_majority_even_after_a_restart() {
    chosen_state_serves_after_a_restart(TWO_ROUNDS).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_chosen_state_serves_without_a_majority_beyond_the_longest_backoff() {
    chosen_state_serves_after_a_restart(Duration::from_mins(5)).await;
}
