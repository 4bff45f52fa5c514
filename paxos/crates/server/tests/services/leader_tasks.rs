use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use paxos::{Ballot, service::Replica, typed::TypedStateMachine};
use paxos_server::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::sleep};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Outbox(BTreeMap<u64, String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Queue(u64, String),
    Sent(u64),
}

impl TypedStateMachine for Outbox {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = Option<(u64, String)>;

    fn apply(&mut self, command: Command) {
        match command {
            Command::Queue(id, mail) => self.0.insert(id, mail),
            Command::Sent(id) => self.0.remove(&id),
        };
    }

    fn query(&self, (): ()) -> Self::Answer {
        self.0.first_key_value().map(|(id, mail)| (*id, mail.clone()))
    }
}

/// The manual's recipe.
async fn deliver(
    replica: Replica<Outbox>,
    sent: Arc<Mutex<Vec<u64>>>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let outbox = replica.handle();
    let mut applied = replica.applied();
    loop {
        while let Some((id, _)) = outbox.query(&()).await? {
            sent.lock().unwrap().push(id);
            sleep(Duration::from_millis(70)).await;
            outbox.call(&Command::Sent(id)).await?;
        }
        applied.changed().await?;
    }
}

#[tokio::test(start_paused = true)]
async fn every_side_effect_happens_at_least_once_through_failovers() {
    let mut cluster = Cluster::start(Outbox::default()).await;
    let sent = Arc::new(Mutex::new(Vec::new()));
    let record = sent.clone();
    cluster.spawn(move |replica| {
        let group = replica.group().clone();
        let record = record.clone();
        group.while_leader(move |_| deliver(replica.clone(), record.clone()))
    });
    let outbox = cluster.handle();
    for round in 0..4 {
        for id in round * 10..round * 10 + 10 {
            outbox.call(&Command::Queue(id, "hello".into())).await.unwrap();
        }
        sleep(Duration::from_millis(100)).await;
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            cluster.kill(leader).await;
        } else {
            cluster.partition(leader);
        }
        sleep(Duration::from_secs(4)).await;
        cluster.heal();
        cluster.restart(leader).await;
    }
    assert_eq!(outbox.query(&()).await, Ok(None));
    let sent = sent.lock().unwrap();
    assert_eq!(sent.iter().copied().collect::<BTreeSet<_>>(), (0..40).collect());
    assert_eq!(sent.len(), 44, "each failure repeats the one effect that it interrupted");
}

/// Reports when a task ends.
struct Running(Ballot, mpsc::UnboundedSender<(&'static str, Ballot)>);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.1.send(("ends", self.0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_is_restarted_after_an_error_and_ends_with_its_leadership() {
    let mut cluster = Cluster::start(Outbox::default()).await;
    let (report, mut events) = mpsc::unbounded_channel();
    cluster.spawn(move |replica| {
        let report = report.clone();
        let mut attempts = 0;
        replica.group().while_leader(move |token| {
            attempts += 1;
            report.send(("starts", token)).unwrap();
            let running = Running(token, report.clone());
            let fails = attempts == 1;
            async move {
                let _running = running;
                if fails { Err("the first attempt fails") } else { std::future::pending().await }
            }
        })
    });
    let mut after_a_while = async || {
        sleep(Duration::from_secs(10)).await;
        std::iter::from_fn(|| events.try_recv().ok()).collect::<Vec<_>>()
    };
    let events = after_a_while().await;
    let first = events[0].1;
    assert_eq!(events, [("starts", first), ("ends", first), ("starts", first)]);

    cluster.partition(first.node.0);
    let (old, new): (Vec<_>, Vec<_>) =
        after_a_while().await.into_iter().partition(|(_, token)| *token == first);
    assert_eq!(old, [("ends", first)]);
    assert!(matches!(new[..], [_, _, ("starts", token)] if token > first), "{new:?}");
}
