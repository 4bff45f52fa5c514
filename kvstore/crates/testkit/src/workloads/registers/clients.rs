//! Clients that record each request and its reply.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use kvstore_resp::Value as Reply;
use paxos::testing::linearizability::Operation;
use tokio::{task::JoinHandle, time::Instant};

use super::model::{Input, Output, Value};
use crate::workloads::client::{Client, ClientError, FINAL_READ_TIMEOUT, Response, Target, classify};

/// Most keys are used for only this long, because operations with unknown outcomes accumulate and make the
/// linearizability check expensive.
const KEY_LIFETIME: Duration = Duration::from_secs(4);
const KEYS_AT_ONCE: usize = 4;
/// These keys are used throughout the run, by `STEADY_PERCENT` of the operations.
const STEADY_KEYS: usize = 2;
const STEADY_PERCENT: u8 = 10;
/// The range of client timeouts, which includes values above and below the server's timeout.
const TIMEOUT_MILLIS: std::ops::Range<u64> = 300..3_000;
/// The maximum pause between two operations of a client.
const MAX_PAUSE_MILLIS: u64 = 5;

/// A recorded operation.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) client: usize,
    pub(super) node: usize,
    /// Times are in nanoseconds since the start of the run.
    pub(super) operation: Operation<Input, Output>,
}

impl std::fmt::Display for Record {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |nanos: u64| nanos as f64 / 1e9;
        let Operation { input, invoked, answer } = &self.operation;
        let mut end = "       ?".to_owned();
        let mut outcome = "unknown".to_owned();
        if let Some((at, output)) = answer {
            end = format!("{:8.4}", seconds(*at));
            outcome.clear();
            write!(outcome, "{output:?}")?;
        }
        let client = self.client;
        let node = self.node;
        let command = input.line(&self.key);
        write!(
            formatter,
            "{:8.4} - {end}  client {client} at node {node}: {command} -> {outcome}",
            seconds(*invoked)
        )
    }
}

/// The outcome of an operation.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Answered(Output),
    /// Definitely not executed.
    Refused,
    Unknown,
    /// A reply that a correct server never sends.
    Invalid(String),
}

fn outcome(reply: Result<Reply, ClientError>) -> Outcome {
    match classify(reply) {
        Response::Reply(reply) => match Output::parse(&reply) {
            Some(output) => Outcome::Answered(output),
            None => Outcome::Invalid(format!("{reply:?}")),
        },
        Response::Refused => Outcome::Refused,
        Response::Unknown => Outcome::Unknown,
    }
}

/// State shared by the clients of a run.
#[derive(Debug)]
pub(super) struct Common {
    target: Target,
    start: Instant,
    stop: AtomicBool,
}

impl Common {
    pub(super) fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Performs a linearizable read of `key` on `node`, with retries.
    pub(super) async fn read(&self, key: &str, node: usize) -> Result<Record, String> {
        let deadline = Instant::now() + FINAL_READ_TIMEOUT;
        loop {
            let mut client = Caller::new(usize::MAX, self, 0);
            client.node = node;
            let failure = match client.call(key, Input::Get).await {
                (Outcome::Answered(_), Some(record)) => return Ok(Record { client: 0, ..record }),
                (outcome, _) => format!("{outcome:?}"),
            };
            if Instant::now() > deadline {
                return Err(format!("key {key} cannot be read at node {node} at the end: {failure}"));
            }
            self.target.back_off().await;
        }
    }
}

/// All clients of a run.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) common: Arc<Common>,
    tasks: Vec<JoinHandle<History>>,
}

/// The history that clients have recorded.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) records: Vec<Record>,
    pub(super) refused: usize,
    pub(super) invalid_replies: Vec<String>,
}

impl History {
    pub(super) fn by_key(&self) -> BTreeMap<&str, Vec<&Record>> {
        let mut keys: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
        for record in &self.records {
            keys.entry(&record.key).or_default().push(record);
        }
        keys
    }
}

impl Clients {
    pub(super) fn start(count: usize, target: &Target, seed: u64) -> Self {
        let common =
            Arc::new(Common { target: target.clone(), start: Instant::now(), stop: AtomicBool::new(false) });
        let tasks = (1..=count)
            .map(|client| {
                let common = Arc::clone(&common);
                tokio::spawn(async move { work(client, &common, seed).await })
            })
            .collect();
        Self { common, tasks }
    }

    /// Stops the clients after their current operations and merges their histories.
    pub(super) async fn stop(self) -> History {
        self.common.stop.store(true, Relaxed);
        let mut all = History::default();
        for task in self.tasks {
            let history = task.await.expect("clients do not panic");
            all.records.extend(history.records);
            all.refused += history.refused;
            all.invalid_replies.extend(history.invalid_replies);
        }
        all
    }
}

async fn work(client: usize, common: &Common, seed: u64) -> History {
    let mut history = History::default();
    let mut caller = Caller::new(client, common, seed);
    while !common.stop.load(Relaxed) {
        if caller.random.u8(..100) < 3 {
            caller.switch_node();
        }
        let key = caller.any_key();
        let input = caller.any_input(&key);
        let (outcome, record) = caller.call(&key, input).await;
        history.records.extend(record);
        match outcome {
            Outcome::Answered(_) => common.target.pause(&mut caller.random, ..MAX_PAUSE_MILLIS).await,
            Outcome::Unknown => caller.switch_node(),
            Outcome::Refused => {
                history.refused += 1;
                if caller.random.bool() {
                    caller.switch_node();
                }
                common.target.back_off().await;
            }
            Outcome::Invalid(reply) => {
                history.invalid_replies.push(reply);
                common.target.back_off().await;
            }
        }
    }
    history
}

/// A client with one connection at a time, to a randomly chosen node.
struct Caller<'a> {
    client: usize,
    common: &'a Common,
    random: Rng,
    node: usize,
    connection: Option<Client>,
    /// The last value that this client saw for each key, used as the expected value in `CAS`.
    known: HashMap<String, Value>,
    written: u64,
}

impl<'a> Caller<'a> {
    fn new(client: usize, common: &'a Common, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed ^ (client as u64) << 32);
        Self {
            client,
            common,
            node: common.target.any_node(&mut random),
            random,
            connection: None,
            known: HashMap::new(),
            written: 0,
        }
    }

    fn switch_node(&mut self) {
        self.node = self.common.target.any_node(&mut self.random);
        self.connection = None;
    }

    fn any_key(&mut self) -> String {
        if self.random.u8(..100) < STEADY_PERCENT {
            return format!("steady-{}", self.random.usize(..STEADY_KEYS));
        }
        let generation = self.common.start.elapsed().as_secs() / KEY_LIFETIME.as_secs();
        format!("key-{generation}-{}", self.random.usize(..KEYS_AT_ONCE))
    }

    fn any_input(&mut self, key: &str) -> Input {
        match self.random.u8(..100) {
            0..40 => Input::Get,
            40..58 => Input::Set(self.new_value()),
            58..66 => Input::Del,
            66..82 => Input::Incr,
            _ => {
                let new = self.new_value();
                Input::Cas(self.known.get(key).copied().unwrap_or(Value::Number(1)), new)
            }
        }
    }

    /// Returns a unique value. Values are 1,000 apart, so that increments do not collide.
    fn new_value(&mut self) -> Value {
        self.written += 1;
        let number = (self.client as u64 * 100_000 + self.written) * 1_000;
        if self.random.u8(..100) < 20 { Value::Text(number) } else { Value::Number(number.cast_signed()) }
    }

    async fn call(&mut self, key: &str, input: Input) -> (Outcome, Option<Record>) {
        let connection = if let Some(connection) = self.connection.take() {
            Ok(connection)
        } else {
            let timeout = Duration::from_millis(self.random.u64(TIMEOUT_MILLIS));
            self.common.target.connect(self.node, timeout).await
        };
        let mut connection = match connection {
            Ok(connection) => connection,
            Err(error) => return (outcome(Err(error)), None),
        };
        let invoked = self.common.now();
        let outcome = outcome(connection.call(&input.line(key)).await);
        let at = self.common.now();
        let operation = match outcome {
            Outcome::Answered(output) => {
                self.learn(key, input, output);
                self.connection = Some(connection);
                Operation::answered(input, invoked, at, output)
            }
            // A read with an unknown outcome has no effect and is not recorded.
            Outcome::Unknown if input != Input::Get => Operation::unknown(input, invoked),
            _ => return (outcome, None),
        };
        let record = Record { key: key.to_owned(), client: self.client, node: self.node, operation };
        (outcome, Some(record))
    }

    fn learn(&mut self, key: &str, input: Input, output: Output) {
        let value = match (input, output) {
            (Input::Get, Output::Value(value)) => value,
            (Input::Set(value), _) | (Input::Cas(_, value), Output::Integer(1)) => Some(value),
            (Input::Incr, Output::Integer(sum)) => Some(Value::Number(sum)),
            _ => None,
        };
        match value {
            Some(value) => self.known.insert(key.to_owned(), value),
            None => self.known.remove(key),
        };
    }
}

#[test]
fn replies_are_classified_by_outcome() {
    let error = |text: &str| outcome(Ok(Reply::Error(text.to_owned())));
    assert_eq!(error("LOADING no leader answered"), Outcome::Refused);
    assert_eq!(error("BUSY overloaded"), Outcome::Refused);
    assert_eq!(error("UNKNOWN the outcome"), Outcome::Unknown);
    assert_eq!(error("ERR value is not an integer or out of range"), Outcome::Answered(Output::NotANumber));
    assert!(matches!(error("ERR unknown command"), Outcome::Invalid(_)));
    let reply = |text: &'static str| outcome(Ok(Reply::Bulk(text.into())));
    assert_eq!(reply("v7"), Outcome::Answered(Output::Value(Some(Value::Text(7)))));
    assert!(matches!(reply("LOADING"), Outcome::Invalid(_)));
    let cause = || std::io::ErrorKind::ConnectionReset.into();
    assert_eq!(outcome(Err(ClientError::Connect(cause()))), Outcome::Refused);
    assert_eq!(outcome(Err(ClientError::NoReply(cause()))), Outcome::Unknown);
}
