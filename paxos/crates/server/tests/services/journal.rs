//! A service that records the order of its commands.

use std::time::Duration;

use paxos::{
    Read, Slot,
    typed::{FeedFilter, TypedStateMachine},
};
use paxos_server::testing::Cluster;

pub(crate) const LOCAL: Read = Read::Stale { at_least: Slot::ZERO };

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Journal(pub(crate) Vec<String>);

fn shortened(line: &str) -> String {
    line.chars().take(20).collect()
}

impl TypedStateMachine for Journal {
    type Command = String;
    /// The number of lines.
    type Reply = usize;
    type Query = ();
    type Answer = Vec<String>;

    const FEED_BYTES: usize = 1 << 20;
    const FEED_FILTER: FeedFilter<String> = Some(|line| (line != "quiet").then(|| shortened(&line)));

    fn version_of(line: &String) -> u32 {
        if line == "newer" { 2 } else { 1 }
    }

    fn apply(&mut self, line: String) -> usize {
        if line == "slow" {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.0.push(shortened(&line));
        self.0.len()
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.0.clone()
    }
}

/// Also returns the leader and a follower.
pub(crate) async fn start() -> (Cluster<Journal>, u64, u64) {
    let cluster = Cluster::start(Journal::default()).await;
    let leader = cluster.leader().await;
    (cluster, leader, leader % 3 + 1)
}
