//! Clients with pipelines, which move between the nodes during faults. Each checks its own order, holes and
//! fences.

use std::{ops::Range, sync::Arc};

use paxos::{
    GroupId, Read, Slot,
    service::{Error, Pipeline, PipelineError, Position, Response, Responses},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    MILLISECOND, SECOND,
    clients::{Caller, interrupted},
    cluster::{Cluster, eventually},
    faults::faults,
    journal::{CallId, Command, Journal, Query},
    oracle,
};

#[derive(Clone, Copy, Debug)]
enum Tag {
    Call(CallId),
    /// With the number of calls before it.
    Query(u64),
}

/// What one pipeline has done.
#[derive(Debug)]
struct Session {
    id: u32,
    submitted: u64,
    answered: u64,
    /// Whether its error has promised that no unanswered call is executed.
    is_settled: bool,
}

pub(crate) async fn pipelines(cluster: &Arc<Cluster>, shard: GroupId) {
    let remote = cluster.remote(shard).await;
    let mut sessions = JoinSet::new();
    // The length of the log when a session was fenced.
    let mut fences = Vec::new();
    let roam = async {
        let mut previous = None;
        loop {
            let local = fastrand::choice(cluster.locals(shard).into_values());
            let caller = local.filter(|_| fastrand::u8(..4) > 0).unwrap_or_else(|| remote.clone());
            let (id, _) = oracle::unordered_id();
            if fastrand::bool() {
                sessions.spawn(converse(caller.handle.pipeline(), id, shard));
            } else if let Ok(Ok(halves)) = timeout(2 * SECOND, caller.handle.named_pipeline("client")).await {
                fences.extend(previous.replace(id).map(|old| (old, oracle::log_length(shard.0))));
                sessions.spawn(converse(halves, id, shard));
            }
            sleep(fastrand::u32(..600) * MILLISECOND).await;
        }
    };
    tokio::select! {
        () = roam => {}
        () = faults(cluster, shard) => {}
    }
    let sessions = sessions.join_all().await;
    cluster.recover().await;
    assert!(sessions.iter().any(|session| session.answered > 0));
    for session in &sessions {
        let executed = indexes(session.id, 0..session.submitted);
        let prefix = executed.iter().take_while(|index| index.is_some()).count();
        assert!(executed[prefix..].iter().all(Option::is_none), "{session:?} has a hole: {executed:?}");
        assert!(
            !session.is_settled || prefix as u64 == session.answered,
            "{session:?} has executed {prefix}"
        );
        let fence = fences.iter().find(|(old, _)| *old == session.id).map_or(u64::MAX, |(_, length)| *length);
        assert!(executed.iter().flatten().all(|index| *index < fence), "{session:?} has passed its fence");
    }
    wait_out_overload(cluster, &remote).await;
}

fn indexes(id: u32, calls: Range<u64>) -> Vec<Option<u64>> {
    calls.map(|number| oracle::index_of((id, number))).collect()
}

async fn converse(
    (mut pipeline, mut responses): (Pipeline<Journal<2>, Tag>, Responses<Journal<2>, Tag>),
    id: u32,
    shard: GroupId,
) -> Session {
    let mut submitted = 0;
    let submit = async {
        for _ in 0..fastrand::u32(..60) {
            let result = match fastrand::u8(..100) {
                0 => pipeline.call(Tag::Query(0), &Command::Needs { version: 3 }).await,
                1..10 => pipeline.query(Tag::Query(submitted), Read::Linearizable, &Query::Executed).await,
                10..25 => {
                    let read = Read::Stale { at_least: Slot::ZERO };
                    pipeline.query(Tag::Query(submitted), read, &Query::Executed).await
                }
                _ => {
                    let call = (id, submitted);
                    submitted += 1;
                    pipeline.call(Tag::Call(call), &Command::Append(call, String::new())).await
                }
            };
            if result.is_err() {
                break;
            }
            if fastrand::u8(..4) == 0 {
                sleep(fastrand::u32(..400) * MILLISECOND).await;
            }
        }
        drop(pipeline);
    };
    let mut receiver = Receiver { id, shard, ..Receiver::default() };
    let receive = async {
        loop {
            match interrupted(responses.next()).await {
                None => {}
                Some(Ok(Some((position, response)))) => {
                    receiver.check(position, &response).unwrap_or_else(oracle::violation);
                    if !receiver.is_following && fastrand::u8(..8) == 0 {
                        receiver.is_following = true;
                        responses.follow(Some(position));
                    }
                }
                Some(Ok(None) | Err(PipelineError::Fenced)) => return true,
                Some(Err(PipelineError::Request(error))) => return Error::is_safe_to_retry(&error),
                Some(Err(_)) => return false,
            }
        }
    };
    let ((), is_settled) = tokio::join!(submit, receive);
    Session { id, submitted, answered: receiver.answered, is_settled }
}

#[derive(Default)]
struct Receiver {
    id: u32,
    shard: GroupId,
    answered: u64,
    position: Position,
    /// How many commands of the log the responses have included.
    seen: u64,
    is_following: bool,
}

impl Receiver {
    fn check(&mut self, position: Position, response: &Response<Journal<2>, Tag>) -> Result<(), String> {
        let index_of = |number| oracle::index_of((self.id, number));
        let (is_right, seen) = match *response {
            Response::Reply(Tag::Call(call), index) => {
                (call.1 == self.answered && index_of(call.1) == Some(index), index + 1)
            }
            Response::Answer(Tag::Query(calls), executed) => {
                (calls == self.answered && index_of(calls).is_none_or(|next| next >= executed), executed)
            }
            Response::Change(ref change) => {
                (Some(&change.command) == oracle::command(self.shard.0, self.seen).as_ref(), self.seen + 1)
            }
            _ => (false, 0),
        };
        let misses_change = self.is_following && seen > self.seen && !matches!(response, Response::Change(_));
        let is_ordered = seen >= self.seen && position.cmp(&self.position) == seen.cmp(&self.seen);
        if !is_right || misses_change || !is_ordered && self.position != Position::default() {
            return Err(format!(
                "pipeline {} gets {response:?} at {position} after {}",
                self.id, self.position
            ));
        }
        self.answered += u64::from(matches!(response, Response::Reply(..)));
        self.position = position;
        self.seen = seen;
        Ok(())
    }
}

/// A flood of ordinary calls is shed, but a pipeline beside it completes.
async fn wait_out_overload(cluster: &Cluster, caller: &Caller) {
    eventually("a call succeeds", async || caller.clone().append(0).await.ok()).await;
    cluster.set_disks(crate::hardware::Speed::PerByte(SECOND / 50_000));
    let flood = async {
        loop {
            (0..10).for_each(|_| drop(tokio::spawn(caller.clone().append(2_000))));
            sleep(SECOND / 10).await;
        }
    };
    let complete = async {
        sleep(20 * SECOND).await;
        let (mut pipeline, mut responses) = caller.handle.pipeline();
        let (id, _) = oracle::unordered_id();
        for number in 0..20 {
            pipeline.call((), &Command::Append((id, number), String::new())).await.unwrap();
        }
        drop(pipeline);
        while responses.next().await.unwrap().is_some() {}
    };
    tokio::select! {
        () = flood => {}
        completed = timeout(600 * SECOND, complete) => completed.expect("the pipeline is not starved"),
    }
}
