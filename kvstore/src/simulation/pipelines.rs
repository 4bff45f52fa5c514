//! Long pipelines between distant nodes. Virtual time passes only while a node waits, so it counts round trips.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use paxos_transports::in_process::Faults;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep},
};

use super::{
    cluster::{Cluster, Urls},
    network::Port,
    pipe::End,
    plan::Plan,
    world::World,
};

const ROUND_TRIP: Duration = Duration::from_millis(70);
const ATTEMPTS: usize = 5;

/// Three nodes that have measured the round trip, and the leader among them.
async fn distant_cluster() -> (Cluster, u64) {
    fastrand::seed(1);
    let plan = Plan { voters: 3, groups: 1, snapshot_entries: 10_000, evicts: false, ..Plan::with(0, &[]) };
    let cluster = Cluster::new(Arc::new(World::new(plan)), Urls::default());
    cluster.start_members();
    let delay = ROUND_TRIP / 2..ROUND_TRIP / 2 + Duration::from_nanos(1);
    cluster.world.network.set_faults(Faults { delay, ..Faults::default() });
    cluster.wait_until_ready().await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let leader = cluster.processes.store(1).unwrap().cluster.leader(0).unwrap().0;
    for _ in 0..4 {
        exchange(&mut connect(&cluster, leader), "SET key 0\r\n", "+OK\r\n").await;
    }
    (cluster, leader)
}

fn connect(cluster: &Cluster, node: u64) -> End {
    cluster.world.network.connect(node, Port::Resp).unwrap()
}

/// Checks the replies to a pipeline, and returns how many whole round trips it took.
async fn exchange(client: &mut End, commands: &str, expected: &str) -> u128 {
    let began = Instant::now();
    let mut replies = vec![0; expected.len()];
    client.write_all(commands.as_bytes()).await.unwrap();
    client.read_exact(&mut replies).await.unwrap();
    assert!(replies == expected.as_bytes(), "{}", replies.escape_ascii());
    began.elapsed().as_millis() / ROUND_TRIP.as_millis()
}

/// The median. One read in eight is cut short at a random length, which can add windows.
fn usual(trips: &[u128]) -> Option<u128> {
    let mut sorted = trips.to_vec();
    sorted.sort_unstable();
    sorted.get(trips.len() / 2).copied()
}

fn bulk(number: usize) -> String {
    format!("${}\r\n{number}\r\n", number.to_string().len())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn ten_thousand_writes_take_two_round_trips_and_as_many_reads_take_one() {
    let (cluster, leader) = distant_cluster().await;
    let mut client = connect(&cluster, leader);
    let value = "v".repeat(100);
    let writes = format!("SET key {value}\r\n").repeat(10_000);
    assert_eq!(exchange(&mut client, &writes, &"+OK\r\n".repeat(10_000)).await, 2);
    let values = format!("$100\r\n{value}\r\n").repeat(10_000);
    // The node's first read has a random length. If it ends exactly after a command, that part is answered alone.
    let mut trips = Vec::new();
    for _ in 0..3 {
        trips.push(exchange(&mut client, &"GET key\r\n".repeat(10_000), &values).await);
    }
    assert!(trips.contains(&1) && trips.iter().all(|trips| *trips <= 2), "{trips:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn five_thousand_reads_between_writes_take_one_round_trip() {
    let (cluster, leader) = distant_cluster().await;
    let mut trips = Vec::new();
    for attempt in 0..ATTEMPTS {
        let mut commands = String::new();
        let mut replies = String::new();
        for number in (1..=5_000).map(|number| 5_000 * attempt + number) {
            write!(commands, "INCR key\r\nGET key\r\n").unwrap();
            write!(replies, ":{number}\r\n{}", bulk(number)).unwrap();
        }
        trips.push(exchange(&mut connect(&cluster, leader), &commands, &replies).await);
    }
    assert_eq!(usual(&trips), Some(1), "{trips:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_that_may_return_large_values_are_committed_in_small_batches() {
    let (cluster, leader) = distant_cluster().await;
    let commands = "GETSET key 0\r\n".repeat(2_500);
    let replies = bulk(0).repeat(2_500);
    let mut trips = Vec::new();
    for _ in 0..ATTEMPTS {
        trips.push(exchange(&mut connect(&cluster, leader), &commands, &replies).await);
    }
    assert_eq!(usual(&trips), Some(3), "{trips:?}");
}

#[tokio::test(start_paused = true)]
async fn the_next_pipeline_at_a_follower_sees_a_write_that_has_not_reached_it_yet() {
    let (cluster, leader) = distant_cluster().await;
    let mut writer = connect(&cluster, leader);
    let mut readers = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|node| connect(&cluster, node));
    for number in 1..=4 {
        exchange(&mut writer, "INCR key\r\n", &format!(":{number}\r\n")).await;
        exchange(&mut readers[number % 2], &"GET key\r\n".repeat(600), &bulk(number).repeat(600)).await;
    }
}
