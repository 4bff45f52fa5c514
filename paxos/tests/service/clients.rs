//! Calls, watches and feeds.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Poll,
};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    GroupId, Read,
    internal::service::endpoint,
    service::{Cursor, Endpoint, Error, Feed, FeedError, Handle},
    typed::Service,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    MILLISECOND, SECOND,
    journal::{Command, Journal, Query},
    oracle,
};

/// One handle. Clones share it.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) handle: Handle<Journal<2>>,
    shard: GroupId,
    id: u32,
    submitted: Arc<AtomicU64>,
}

impl Caller {
    pub(crate) fn new(shard: GroupId, handle: &Handle<impl Service>) -> Self {
        Self {
            handle: Handle::new(AnyRelease(endpoint(handle))),
            shard,
            id: fastrand::u32(..),
            submitted: Arc::default(),
        }
    }

    /// The first poll both numbers and submits the call.
    pub(crate) async fn append(self, bytes: usize) -> Result<u64, Error> {
        let id = (self.id, self.submitted.fetch_add(1, Relaxed));
        let outcome = self.handle.call(&Command::Append(id, "x".repeat(bytes))).await;
        oracle::answered(id, outcome.clone());
        outcome
    }

    /// Starts calls of all kinds at once, and drops some of them.
    pub(crate) fn burst(&self) {
        for _ in 0..if fastrand::u8(..200) == 0 { 400 } else { fastrand::u32(1..4) } {
            let call = self.clone().append(if fastrand::u8(..) == 0 { 70_000 } else { 0 });
            match fastrand::u8(..40) {
                0 => drop(tokio::spawn(self.handle.call(&Command::Renew))),
                1 => drop(tokio::spawn(self.handle.call(&Command::Needs { version: fastrand::u32(2..4) }))),
                2..10 => drop(tokio::spawn(interrupted(call))),
                _ => drop(tokio::spawn(call)),
            }
        }
    }

    /// Publishes each answer, or `None` after an error.
    pub(crate) async fn watch(self, shown: watch::Sender<Option<u64>>) {
        let mut watch = self.handle.watch(&Query::Executed);
        let mut highest = 0;
        loop {
            let Some(answer) = interrupted(watch.next()).await else { continue };
            if let Ok(executed) = answer {
                if executed < highest {
                    oracle::violation(format!("a watch goes back from {highest} to {executed}"));
                }
                highest = executed;
            }
            shown.send_replace(answer.ok());
            sleep(fastrand::u32(..100) * MILLISECOND).await;
        }
    }

    /// Publishes the number of commands up to the feed's position, or `None` after an error.
    pub(crate) async fn follow(self, shown: watch::Sender<Option<u64>>) {
        loop {
            let Ok((mut index, position)) = self.handle.query_with_position(&Query::Executed).await else {
                shown.send_replace(None);
                sleep(SECOND).await;
                continue;
            };
            shown.send_replace(Some(index));
            let mut feed = Feed::new(&self.handle, position);
            loop {
                match interrupted(feed.next()).await {
                    None => {}
                    Some(Err(FeedError::Gap(_))) => break,
                    Some(Err(_)) => _ = shown.send_replace(None),
                    Some(Ok(change)) => {
                        if Some(change.command) != oracle::command(self.shard.0, index)
                            || change.reply.is_some_and(|reply| reply != index)
                        {
                            oracle::violation(format!("a feed returns something else than command {index}"));
                        }
                        index += 1;
                        shown.send_replace(Some(index));
                    }
                }
            }
        }
    }
}

/// Drops `future` at one of its first awaits, or within two seconds.
pub(crate) async fn interrupted<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut awaits = fastrand::u8(..6);
    let counted = poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Pending if awaits == 0 => Poll::Ready(None),
        Poll::Pending => {
            awaits -= 1;
            Poll::Pending
        }
        Poll::Ready(output) => Poll::Ready(Some(output)),
    });
    timeout((1 << fastrand::u32(..12)) * MILLISECOND, counted).await.ok()?
}

/// Gives the handles of all releases and kinds of state one type.
struct AnyRelease(Arc<dyn Endpoint>);

#[async_trait]
impl Endpoint for AnyRelease {
    async fn call(&self, command: Bytes) -> Result<Bytes, Error> {
        self.0.call(command).await
    }

    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error> {
        self.0.query(read, query).await
    }

    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), Error> {
        self.0.watch(query, after).await
    }
}
