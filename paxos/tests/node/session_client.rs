//! `SessionClient` against nodes that fail in every possible way.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Ballot, Chosen, NodeId, ProposalId, ProposeError, StateMachine,
    sessions::{
        Answer, ClientOptions, Command, Limits, Proposer, SessionClient, SessionError, SessionId, Sessions,
    },
};

use crate::list::List;

/// How a node handles the next batch.
#[derive(Clone, Copy, Debug)]
enum Behavior {
    Refuse,
    Overloaded,
    /// Returns `Unknown` without applying the batch.
    Lose,
    /// Applies the batch and returns `Unknown`.
    LoseReply,
    /// Returns `Unknown`, and applies the batch after the next successful one.
    Delay,
    NeverAnswer,
    TooLarge,
    NotLeader(NodeId),
}

/// A log that applies commands immediately, and the scripted faults of each node. A node without scripted
/// faults works normally.
#[derive(Clone)]
struct Log(Arc<Mutex<State>>);

struct State {
    machine: Sessions<List>,
    behaviors: [VecDeque<Behavior>; 2],
    delayed: Vec<Bytes>,
    asked: Vec<u64>,
    /// The last one that was opened.
    session: SessionId,
}

impl State {
    fn apply(&mut self, payloads: Vec<Bytes>) -> Vec<Bytes> {
        let upto = self.machine.applied().next();
        let commands: Vec<ApplyCommand> = payloads
            .into_iter()
            .map(|payload| ApplyCommand {
                slot: upto,
                ballot: Ballot::ZERO,
                id: ProposalId::default(),
                payload,
            })
            .collect();
        let mut replies = Vec::new();
        let commands = &commands;
        self.machine.apply(Chosen { upto, commands }, &mut replies).unwrap();
        if let Some(Answer::Opened(session)) = replies.first().and_then(Answer::decode) {
            self.session = session;
        }
        replies
    }
}

struct FakeNode(Log, u64);

impl Proposer for FakeNode {
    async fn propose_all(&self, commands: Vec<Bytes>, _: Duration) -> Vec<Result<Bytes, ProposeError>> {
        let all = |error: ProposeError| vec![Err(error); commands.len()];
        let behavior = {
            let mut state = self.0.0.lock().unwrap();
            state.asked.push(self.1);
            state.behaviors[self.1 as usize - 1].pop_front()
        };
        let mut state = self.0.0.lock().unwrap();
        match behavior {
            Some(Behavior::Refuse) => return all(ProposeError::Stopped("down".into())),
            Some(Behavior::Overloaded) => {
                let retry_after = Duration::from_millis(40);
                return all(ProposeError::Overloaded { retry_after });
            }
            Some(Behavior::NotLeader(node)) => return all(ProposeError::NotLeader { leader: Some(node) }),
            Some(Behavior::TooLarge) => return all(ProposeError::TooLarge { bytes: 9, max: 8 }),
            Some(Behavior::Lose) => return all(ProposeError::Unknown),
            Some(Behavior::LoseReply) => {
                state.apply(commands.clone());
                return all(ProposeError::Unknown);
            }
            Some(Behavior::Delay) => {
                state.delayed.extend(commands.iter().cloned());
                return all(ProposeError::Unknown);
            }
            Some(Behavior::NeverAnswer) => {}
            None => {
                let replies = state.apply(commands);
                let delayed = std::mem::take(&mut state.delayed);
                state.apply(delayed);
                return replies.into_iter().map(Ok).collect();
            }
        }
        drop(state);
        std::future::pending().await
    }

    fn node(&self) -> Option<NodeId> {
        Some(NodeId(self.1))
    }
}

impl Log {
    fn new(limits: Limits) -> Self {
        Self(Arc::new(Mutex::new(State {
            machine: Sessions::with_limits(List::default(), limits),
            behaviors: [VecDeque::new(), VecDeque::new()],
            delayed: Vec::new(),
            asked: Vec::new(),
            session: SessionId::default(),
        })))
    }

    fn behaviors(&self, node: usize, behaviors: impl IntoIterator<Item = Behavior>) {
        self.0.lock().unwrap().behaviors[node - 1].extend(behaviors);
    }

    fn client(&self) -> SessionClient<FakeNode> {
        self.client_with(ClientOptions::default())
    }

    fn client_with(&self, options: ClientOptions) -> SessionClient<FakeNode> {
        SessionClient::new([1, 2].map(|node| FakeNode(self.clone(), node)), options)
    }

    fn effects(&self) -> String {
        let state = self.0.lock().unwrap();
        let commands = state.machine.machine().commands.iter();
        commands.map(|command| String::from_utf8_lossy(command)).collect::<Vec<_>>().join(" ")
    }

    fn asked(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().unwrap().asked)
    }

    fn close_behind_the_clients_back(&self) {
        let mut state = self.0.lock().unwrap();
        let close = Command::Close { session: state.session, stamp_ms: 0 };
        state.apply(vec![close.encode()]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_has_one_effect_and_one_reply_under_any_failure() {
    let every = [
        Behavior::Refuse,
        Behavior::Overloaded,
        Behavior::Lose,
        Behavior::LoseReply,
        Behavior::Delay,
        Behavior::NeverAnswer,
        Behavior::NotLeader(NodeId(2)),
    ];
    for first in every {
        for second in every {
            let log = Log::new(Limits::default());
            let client = log.client();
            assert_eq!(client.call("a").await.unwrap(), "1");
            log.behaviors(1, [first]);
            log.behaviors(2, [second]);
            assert_eq!(client.call("b").await.unwrap(), "2", "{first:?} {second:?}");
            assert_eq!(client.call("c").await.unwrap(), "3");
            assert_eq!(log.effects(), "a b c", "{first:?} {second:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_at_its_deadline_however_long_a_node_asks_it_to_wait() {
    let node = |_, _| async { vec![Err(ProposeError::Overloaded { retry_after: Duration::MAX })] };
    let options = ClientOptions::default();
    let start = tokio::time::Instant::now();
    assert!(SessionClient::new([node], options).call("a").await.unwrap_err().is_definite());
    assert_eq!(start.elapsed(), options.deadline);
}

/// A node that takes this long for anything but opening a session.
struct SlowNode(FakeNode, Duration);

impl Proposer for SlowNode {
    async fn propose_all(&self, commands: Vec<Bytes>, timeout: Duration) -> Vec<Result<Bytes, ProposeError>> {
        let is_call = matches!(Command::decode(&commands[0]), Some(Command::Call(..)));
        let outcomes = self.0.propose_all(commands, timeout).await;
        tokio::time::sleep(if is_call { self.1 } else { Duration::ZERO }).await;
        outcomes
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_last_longer_for_large_commands_and_after_timeouts() {
    for (bytes, attempts) in [(1 << 20, 1), (1, 2)] {
        let log = Log::new(Limits::default());
        let node = SlowNode(FakeNode(log.clone(), 1), Duration::from_secs(3));
        let client = SessionClient::new([node], ClientOptions::default());
        assert_eq!(client.call(vec![b'x'; bytes]).await.unwrap(), "1");
        assert_eq!(log.asked().len(), 1 + attempts, "one more opens the session");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_batch_is_not_refused_for_being_slow_at_first() {
    let log = Log::new(Limits::default());
    let start = tokio::time::Instant::now();
    let node = move |commands, timeout| {
        let delay = if start.elapsed() < Duration::from_secs(4) { 600 } else { 1 };
        let node = SlowNode(FakeNode(log.clone(), 1), Duration::from_millis(delay));
        async move { node.propose_all(commands, timeout).await }
    };
    let results =
        SessionClient::new([node], ClientOptions::default()).call_all(vec!["a".into(); 6_000]).await;
    assert!(results.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_command_whose_session_may_not_have_opened_is_definitely_not_executed() {
    let log = Log::new(Limits::default());
    (1..=2).for_each(|node| log.behaviors(node, [Behavior::NeverAnswer; 10]));
    assert_eq!(log.client().call("a").await, Err(SessionError::NotExecuted(ProposeError::Expired)));
}

#[tokio::test(start_paused = true)]
async fn batches_are_retried_in_order_and_share_one_window() {
    let log = Log::new(Limits::default());
    let client = log.client_with(ClientOptions { window: 3, ..ClientOptions::default() });
    log.behaviors(1, [Behavior::LoseReply, Behavior::Delay]);
    let batch = |from: u32, to: u32| {
        let client = client.clone();
        let commands = (from..to).map(|number| Bytes::from(number.to_string())).collect();
        async move { client.call_all(commands).await }
    };
    let (first, second) = tokio::join!(batch(0, 7), batch(7, 9));
    assert!(first.iter().chain(&second).all(Result::is_ok));
    let effects = log.effects();
    let mut numbers: Vec<u32> = effects.split(' ').map(|number| number.parse().unwrap()).collect();
    numbers.retain(|number| *number < 7);
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6]);
    assert_eq!(effects.split(' ').count(), 9);
}

#[tokio::test(start_paused = true)]
async fn an_error_reports_whether_the_command_may_have_executed() {
    let log = Log::new(Limits::default());
    let client = log.client();
    client.call("a").await.unwrap();
    log.behaviors(1, [Behavior::Refuse; 1_000]);
    log.behaviors(2, [Behavior::Overloaded; 1_000]);
    let error = client.call("b").await.unwrap_err();
    assert!(error.is_definite(), "{error}");

    log.0.lock().unwrap().behaviors[0].push_front(Behavior::LoseReply);
    log.0.lock().unwrap().behaviors[1].push_front(Behavior::LoseReply);
    let error = client.call("c").await.unwrap_err();
    assert_eq!(error, SessionError::Unknown);
    assert_eq!(log.effects(), "a c");

    log.0.lock().unwrap().behaviors = [VecDeque::new(), VecDeque::new()];
    log.behaviors(1, [Behavior::TooLarge]);
    log.behaviors(2, [Behavior::TooLarge]);
    let error = client.call("d").await.unwrap_err();
    assert!(matches!(error, SessionError::NotExecuted(ProposeError::TooLarge { .. })));
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_command_cannot_execute_after_the_next_reply() {
    let log = Log::new(Limits::default());
    let client =
        log.client_with(ClientOptions { deadline: Duration::from_millis(1), ..ClientOptions::default() });
    client.call("a").await.unwrap();
    log.behaviors(1, [Behavior::Delay]);
    log.behaviors(2, [Behavior::Delay]);
    assert_eq!(client.call("b").await.unwrap_err(), SessionError::Unknown);
    log.0.lock().unwrap().behaviors = [VecDeque::new(), VecDeque::new()];
    assert_eq!(client.call("c").await.unwrap(), "2", "the delayed copies of b arrive after c");
    assert_eq!(log.effects(), "a c");
}

#[tokio::test(start_paused = true)]
async fn a_new_session_retries_only_commands_that_definitely_did_not_execute() {
    let log = Log::new(Limits::default());
    let client = log.client();
    client.call("a").await.unwrap();
    log.close_behind_the_clients_back();
    assert_eq!(client.call("b").await.unwrap(), "2");

    log.behaviors(1, [Behavior::LoseReply]);
    log.behaviors(2, [Behavior::Refuse]);
    let closer = log.clone();
    let (called, ()) = tokio::join!(client.call("c"), async {
        // The client backs off for longer after the second failure.
        tokio::time::sleep(Duration::from_millis(1)).await;
        closer.close_behind_the_clients_back();
    });
    assert_eq!(called, Err(SessionError::Unknown), "the command may have executed in the closed session");
    assert_eq!(log.effects(), "a b c");
}

#[tokio::test(start_paused = true)]
async fn the_client_stays_with_a_working_node_and_follows_leader_hints() {
    let log = Log::new(Limits::default());
    let client = log.client();
    log.behaviors(1, [Behavior::NotLeader(NodeId(2))]);
    client.call("a").await.unwrap();
    client.call("b").await.unwrap();
    assert_eq!(log.asked(), [1, 2, 2, 2], "a redirect, the open, and two commands");
    log.behaviors(2, [Behavior::Overloaded]);
    client.call("c").await.unwrap();
    assert_eq!(log.asked(), [2, 2], "overload does not cause a failover");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_reply_and_a_service_without_sessions_have_their_own_errors() {
    let log = Log::new(Limits { max_session_reply_bytes: 0, ..Limits::default() });
    let client = log.client();
    client.call("a").await.unwrap();
    log.behaviors(1, [Behavior::LoseReply]);
    assert_eq!(client.call("b").await, Err(SessionError::ReplyDropped));
    assert_eq!(log.effects(), "a b");
    client.close().await.unwrap();
    assert_eq!(log.0.lock().unwrap().machine.sessions(), 0);

    let plain = |commands: Vec<Bytes>, _: Duration| async move {
        vec![Ok(Bytes::from_static(b"OK")); commands.len()]
    };
    let error = SessionClient::new([plain], ClientOptions::default()).call("a").await.unwrap_err();
    assert!(matches!(error, SessionError::Misfit(_)) && error.is_definite());
}
