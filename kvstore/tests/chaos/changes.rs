//! The change stream under faults. Writers increment counters, so each consumer must see every counter take the
//! values 1, 2, 3 and so on, up to its final value.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use kvstore_resp::Value;
use kvstore_testkit::{
    search,
    workloads::{Client, Target},
};
use tokio::time::{Instant, sleep};

use crate::{
    block_on,
    nemesis::{Nemesis, ensure_none_exited},
    nodes::Nodes,
    run::{NODES, TIMEOUT, agree, directory},
};

/// Nodes with `--value-cache` take frequent snapshots here, so the stream also travels in those.
const STORAGE: &str = if cfg!(feature = "fjall") { "wal_with_fjall,wal" } else { "wal" };
const STREAM: &str = "__kvstore__:changes";
const WRITES: [&str; 3] = ["INCR a", "INCR b", "EVAL redis.call('INCR','a')return(redis.call('INCR','b')) 0"];

/// A client that moves to the next node after every failure.
struct Roaming {
    target: Target,
    node: usize,
    client: Option<Client>,
}

impl Roaming {
    /// Repeats a command until it succeeds.
    async fn call(&mut self, line: &str) -> Value {
        let deadline = Instant::now() + 2 * TIMEOUT;
        loop {
            let Some(client) = &mut self.client else {
                assert!(Instant::now() < deadline, "{line} keeps failing");
                sleep(Duration::from_millis(20)).await;
                self.node = self.node % NODES + 1;
                self.client = self.target.connect(self.node, Duration::from_secs(1)).await.ok();
                continue;
            };
            match client.call(line).await {
                Ok(Value::Error(error)) if error.starts_with("GAP") => panic!("{line}: {error}"),
                Ok(Value::Error(error)) if !error.starts_with("BUSYGROUP") => self.client = None,
                Ok(reply) => return reply,
                Err(_) => self.client = None,
            }
        }
    }
}

#[derive(Debug, PartialEq)]
struct Change {
    id: String,
    fields: BTreeMap<String, String>,
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

fn changes_in(reply: &Value) -> Vec<Change> {
    let entries = items(reply).iter().flat_map(|stream| items(&items(stream)[1])).map(items);
    let field = |pair: &[Value]| (pair[0].to_text(), pair[1].to_text());
    entries
        .map(|it| Change { id: it[0].to_text(), fields: items(&it[1]).chunks(2).map(field).collect() })
        .collect()
}

fn is_complete(seen: &[Change]) -> bool {
    seen.iter().any(|change| change.fields["key"] == "end")
}

async fn read(mut client: Roaming) -> Vec<Change> {
    let mut seen: Vec<Change> = Vec::new();
    loop {
        let position = seen.last().map_or("0", |last| &last.id);
        let new =
            changes_in(&client.call(&format!("XREAD COUNT 200 BLOCK 200 STREAMS {STREAM} {position}")).await);
        let is_last = is_complete(&new);
        seen.extend(new);
        if is_last {
            return seen;
        }
    }
}

/// Takes its changes from the pending list, because the reply that first delivers them may be lost.
async fn read_in_group(mut client: Roaming) -> Vec<Change> {
    client.call(&format!("XGROUP CREATE {STREAM} g 0")).await;
    let mut seen = Vec::new();
    loop {
        client.call(&format!("XREADGROUP GROUP g c COUNT 200 BLOCK 200 STREAMS {STREAM} >")).await;
        let new =
            changes_in(&client.call(&format!("XREADGROUP GROUP g c COUNT 400 STREAMS {STREAM} 0")).await);
        let ids: Vec<_> = new.iter().map(|change| change.id.as_str()).collect();
        if !ids.is_empty() {
            client.call(&format!("XACK {STREAM} g {}", ids.join(" "))).await;
        }
        let is_last = is_complete(&new);
        seen.extend(new);
        if is_last {
            return seen;
        }
    }
}

/// Returns the counters as of the write to `end`.
fn replay(changes: &[Change]) -> String {
    let mut counters = BTreeMap::new();
    let mut revision = 0;
    for (Change { id, fields }, sequence) in changes.iter().zip(1..) {
        assert!(id.ends_with(&format!("-{sequence}")), "change {sequence} has the ID {id}");
        let previous = std::mem::replace(&mut revision, fields["revision"].parse::<u64>().unwrap());
        assert!(previous <= revision, "{id} is out of order");
        if fields["key"] == "end" {
            break;
        }
        let counter = counters.entry(fields["key"].as_str()).or_insert(0);
        *counter += 1;
        assert_eq!(fields["value"], counter.to_string(), "{id}: {fields:?}");
    }
    format!("{},{}", counters["a"], counters["b"])
}

async fn consume_under_faults(nodes: &mut Nodes, nemesis: &mut Nemesis) {
    let target = Target::tcp(nodes.resp());
    let is_over = Cell::new(false);
    let client = |node| Roaming { target: target.clone(), node, client: None };
    client(0).call("CONFIG SET change-stream-keys * change-stream-max-value 100").await;
    let faults = async {
        // At least one failover, whichever faults the seed selects.
        client(0).call(WRITES[2]).await;
        let leader = nodes.leader().await.unwrap_or(1);
        nodes.kill(leader);
        client(0).call(WRITES[2]).await;
        nodes.heal();
        nemesis.inject_faults(nodes, Duration::from_secs(search::length(8))).await.unwrap();
        is_over.set(true);
    };
    let write = async |node: usize| {
        let mut client = client(node);
        while !is_over.get() {
            client.call(WRITES[node]).await;
        }
    };
    let writes = async {
        join_all((0..NODES).map(write)).await;
        // A write that timed out may still follow, so fix the final values at one point in the log.
        client(0).call("EVAL redis.call('SETNX','end',table.concat(redis.call('MGET','a','b'),',')) 0").await;
        client(0).call("GET end").await.to_text()
    };
    let ((), expected, alone, grouped) =
        tokio::join!(faults, writes, read(client(1)), read_in_group(client(2)));
    assert_eq!([replay(&alone), replay(&grouped)], [expected.clone(), expected]);
    alone.iter().zip(&grouped).for_each(|(one, other)| assert_eq!(one, other));
    agree(nodes).await.and_then(|()| ensure_none_exited(nodes)).unwrap();
    println!("{} changes, faults {:?}", alone.len(), nemesis.counts);
}

#[test]
fn consumers_see_every_change_once_and_in_order() {
    let seed = search::seed(6);
    let limit = Duration::from_secs(search::length(8)) + 4 * TIMEOUT;
    block_on(async {
        let mut directory = directory();
        let mut nemesis = Nemesis::new(seed);
        println!("seed {seed}; a failure keeps {}", directory.path().display());
        directory.disable_cleanup(true);
        let mut nodes = Nodes::start(NODES, 0, directory.path(), STORAGE).await;
        let run = Box::pin(consume_under_faults(&mut nodes, &mut nemesis));
        tokio::time::timeout(limit, run).await.expect("the consumers reach the last change");
        directory.disable_cleanup(false);
    });
}
