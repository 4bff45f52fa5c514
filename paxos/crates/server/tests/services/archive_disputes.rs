//! The archive through repairs and adoptions.

use std::{
    cell::Cell,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use paxos::{Group, NodeId, Read, Slot, internal::GroupExt as _, service::Replica, typed::TypedStateMachine};
use paxos_server::{Config, Node, Server};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::embedding::{address, alone};

const FLIPPED: u64 = 1 << 20;
const ALARM: &str = "to the state that it serves";

/// A query flips bits of the replica that answers it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Balance<const AUTO_REPAIR: bool>(Cell<u64>);

impl<const AUTO_REPAIR: bool> TypedStateMachine for Balance<AUTO_REPAIR> {
    type Command = u64;
    type Reply = ();
    type Query = u64;
    type Answer = u64;

    const AUTO_REPAIR: bool = AUTO_REPAIR;

    fn apply(&mut self, amount: u64) {
        *self.0.get_mut() += amount;
    }

    fn query(&self, bits: u64) -> u64 {
        self.0.update(|balance| balance ^ bits);
        self.0.get()
    }

    fn digest_is_stable(&self) -> bool {
        true
    }
}

async fn until(goal: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < Duration::from_mins(1), "no progress toward {goal}");
        sleep(Duration::from_millis(20)).await;
    }
}

struct Bank<const AUTO_REPAIR: bool> {
    nodes: Vec<Node<Replica<Balance<AUTO_REPAIR>>>>,
    configs: Vec<Config>,
    directory: TempDir,
}

impl<const AUTO_REPAIR: bool> Bank<AUTO_REPAIR> {
    /// Three nodes with a balance of 100, on which they have agreed. Node 1 leads.
    async fn start(base_interval: Duration, retention: Duration) -> Self {
        let mut bank = Self { nodes: Vec::new(), configs: Vec::new(), directory: TempDir::new().unwrap() };
        let peers = [1, 2, 3].map(|node| (node, address()));
        for (node, peer) in &peers {
            let mut config = alone(&bank.path(&node.to_string()), peer);
            config.node.id = *node;
            config.node.cluster = Some(peers.clone().into());
            config.node.archive.url = Some(bank.url());
            config.node.archive.interval = Duration::from_millis(20);
            config.node.archive.base_interval = base_interval;
            config.node.archive.retention = retention;
            bank.configs.push(config);
        }
        bank.start_nodes().await;
        bank.lead(1).await;
        until("a base", async || !bank.slots("base").is_empty()).await;
        bank.deposit(100).await;
        let slot = bank.deposit(0).await;
        bank.group(1).compare_digests();
        until("an agreement", async || {
            let comparison = bank.group(1).digest_comparison().borrow().clone();
            comparison.is_some_and(|it| it.slot.0 >= slot && it.equal.len() == 2)
        })
        .await;
        bank
    }

    async fn start_nodes(&mut self) {
        for config in &self.configs {
            self.nodes
                .push(Server::in_memory("bank", Balance::default()).start(config.clone()).await.unwrap());
        }
        for node in &self.nodes {
            node.ready().await.unwrap();
        }
    }

    async fn stop_nodes(&mut self) {
        futures_util::future::join_all(self.nodes.drain(..).map(Node::shutdown)).await;
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn url(&self) -> String {
        format!("file://{}", self.path("archive").display())
    }

    fn group(&self, node: usize) -> &Group {
        self.nodes[node - 1].replica().group()
    }

    async fn lead(&self, node: usize) {
        until("a transfer", async || self.group(node).transfer_leadership(NodeId(node as u64)).await.is_ok())
            .await;
    }

    /// Returns the slot that node 1 has reached.
    async fn deposit(&self, amount: u64) -> u64 {
        self.nodes[0].replica().handle().call(&amount).await.unwrap();
        self.group(1).read_barrier().await.unwrap().0
    }

    /// Node 1 gets a wrong balance, and then deposits 10. Returns a slot after that, as [`digest_by`](Self::digest_by) does.
    async fn diverge(&self) -> u64 {
        self.deposit(0).await;
        let local = Read::Stale { at_least: Slot::ZERO };
        self.nodes[0].replica().handle().query_with(local, &FLIPPED).await.unwrap();
        self.deposit(10).await;
        self.digest_by(1).await
    }

    /// Returns the last slot of a new segment with a digest from `node`, or any new slot once node 1 is repaired.
    async fn digest_by(&self, node: u64) -> u64 {
        let first = self.deposit(0).await;
        let has_digest = |file: &PathBuf| {
            file.to_string_lossy().ends_with(&format!("-{node}"))
                && fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("is_stable"))
        };
        let mut found = None;
        until("a digest", async || {
            let slot = self.deposit(0).await;
            until("a segment", async || self.slots("log").last() >= Some(&slot)).await;
            found = self.objects("log").pop().filter(|(last, file)| *last >= first && has_digest(file));
            found.is_some() || self.group(1).last_repair().is_some()
        })
        .await;
        found.map_or(first, |(last, _)| last)
    }

    /// Writes until the archive has `count` bases from `slot` on, unless a periodic comparison stops their uploader first.
    async fn bases_from(&self, slot: u64, count: usize) {
        until("wrong bases", async || {
            self.deposit(0).await;
            self.slots("base").into_iter().filter(|base| *base >= slot).count() >= count
                || !self.slots("suspected").is_empty()
        })
        .await;
    }

    /// The objects of a kind with their last slots, in order.
    fn objects(&self, kind: &str) -> Vec<(u64, PathBuf)> {
        let list = |path| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let files = list(self.path("archive")).flat_map(|history| list(history.join("1").join(kind)));
        let parse = |file: PathBuf| {
            let name = file.file_name()?.to_str().filter(|name| !name.contains('#'))?;
            Some((name.split('-').next()?.parse().ok()?, file))
        };
        let mut objects: Vec<_> = files.filter_map(parse).collect();
        objects.sort();
        objects
    }

    fn slots(&self, kind: &str) -> Vec<u64> {
        self.objects(kind).into_iter().map(|(slot, _)| slot).collect()
    }

    async fn has_alarm(&self, node: usize) -> bool {
        self.nodes[node - 1].status().await.alarms.iter().any(|alarm| alarm.contains(ALARM))
    }

    /// Waits for a base after the end of a dispute, and for the end of the alarms.
    async fn settle(&self) {
        until("a new base", async || {
            let end = self.slots("cleared").pop();
            end.is_some()
                && self.slots("base").pop() >= end
                && !(self.has_alarm(1).await || self.has_alarm(2).await || self.has_alarm(3).await)
        })
        .await;
    }

    async fn restore(&self, point: &str) -> Result<u64, String> {
        let directory = TempDir::new().unwrap();
        let mut config = alone(&directory.path().join("new"), &address());
        config.node.restore = Some(self.url().into());
        config.node.restore_to = point.parse().unwrap();
        let server = Server::in_memory("bank", Balance::<AUTO_REPAIR>::default());
        let node = server.start(config).await.map_err(|failure| failure.text)?;
        node.ready().await.unwrap();
        let balance = node.replica().handle().query(&0).await.unwrap();
        node.shutdown().await;
        Ok(balance)
    }
}

const NEVER: Duration = Duration::from_hours(24);
const ALWAYS: Duration = Duration::from_millis(20);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn after_the_repair_of_a_leader_neither_its_digests_nor_its_bases_affect_a_restore() {
    let mut bank = Bank::<true>::start(ALWAYS, Duration::ZERO).await;
    let diverged = bank.diverge().await;
    bank.bases_from(diverged, 1).await;
    let wrong = bank.slots("base").pop().unwrap().max(diverged);
    bank.group(1).compare_digests();
    until("a repair", async || bank.group(1).last_repair().is_some()).await;
    bank.settle().await;
    bank.stop_nodes().await;
    for point in ["latest".into(), diverged.to_string(), wrong.to_string()] {
        assert_eq!(bank.restore(&point).await, Ok(110), "{point}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_wrong_digest_that_no_dispute_explains_fails_only_the_points_before_the_next_match() {
    let mut bank = Bank::<false>::start(NEVER, Duration::ZERO).await;
    let diverged = bank.diverge().await;
    bank.lead(2).await;
    bank.deposit(1).await;
    bank.digest_by(2).await;
    bank.stop_nodes().await;
    // Release 0.2.5 leaves such an archive.
    bank.objects("suspected").into_iter().for_each(|(_, file)| fs::remove_file(file).unwrap());
    assert_eq!(bank.restore("latest").await, Ok(111));
    let refusal = bank.restore(&diverged.to_string()).await.unwrap_err();
    assert!(refusal.contains("but the cluster recorded"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_adoption_of_the_minority_is_archived_although_the_store_was_down_and_all_nodes_have_restarted() {
    let mut bank = Bank::<false>::start(NEVER, Duration::ZERO).await;
    let diverged = bank.diverge().await;
    let [archive, away] = ["archive", "away"].map(|name| bank.path(name));
    fs::rename(&archive, &away).and_then(|()| fs::write(&archive, "")).unwrap();
    for node in [2, 3] {
        bank.group(node).adopt_state(NodeId(1)).await.unwrap();
        let file = bank.path(&format!("{node}/archive-disputes-1.json"));
        until("a record", async || fs::read_to_string(&file).is_ok_and(|it| !it.contains("\"cleared\":[]")))
            .await;
    }
    bank.stop_nodes().await;
    fs::remove_file(&archive).and_then(|()| fs::rename(&away, &archive)).unwrap();
    bank.start_nodes().await;
    bank.lead(1).await;
    bank.settle().await;
    let slot = bank.deposit(1).await;
    until("a segment", async || bank.slots("log").last() >= Some(&slot)).await;
    bank.stop_nodes().await;
    assert_eq!(bank.restore("latest").await, Ok(111 + FLIPPED));

    for (_, file) in bank.objects("base").into_iter().filter(|(slot, _)| *slot >= diverged) {
        fs::remove_file(file).unwrap();
    }
    let refusal = bank.restore("latest").await.unwrap_err();
    // If node 2 or 3 was the first to lead, it lacked the entries before its adopted state, and has recorded a gap.
    let is_cut_off = !bank.slots("gap").is_empty() && refusal.contains("has a gap");
    assert!(is_cut_off || refusal.contains("its replicas may have differed"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_diverged_leader_raises_an_alarm_and_its_bases_expire_no_right_one() {
    let mut bank = Bank::<false>::start(ALWAYS, ALWAYS).await;
    let diverged = bank.diverge().await;
    bank.bases_from(diverged, 5).await;
    bank.group(1).compare_digests();
    until("an alarm", async || bank.has_alarm(1).await && !bank.slots("suspected").is_empty()).await;
    let wrong = bank.slots("base").pop().unwrap().max(diverged);
    bank.stop_nodes().await;
    assert_eq!(bank.restore(&wrong.to_string()).await, Ok(110));
}
