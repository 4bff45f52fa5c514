//! Lets the concurrent calls of a session share their costs.
//!
//! Calls wait in one queue. A task takes them in order, as the window permits, and starts one task per batch. A call
//! therefore has no timer of its own, and a completion wakes only its callers and that task.

use std::{sync::Arc, time::Duration, vec::Vec};

use bytes::Bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::yield_now,
    time::Instant,
};
use tracing::{Instrument as _, Span};

use super::{
    client::{SessionClient, SessionError},
    proposer::Proposer,
};
use crate::error::ProposeError;

/// Further calls fail at once.
const MAX_QUEUED: usize = 1 << 20;
/// Small enough that several batches are in different stages at a time.
const MAX_BATCH_COMMANDS: usize = 256;
/// A batch is answered as a whole, so small commands do not share one with large commands.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// A batch has the deadline of its first call, which costs the others at most this fraction of their time.
const DEADLINE_DIVISOR: u32 = 100;

type Outcome = Result<Bytes, SessionError>;

#[derive(Debug)]
struct Call {
    command: Bytes,
    began: Instant,
    span: Span,
    reply: oneshot::Sender<Outcome>,
}

/// A [`SessionClient`] for many concurrent calls. Clones share it.
#[derive(Clone, Debug)]
pub struct Batcher(mpsc::Sender<Call>);

impl Batcher {
    /// Runs on the current tokio runtime, until all clones are dropped.
    pub fn spawn<P: Proposer>(session: SessionClient<P>) -> Self {
        let (sender, queue) = mpsc::channel(MAX_QUEUED);
        tokio::spawn(dispatch(session, queue));
        Self(sender)
    }

    /// Like [`SessionClient::call`].
    pub async fn call(&self, command: Bytes) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        self.0.try_send(Call { command, began: Instant::now(), span: Span::current(), reply }).map_err(
            |error| {
                SessionError::NotExecuted(match error {
                    mpsc::error::TrySendError::Full(_) => {
                        ProposeError::Overloaded { retry_after: Duration::from_secs(1) }
                    }
                    mpsc::error::TrySendError::Closed(_) => {
                        ProposeError::Stopped("its runtime has ended".into())
                    }
                })
            },
        )?;
        outcome.await.unwrap_or(Err(SessionError::Unknown))
    }
}

async fn dispatch<P: Proposer>(session: SessionClient<P>, mut queue: mpsc::Receiver<Call>) {
    let options = session.options();
    let capacity = options.window.min(MAX_QUEUED as u64) as usize;
    let (window, limit) = (Arc::new(Semaphore::new(capacity)), capacity.min(MAX_BATCH_COMMANDS));
    let (mut calls, mut was_alone) = (Vec::new(), true);
    while queue.recv_many(&mut calls, limit).await > 0 {
        // Tokio runs this task right after the first caller. Others may be about to call, unless it has been alone.
        if calls.len() < limit && !(was_alone && window.available_permits() == capacity) {
            yield_now().await;
            let missing = limit - calls.len();
            if !queue.is_empty() {
                queue.recv_many(&mut calls, missing).await;
            }
        }
        was_alone = calls.len() == 1;
        while let Some(began) = calls.first().map(|call| call.began) {
            let (mut bytes, latest) = (0, began + options.deadline / DEADLINE_DIVISOR);
            let fits = |call: &&Call| {
                bytes += call.command.len();
                bytes <= MAX_BATCH_BYTES && call.began <= latest
            };
            let count = calls.iter().take_while(fits).count().max(1);
            // The batches that hold the window have earlier deadlines, which bounds this wait.
            let Ok(permit) = window.clone().acquire_many_owned(count as u32).await else { return };
            let span = calls[0].span.clone();
            let (mut commands, mut replies) = (Vec::with_capacity(count), Vec::with_capacity(count));
            for call in calls.drain(..count).filter(|call| !call.reply.is_closed()) {
                commands.push(call.command);
                replies.push(call.reply);
            }
            tokio::spawn(
                execute(session.clone(), commands, replies, began + options.deadline, permit)
                    .instrument(span),
            );
        }
    }
}

async fn execute<P: Proposer>(
    session: SessionClient<P>,
    commands: Vec<Bytes>,
    mut replies: Vec<oneshot::Sender<Outcome>>,
    deadline: Instant,
    permit: OwnedSemaphorePermit,
) {
    // An attempt without any time left would only leave the outcome unknown.
    if Instant::now() >= deadline {
        let expired = Err(SessionError::NotExecuted(ProposeError::Expired));
        return replies.into_iter().for_each(|reply| drop(reply.send(expired.clone())));
    }
    let abandoned = async {
        for reply in &mut replies {
            reply.closed().await;
        }
    };
    let outcomes = tokio::select! {
        biased;
        outcomes = session.call_batch(&commands, deadline) => outcomes,
        () = abandoned => return,
    };
    drop(permit);
    for (reply, outcome) in replies.into_iter().zip(outcomes) {
        let _ = reply.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::time::sleep;

    use super::*;
    use crate::sessions::{Answer, ClientOptions, Command, SessionId};

    const ROUND_TRIP: Duration = Duration::from_millis(10);

    /// Echoes each command, or times out if it is `hang`. Also returns the size of each proposed batch.
    fn echo(window: u64) -> (Batcher, Arc<Mutex<Vec<usize>>>) {
        let sizes = Arc::<Mutex<Vec<_>>>::default();
        let seen = sizes.clone();
        let answer = |command: Bytes| match Command::decode(&command) {
            Some(Command::Call(_, payload)) if payload == "hang" => Err(ProposeError::Expired),
            Some(Command::Call(_, payload)) => Ok(Answer::Reply(payload).encode()),
            _ => Ok(Answer::Opened(SessionId(1)).encode()),
        };
        let propose = move |commands: Vec<Bytes>, _| {
            seen.lock().unwrap().push(commands.len());
            async move {
                sleep(ROUND_TRIP).await;
                commands.into_iter().map(answer).collect()
            }
        };
        (
            Batcher::spawn(SessionClient::new(
                [propose],
                ClientOptions { window, ..ClientOptions::default() },
            )),
            sizes,
        )
    }

    fn timed(batcher: &Batcher, command: Bytes) -> tokio::task::JoinHandle<(Outcome, Duration)> {
        let (batcher, began) = (batcher.clone(), Instant::now());
        tokio::spawn(async move { (batcher.call(command).await, began.elapsed()) })
    }

    #[tokio::test(start_paused = true)]
    async fn calls_beyond_the_window_are_batched_and_answered_in_their_order() {
        let (batcher, sizes) = echo(512);
        let command = |number: u32| Bytes::copy_from_slice(&number.to_le_bytes());
        let calls: Vec<_> = (0..10_240).map(|number| timed(&batcher, command(number))).collect();
        for (number, call) in (0..).zip(calls) {
            let (outcome, took) = call.await.unwrap();
            assert_eq!(outcome, Ok(command(number)));
            assert!(took <= ROUND_TRIP * (number / 512 + 3), "call {number} took {took:?}");
        }
        assert!(sizes.lock().unwrap().len() <= 50);
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_keeps_its_own_deadline_in_the_queue() {
        let (batcher, mut calls) = (echo(4).0, Vec::new());
        for _ in 0..20 {
            calls.push(timed(&batcher, "hang".into()));
            sleep(Duration::from_millis(400)).await;
        }
        for call in calls {
            let (outcome, took) = call.await.unwrap();
            assert_eq!(outcome, Err(SessionError::NotExecuted(ProposeError::Expired)));
            assert!((9_900..10_100).contains(&took.as_millis()), "{took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_call_is_not_retried_and_frees_the_window() {
        let batcher = echo(1).0;
        let call = timed(&batcher, "hang".into());
        sleep(Duration::from_secs(1)).await;
        call.abort();
        assert_eq!(timed(&batcher, "next".into()).await.unwrap(), (Ok("next".into()), ROUND_TRIP));
    }
}
