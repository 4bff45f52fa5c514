//! The endpoint of a replica on this node, where watches wait.
//!
//! A watch begins with a linearizable read, so it cannot go backward when it comes from another replica. From then on it
//! reads locally, for as long as the replica keeps up with the group.

use std::{
    boxed::Box,
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::{sync::watch, time::sleep};

use super::{
    evaluations::{Evaluated, Evaluations, SharedRead},
    intake::Intake,
    progress::Progress,
};
use crate::{
    error::ReadError,
    node::{Group, Liveness, Read},
    planted::{self, Bug},
    service::{
        client::{
            endpoint::{Cursor, Endpoint, hash},
            handle::Handle,
            leader_history::LeaderHistory,
            queries::Queries,
            session::Session,
        },
        error::Error,
        machine::{published::Published, watchers::Subscription},
    },
    sessions::{Batcher, ClientOptions, Link},
    support::{small_bytes::SmallBytes, tasks::spawn},
    typed::{Service, topics::Topic},
    types::{Ballot, Slot},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STALE: Read = Read::Stale { at_least: Slot::ZERO };

pub(super) struct Local {
    session: Arc<Session>,
    queries: Queries,
    topic_of: fn(&[u8]) -> Option<Topic>,
    barrier: SharedRead<Slot>,
    evaluations: Evaluations,
}

impl Local {
    pub(super) fn new(
        intake: Intake,
        group: Group,
        published: Arc<Published>,
        topic_of: fn(&[u8]) -> Option<Topic>,
    ) -> Self {
        let leaders = Arc::<LeaderHistory>::default();
        spawn(follow_leader(group.leader(), leaders.clone()));
        let mut options = ClientOptions::default();
        // There is no other node to try, and the group itself follows the leader.
        options.attempt = options.deadline;
        let intake = Arc::new(intake);
        let link: Arc<dyn Link> = intake.clone();
        let batcher = Batcher::spawn(options, move |_| ready(Ok(link.clone())));
        let announce = Box::new(move |version| intake.expect(version));
        Self {
            session: Arc::new(Session { batcher, leaders: leaders.clone(), announce }),
            queries: Queries { group, published, leaders },
            topic_of,
            barrier: SharedRead::default(),
            evaluations: Evaluations::new(),
        }
    }

    pub(super) fn into_handle<S: Service>(self) -> Handle<S> {
        let session = self.session.clone();
        let queries = self.queries.clone();
        Handle::with_route(Arc::new(self), Some(session), Some(queries))
    }

    async fn evaluate(&self, subscription: &Subscription<'_>, query: &Bytes) -> Result<Evaluated, ReadError> {
        // A replica that has stopped fails the watch at its next step.
        let progress = subscription.progress().unwrap_or_default();
        let answer = self.queries.group.query(STALE, query.clone()).await?;
        Ok(Evaluated { hash: hash(&answer), answer, progress })
    }
}

#[async_trait]
impl Endpoint for Local {
    async fn call(&self, command: Bytes) -> Result<Bytes, Error> {
        self.session.submit(SmallBytes::Shared(command), u32::MAX)?.await.map(Bytes::from)
    }

    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error> {
        self.queries.ask(read, &SmallBytes::Shared(query)).await.map(Bytes::from)
    }

    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), Error> {
        let Queries { group, published, leaders } = &self.queries;
        // In this order, a command is either counted, or signalled, or both.
        let mut subscription = published.watchers.subscribe((self.topic_of)(&query))?;
        let (seen_runs, seen_hash) = after.and_then(|cursor| cursor.seen).unzip();
        if planted::is(Bug::WatchMissesChange) && seen_runs.is_some() {
            subscription.changed().await;
        }
        let share = self.evaluations.share(&query);
        loop {
            let (epoch, runs) = subscription.progress()?;
            match after {
                None if !planted::is(Bug::WatchResumesStale) => {
                    let began = leaders.now();
                    let barrier = self.barrier.get(|_| false, || group.read_barrier()).await;
                    barrier.map_err(|error| leaders.explain(began, error.into()))?;
                }
                Some(cursor) if cursor.epoch != epoch => {
                    return Err(Error::Unavailable("the watch must start again".into()));
                }
                _ => {}
            }
            if seen_runs != Some(runs) {
                let is_current =
                    |last: &Evaluated| after.is_some() && last.progress.0 == epoch && last.progress.1 >= runs;
                let evaluate = || self.evaluations.paced(self.evaluate(&subscription, &query));
                let began = leaders.now();
                let evaluated = share.read.get(is_current, evaluate).await;
                let Evaluated { answer, hash, progress } =
                    evaluated.map_err(|error| leaders.explain(began, error.into()))?;
                if seen_hash != Some(hash) {
                    return Ok((answer, Cursor { epoch, seen: Some((progress.1, hash)) }));
                }
                share.release_answer();
            }
            subscription.changed().await;
        }
    }
}

async fn follow_leader(mut leader: watch::Receiver<Option<Ballot>>, history: Arc<LeaderHistory>) {
    loop {
        history.note(leader.borrow_and_update().is_some());
        if leader.changed().await.is_err() {
            return;
        }
    }
}

/// While anybody waits for this replica, has the leader notify it at once, and checks that it keeps up. The check sends
/// nothing. Returns when the group has stopped.
pub(super) async fn attend(
    group: Group,
    liveness: Arc<Liveness>,
    published: Arc<Published>,
    applied: Weak<watch::Sender<Slot>>,
    _template: Arc<watch::Receiver<Slot>>,
) {
    let watchers = &published.watchers;
    // One receiver is the template that `Replica::applied` clones.
    let is_awaited =
        || !watchers.is_empty() || applied.upgrade().is_some_and(|applied| applied.receiver_count() > 1);
    let attend = async {
        loop {
            watchers.demand.notified().await;
            group.await_commits(&liveness, true);
            let mut progress = Progress::default();
            loop {
                sleep(CHECK_INTERVAL).await;
                let sync = group.in_sync(u64::MAX).await;
                if progress.is_stuck(sync.applied, sync.known, group.last_command()) || !sync.in_sync {
                    watchers.reset();
                }
                if !is_awaited() {
                    break;
                }
            }
            group.await_commits(&liveness, false);
        }
    };
    tokio::select! {
        why = group.wait_halted() => watchers.close(why),
        () = attend => {}
    }
}
