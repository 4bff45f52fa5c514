//! The store in a test cluster and in the simulator. `.ci/helpers/etcd` tests the API with real clients.

use std::time::Duration;

use etcd_example::{
    Proto,
    pb::{request_op::Op, *},
    store::{Command, Query, Store},
};
use paxos::testing::sim::{Options, run};
use paxos_server::{
    kv::{self, Handle},
    testing::{Cluster, DiskWorkload},
};
use prost::Message as _;

fn command(op: Op) -> Command {
    Command::Op(Proto(RequestOp { op: Some(op) }))
}

fn put(key: u64, lease: i64) -> Command {
    command(Op::Put(PutRequest {
        key: key.to_string().into(),
        value: "v".into(),
        lease,
        ..PutRequest::default()
    }))
}

async fn deletions(store: &Handle<Store>) -> usize {
    let (_, page) = store.query(&Query::Events { from: 0 }).await.unwrap().unwrap();
    Page::decode(page).unwrap().events.iter().filter(|it| it.r#type() == event::Kind::Delete).count()
}

#[tokio::test(start_paused = true)]
async fn a_lease_outlives_its_leader() {
    let mut cluster = Cluster::start_with(|directory| kv::open::<Store>(directory, &kv::MEMORY)).await;
    let store = cluster.handle();
    store.call(&Command::Grant { id: 7, ttl: 600 }).await.unwrap().unwrap();
    store.call(&put(1, 7)).await.unwrap().unwrap();
    cluster.kill(cluster.leader().await).await;
    tokio::time::sleep(Duration::from_secs(590)).await;
    assert_eq!(deletions(&store).await, 0);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(deletions(&store).await, 1);
}

#[test]
fn the_replicas_agree_in_the_simulator() {
    let workload = DiskWorkload::new(
        |directory| kv::open::<Store>(directory, &kv::REDB),
        |random, _| match (random.below(8), random.below(4).cast_signed()) {
            (0, id) => Command::Grant { id, ttl: 5 },
            (1, id) => Command::Renew(id),
            (2, _) => Command::Compact { revision: random.below(100).cast_signed() },
            (3, _) => command(Op::Delete(DeleteRangeRequest {
                key: "1".into(),
                range_end: "4".into(),
                prev_kv: true,
            })),
            (_, lease) => put(random.below(6), lease),
        },
        |random| Query::Events { from: random.below(50).cast_signed() },
    );
    for seed in paxos_testkit::search::seeds(0..2) {
        assert_eq!(run(seed, &Options::default(), &workload).failure, None);
    }
}
