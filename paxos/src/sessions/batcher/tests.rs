use std::{
    boxed::Box,
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
    vec,
    vec::Vec,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use super::*;
use crate::{
    error::ProposeError,
    sessions::{Command, Sessions},
    state_machine::{ApplyCommand, Chosen, StateMachine as _},
    typed::{Typed, TypedStateMachine, decode_reply, encode_command},
    types::{Ballot, Incarnation, NodeId, ProposalId},
};

const ROUND_TRIP: Duration = Duration::from_millis(10);

#[derive(Clone, Default, Serialize, Deserialize)]
struct List(Vec<u32>);

impl TypedStateMachine for List {
    type Command = u32;
    type Reply = u32;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, number: u32) -> u32 {
        self.0.push(number);
        number
    }

    fn query(&self, (): ()) {}
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Answered,
    Refused,
    Lost,
    AnswerLost,
}

/// Each command meets the next of `fates`, and the last one repeats.
struct Node {
    machine: Sessions<Typed<List>>,
    fates: Vec<Fate>,
    batches: usize,
}

impl Node {
    fn take(&mut self, payload: Bytes) -> Result<Bytes, ProposeError> {
        let fate = if self.fates.len() > 1 { self.fates.remove(0) } else { self.fates[0] };
        let slot = self.machine.applied().next();
        let id = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: slot.0 };
        let mut replies = Vec::new();
        if matches!(fate, Fate::Answered | Fate::AnswerLost) {
            let commands = &[ApplyCommand { slot, ballot: Ballot::ZERO, id, payload }];
            self.machine.apply(Chosen { upto: slot, commands }, &mut replies).unwrap();
        }
        match fate {
            Fate::Answered => Ok(replies.remove(0)),
            Fate::Refused => Err(ProposeError::Expired),
            Fate::Lost | Fate::AnswerLost => Err(ProposeError::Unknown),
        }
    }
}

impl Link for Mutex<Node> {
    fn propose(&self, commands: &[Command<&[u8]>], _: Duration) -> Outcomes {
        let mut node = self.lock().unwrap();
        node.batches += 1;
        let outcomes = Command::encode_all(commands).into_iter().map(|command| node.take(command)).collect();
        let arrival = Instant::now() + ROUND_TRIP;
        Box::pin(async move {
            sleep_until(arrival).await;
            outcomes
        })
    }

    fn is_steady(&self) -> bool {
        true
    }

    fn keeps_order(&self) -> bool {
        true
    }
}

/// The session is opened before `fates` begin.
fn start(window: u64, fates: &[Fate]) -> (Batcher, Arc<Mutex<Node>>) {
    let machine = Sessions::new(Typed::new(List::default()));
    let node = Arc::new(Mutex::new(Node { machine, fates: [&[Fate::Answered], fates].concat(), batches: 0 }));
    let link: Arc<dyn Link> = node.clone();
    (
        Batcher::spawn(ClientOptions { window, ..ClientOptions::default() }, move |_| {
            ready(Ok(link.clone()))
        }),
        node,
    )
}

fn applied(node: &Mutex<Node>) -> Vec<u32> {
    node.lock().unwrap().machine.machine().state().0.clone()
}

fn timed(batcher: &Batcher, number: u32) -> JoinHandle<(Result<u32, SessionError>, Duration)> {
    let batcher = batcher.clone();
    let began = Instant::now();
    tokio::spawn(async move {
        let reply = batcher.call(encode_command(&number).unwrap()).await;
        (reply.map(|reply| decode_reply(&reply).unwrap()), began.elapsed())
    })
}

#[tokio::test(start_paused = true)]
async fn whatever_happens_to_the_first_five_commands_three_calls_keep_their_order_and_learn_their_outcome() {
    let all = [Fate::Answered, Fate::Refused, Fate::Lost, Fate::AnswerLost];
    for case in 0..1 << 10 {
        let fates: Vec<_> = (0..6).map(|index| all[(case >> (2 * index)) % 4]).collect();
        let (batcher, node) = start(8, &fates);
        let mut answered = Vec::new();
        for call in [1, 2, 3].map(|number| timed(&batcher, number)) {
            match call.await.unwrap().0 {
                Ok(number) => answered.push(number),
                Err(error) => assert!(error.is_definite(), "{fates:?}"),
            }
        }
        assert_eq!(applied(&node), answered, "{fates:?}");
        assert_eq!(answered.last(), Some(&3), "nothing overtakes the last call: {fates:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_beyond_the_window_are_batched_and_answered_in_their_order() {
    let (batcher, node) = start(512, &[Fate::Answered]);
    let calls: Vec<_> = (0..10_240).map(|number| timed(&batcher, number)).collect();
    for (number, call) in (0..).zip(calls) {
        let (outcome, took) = call.await.unwrap();
        assert_eq!(outcome, Ok(number));
        assert!(took <= ROUND_TRIP * (number / 512 + 4), "call {number} took {took:?}");
    }
    assert!(node.lock().unwrap().batches <= 50);
}

#[tokio::test(start_paused = true)]
async fn each_call_keeps_its_own_deadline_in_the_queue() {
    let (batcher, _) = start(4, &[Fate::Refused]);
    let mut calls = Vec::new();
    for number in 0..20 {
        calls.push(timed(&batcher, number));
        sleep(Duration::from_millis(400)).await;
    }
    for call in calls {
        let (outcome, took) = call.await.unwrap();
        assert_eq!(outcome, Err(SessionError::NotExecuted(ProposeError::Expired)));
        assert!((9_900..10_100).contains(&took.as_millis()), "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overload_that_has_ended_in_failures_does_not_limit_a_later_burst() {
    let (batcher, node) = start(1, &[Fate::Answered]);
    let _calls: Vec<_> = (0..2_000).map(|number| timed(&batcher, number)).collect();
    sleep(Duration::from_secs(3)).await;
    node.lock().unwrap().fates = vec![Fate::Refused];
    sleep(Duration::from_secs(10)).await;
    node.lock().unwrap().fates = vec![Fate::Answered];
    let calls: Vec<_> = (0..500).map(|number| timed(&batcher, number)).collect();
    for (number, call) in (0..).zip(calls) {
        assert_eq!(call.await.unwrap().0, Ok(number));
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_call_is_not_retried_and_frees_the_window() {
    let (batcher, node) = start(1, &[Fate::Lost]);
    let call = timed(&batcher, 1);
    sleep(Duration::from_secs(1)).await;
    call.abort();
    node.lock().unwrap().fates = vec![Fate::Answered];
    assert_eq!(timed(&batcher, 2).await.unwrap().0, Ok(2));
    assert_eq!(applied(&node), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_has_ended_is_replaced() {
    let (batcher, node) = start(8, &[Fate::Answered]);
    assert_eq!(timed(&batcher, 1).await.unwrap().0, Ok(1));
    batcher.close().await.unwrap();
    assert_eq!(node.lock().unwrap().machine.sessions(), 0);
    assert_eq!(timed(&batcher, 2).await.unwrap().0, Ok(2));
    node.lock().unwrap().machine = Sessions::new(Typed::new(List::default()));
    assert_eq!(timed(&batcher, 3).await.unwrap().0, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bounded_in_bytes() {
    let batcher = Batcher::spawn(ClientOptions::default(), |_| std::future::pending());
    let command = Bytes::from(vec![0; 1 << 20]);
    let call =
        |(batcher, command): (Batcher, Bytes)| tokio::spawn(async move { batcher.call(command).await });
    let mut calls: Vec<_> = std::iter::repeat_n((batcher, command), 257).map(call).collect();
    let refused = calls.pop().unwrap().await.unwrap();
    assert!(matches!(refused, Err(SessionError::NotExecuted(ProposeError::Overloaded { .. }))));
    assert!(!calls.iter().any(JoinHandle::is_finished));
}
