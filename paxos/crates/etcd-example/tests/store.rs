//! The store in a test cluster and in the simulator. `.ci/helpers/etcd` also tests the API with real clients.

use std::time::Duration;

use bytes::Bytes;
use etcd_example::{
    Proto, api,
    pb::{kv_client::KvClient, lease_client::LeaseClient, request_op::Op, watch_client::WatchClient, *},
    store::{Command, Query, Store},
};
use futures_util::stream;
use paxos::testing::sim::{Options, run};
use paxos_server::{
    axum::Router,
    kv::{self, Handle, KvMachine},
    testing::{Cluster, DiskWorkload},
};
use prost::Message as _;
use tonic::Streaming;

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

async fn start() -> Cluster<KvMachine<Store>> {
    Cluster::start_with(|directory| kv::open::<Store>(directory, &kv::MEMORY)).await
}

async fn write(node: &Router, key: &str, value: impl Into<Bytes>, lease: i64) -> i64 {
    let put = PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() };
    KvClient::new(node.clone()).put(put).await.unwrap().into_inner().header.unwrap().revision
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

async fn list(node: &Router, request: RangeRequest) -> (Vec<Bytes>, bool, i64) {
    let response = KvClient::new(node.clone()).range(request).await.unwrap().into_inner();
    (response.kvs.into_iter().map(|kv| kv.key).collect(), response.more, response.count)
}

fn all_from(start_revision: i64) -> WatchCreate {
    WatchCreate { key: "\0".into(), range_end: "\0".into(), start_revision, ..WatchCreate::default() }
}

async fn watch(node: &Router, watches: Vec<WatchCreate>) -> Streaming<WatchResponse> {
    let requests =
        watches.into_iter().map(|it| WatchRequest { change: Some(watch_request::Change::Create(it)) });
    WatchClient::new(node.clone()).watch(stream::iter(requests)).await.unwrap().into_inner()
}

/// The next `count` events, as the watch's id, the revision and the previous value.
async fn events(stream: &mut Streaming<WatchResponse>, count: usize) -> Vec<(i64, i64, Option<Bytes>)> {
    let mut all = Vec::new();
    while all.len() < count {
        let WatchResponse { watch_id, events, .. } = stream.message().await.unwrap().unwrap();
        all.extend(
            events
                .into_iter()
                .map(|it| (watch_id, it.kv.unwrap().mod_revision, it.prev_kv.map(|kv| kv.value))),
        );
    }
    all
}

#[tokio::test(start_paused = true)]
async fn a_page_counts_the_remaining_keys_of_its_revision() {
    let cluster = start().await;
    let node = api::routes(cluster.replica(1));
    for key in ["a", "b", "c", "1"] {
        write(&node, key, "v", 0).await;
    }
    let delete = DeleteRangeRequest { key: "c".into(), ..DeleteRangeRequest::default() };
    KvClient::new(node.clone()).delete_range(delete).await.unwrap();
    let descend = range_request::SortOrder::Descend.into();
    let by_creation = range_request::SortTarget::Create.into();
    for (request, keys, more, count) in [
        (RangeRequest { limit: 1, ..all_keys() }, "1", true, 3),
        (RangeRequest { limit: 3, ..all_keys() }, "1ab", false, 3),
        (RangeRequest { limit: 1, revision: 5, ..all_keys() }, "1", true, 4),
        (RangeRequest { limit: 1, revision: 5, key: "a\0".into(), ..all_keys() }, "b", true, 2),
        (RangeRequest { limit: 1, revision: 5, key: "a".into(), ..all_keys() }, "a", true, 3),
        (RangeRequest { limit: 1, revision: 6, key: "a".into(), ..all_keys() }, "a", true, 2),
        (RangeRequest { limit: 1, revision: 6, key: "z".into(), ..all_keys() }, "", false, 0),
        (RangeRequest { limit: 2, revision: 4, sort_order: descend, ..all_keys() }, "cb", true, 3),
        (RangeRequest { limit: 1, min_mod_revision: 5, ..all_keys() }, "1", false, 3),
        (
            RangeRequest { limit: 2, sort_target: by_creation, sort_order: descend, ..all_keys() },
            "1b",
            true,
            3,
        ),
        (RangeRequest { limit: 1, count_only: true, ..all_keys() }, "", false, 3),
    ] {
        let page = list(&node, request.clone()).await;
        assert_eq!((page.0.concat(), page.1, page.2), (keys.into(), more, count), "{request:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_watch_gets_its_events_once_and_previous_values_only_if_it_asks() {
    let cluster = start().await;
    let node = api::routes(cluster.replica(1));
    write(&node, "a", "one", 0).await;
    write(&node, "a", "two", 0).await;
    let mut stream =
        watch(&node, vec![all_from(5), all_from(3), WatchCreate { prev_kv: true, ..all_from(2) }]).await;
    assert_eq!(events(&mut stream, 3).await, [(1, 3, None), (2, 2, None), (2, 3, Some("one".into()))]);
    write(&node, "a", "three", 0).await;
    assert_eq!(events(&mut stream, 2).await, [(1, 4, None), (2, 4, Some("two".into()))]);
    write(&node, "b", "one", 0).await;
    assert_eq!(events(&mut stream, 3).await, [(0, 5, None), (1, 5, None), (2, 5, None)]);
    let (_, shared) = cluster.handle().query(&Query::Events { from: 4 }).await.unwrap().unwrap();
    assert!(!shared.windows(3).any(|bytes| bytes == b"two"));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_behind_skips_only_what_it_does_not_select_and_learns_of_a_compaction() {
    let cluster = start().await;
    let node = api::routes(cluster.replica(1));
    for key in ["large", "large", "small", "large", "large", "small"] {
        write(&node, key, vec![0; if key == "large" { 600_000 } else { 1 }], 0).await;
    }
    assert_eq!(events(&mut watch(&node, vec![all_from(2)]).await, 6).await.len(), 6);
    let small = WatchCreate { key: "small".into(), start_revision: 2, ..WatchCreate::default() };
    let mut stream = watch(&node, vec![small.clone()]).await;
    assert_eq!(events(&mut stream, 2).await, [(0, 4, None), (0, 7, None)]);

    KvClient::new(node.clone()).compact(CompactionRequest { revision: 3, physical: false }).await.unwrap();
    let mut stream = watch(&node, vec![small]).await;
    assert!(stream.message().await.unwrap().unwrap().created);
    assert_eq!(stream.message().await.unwrap().unwrap().compact_revision, 3);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_lease_ends_in_batches() {
    let cluster = start().await;
    let node = api::routes(cluster.replica(1));
    let mut leases = LeaseClient::new(node.clone());
    leases.lease_grant(GrantRequest { id: 1, ttl: 600 }).await.unwrap();
    let mut last = 0;
    for number in 0..260 {
        last = write(&node, &format!("{number:016000}"), "", 1).await;
    }
    leases.lease_revoke(LeaseId { id: 1 }).await.unwrap();
    let count =
        async |revision| list(&node, RangeRequest { revision, count_only: true, ..all_keys() }).await.2;
    assert_eq!((count(last + 1).await, count(last + 2).await), (1, 0));
    assert_eq!(leases.lease_leases(Empty {}).await.unwrap().into_inner().leases, []);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_transaction_that_reads_too_much_is_refused_and_a_compaction_takes_batches() {
    let cluster = start().await;
    let node = api::routes(cluster.replica(1));
    let mut last = 0;
    for _ in 0..4 {
        last = write(&node, "large", vec![7; 3 << 20], 0).await;
    }
    let put = Op::Put(PutRequest { key: "other".into(), ..PutRequest::default() });
    for (ranges, why) in [(43, "reads more than"), (2, "response of a write"), (128, "too many operations")] {
        let ops = [vec![put.clone()], vec![Op::Range(all_keys()); ranges]].concat();
        let success = ops.into_iter().map(|op| RequestOp { op: Some(op) }).collect();
        let refusal = KvClient::new(node.clone()).txn(TxnRequest { success, ..TxnRequest::default() }).await;
        assert!(refusal.unwrap_err().message().contains(why));
    }
    assert_eq!(write(&node, "small", "", 0).await, last + 1);

    let store = cluster.handle();
    store.call(&Command::Compact { revision: last + 1 }).await.unwrap().unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (_, swept) = store.query(&Query::Versions(vec![(last - 1, "large".into())])).await.unwrap().unwrap();
    assert_eq!(RangeResponse::decode(swept).unwrap().kvs, [KeyValue::default()]);
    let mut stream = watch(&node, vec![all_from(last)]).await;
    stream.message().await.unwrap();
    assert_eq!(stream.message().await.unwrap().unwrap().compact_revision, last + 1);
}

#[tokio::test(start_paused = true)]
async fn a_lease_outlives_its_leader() {
    let mut cluster = start().await;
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
