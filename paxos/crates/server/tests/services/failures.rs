use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use paxos::{Read, service::Error};
use paxos_server::testing::Cluster;
use paxos_transports::in_process::Faults;
use tokio::{task::JoinSet, time::sleep};

use crate::tally::{Command::Add, Tally};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_execute_once_with_the_same_time_and_seed_everywhere_through_kills_and_partitions() {
    let began = SystemTime::now();
    let mut cluster = Cluster::start(Tally::default()).await;
    cluster.network().set_faults(Faults {
        delay: Duration::from_millis(5)..Duration::from_millis(20),
        ..Faults::default()
    });
    let mut clients = JoinSet::new();
    for tally in [(); 4].map(|()| cluster.handle()) {
        clients.spawn(async move {
            for _ in 0..100 {
                tally.call(&Add(1)).await.unwrap();
            }
        });
    }
    for round in 0..6 {
        sleep(Duration::from_millis(400)).await;
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            cluster.kill(leader).await;
        } else {
            cluster.partition(leader);
        }
        sleep(Duration::from_millis(1_300)).await;
        cluster.heal();
        cluster.restart(leader).await;
    }
    clients.join_all().await;
    let tally = cluster.handle().query(&()).await.unwrap();
    assert_eq!(tally.sum, 400);
    assert!(tally.stamps.is_sorted_by_key(|(time, _)| *time));
    assert!(tally.stamps[0].0 + Duration::from_millis(1) >= began);
    assert_eq!(tally.stamps.iter().map(|(_, seed)| seed).collect::<BTreeSet<_>>().len(), 400);
    for node in 1..=3 {
        assert_eq!(cluster.replica(node).handle().query(&()).await.unwrap(), tally);
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_says_whether_a_retry_is_safe() {
    let cluster = Cluster::start(Tally::default()).await;
    let leader = cluster.leader().await;
    let tally = cluster.replica(leader).handle();
    tally.call(&Add(1)).await.unwrap();
    cluster.partition(leader);
    let accepted = tally.call(&Add(10)).await.unwrap_err();
    assert_eq!((&accepted, accepted.is_safe_to_retry()), (&Error::Unknown, false));
    for refused in [tally.call(&Add(100)).await.unwrap_err(), tally.query(&()).await.unwrap_err()] {
        assert!(matches!(refused, Error::Unavailable(_)) && refused.is_safe_to_retry(), "{refused}");
    }
    assert_eq!(tally.query_with(Read::Stale { at_least: paxos::Slot::ZERO }, &()).await.unwrap().sum, 1);
    cluster.heal();
    assert!(tally.call(&Add(0)).await.unwrap() < 100);
}

#[tokio::test(start_paused = true)]
async fn every_replica_notifies_after_it_has_applied_a_command() {
    let cluster = Cluster::start(Tally::default()).await;
    let tally = cluster.handle();
    tally.call(&Add(1)).await.unwrap();
    for node in 1..=3 {
        let replica = cluster.replica(node);
        let before = replica.handle().query(&()).await.unwrap().sum;
        let mut applied = replica.applied();
        sleep(Duration::from_secs(5)).await;
        assert!(!applied.has_changed().unwrap());
        tally.call(&Add(1)).await.unwrap();
        applied.changed().await.unwrap();
        let local = replica.handle().query_with(Read::Stale { at_least: paxos::Slot::ZERO }, &());
        assert_eq!(local.await.unwrap().sum, before + 1);
    }
}
