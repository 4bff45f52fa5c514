//! Small requests with large results, of which a node holds only so much.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use paxos::{
    Read,
    service::{Endpoint, Error, Handle, IdempotencyKey, UnavailableCause},
    typed::{Dispatcher, TypedStateMachine},
};
use paxos_server::testing::Cluster;
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::sleep};

const MIB: usize = 1 << 20;

/// Returns as many bytes as it is asked for, and counts its commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Source(usize);

impl TypedStateMachine for Source {
    type Command = usize;
    type Reply = String;
    type Query = usize;
    type Answer = (usize, String);

    fn apply(&mut self, bytes: usize) -> String {
        self.0 += 1;
        "x".repeat(bytes)
    }

    fn query(&self, bytes: usize) -> (usize, String) {
        (self.0, "x".repeat(bytes))
    }
}

/// With a window that small replies have opened.
async fn start() -> (Cluster<Source>, Handle<Source>) {
    let cluster = Cluster::start(Source::default()).await;
    let handle = cluster.replica(cluster.leader().await).handle();
    handle.call(&0).await.unwrap();
    (cluster, handle)
}

/// The size of each reply, or `None` if it was lost.
async fn burst<F: Future<Output = Result<String, Error>>>(
    calls: impl Iterator<Item = F>,
) -> Vec<Option<usize>> {
    let size = async |call: F| match call.await {
        Err(Error::ReplyLost) => None,
        reply => Some(reply.unwrap().len()),
    };
    join_all(calls.map(size)).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_burst_loses_only_large_replies_and_the_next_one_is_paced() {
    let (_cluster, handle) = start().await;
    let sizes = || (0..25).map(|index| if index < 24 { 8 * MIB } else { MIB });
    let first = burst(sizes().map(|bytes| handle.call(&bytes))).await;
    assert_eq!(first.iter().filter(|size| **size == Some(8 * MIB)).count(), 15);
    assert_eq!(first.last(), Some(&Some(MIB)));
    assert_eq!(handle.query(&0).await.unwrap().0, 26);

    let second = burst(sizes().map(|bytes| handle.call(&bytes))).await;
    assert_eq!(second, Vec::from_iter(sizes().map(Some)));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_repeats_of_a_key_count_like_other_replies() {
    let (_cluster, handle) = start().await;
    let key = IdempotencyKey::new("key").unwrap();
    let replies = burst((0..24).map(|_| handle.call_with_key(key.clone(), &(8 * MIB)))).await;
    assert!(replies.contains(&None) && replies.contains(&Some(8 * MIB)), "{replies:?}");
    assert_eq!(handle.call_with_key(key, &(8 * MIB)).await.unwrap().len(), 8 * MIB);
    assert_eq!(handle.query(&0).await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_result_of_any_size_arrives_if_it_is_alone() {
    let (_cluster, handle) = start().await;
    assert_eq!(handle.call(&(70 * MIB)).await.unwrap().len(), 70 * MIB);
    assert_eq!(handle.query(&(70 * MIB)).await.unwrap().1.len(), 70 * MIB);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_answer_waits_until_earlier_ones_are_taken() {
    let (_cluster, handle) = start().await;
    let mut untaken: Vec<_> = (0..8).map(|_| Box::pin(handle.query(&(8 * MIB)))).collect();
    assert!(untaken.iter_mut().all(|query| query.now_or_never().is_none()));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(handle.query(&MIB).await.unwrap().1.len(), MIB);
    let refused = handle.query(&(8 * MIB)).await.map(drop).unwrap_err();
    assert_eq!(refused.unavailable_cause(), Some(UnavailableCause::Overloaded));

    let waiting: JoinSet<_> = (0..3).map(|_| handle.query(&(8 * MIB))).collect();
    sleep(Duration::from_secs(1)).await;
    drop(untaken);
    assert!(waiting.join_all().await.into_iter().all(|answer| answer.unwrap().1.len() == 8 * MIB));
}

/// Answers with the number of the request, except for those from 1 to 4.
#[derive(Default)]
struct Crowded(AtomicUsize);

#[async_trait]
impl Endpoint for Crowded {
    async fn call(&self, _: Bytes) -> Result<Bytes, Error> {
        unreachable!()
    }

    async fn query(&self, _: Read, query: Bytes) -> Result<Bytes, Error> {
        match self.0.fetch_add(1, Relaxed) {
            1 | 2 => Err(Error::unavailable(UnavailableCause::Overloaded, "busy")),
            3 | 4 => Err(Error::unavailable(UnavailableCause::ReadersBusy, "busy")),
            number => Dispatcher::<Source>::query(&query, |_| Ok((number, String::new()))),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_overload_does_not_end_a_watch() {
    let mut watch = Handle::<Source>::new(Crowded::default()).watch(&0);
    assert_eq!(watch.next().await.unwrap().0, 0);
    assert_eq!(watch.next().await.unwrap().0, 5);
}
