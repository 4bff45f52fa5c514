//! The list-append workload: transactions append unique values to lists and read whole lists. Every read
//! reveals the order of the appends before it, so [`history`] can check strict serializability without a
//! search.
//!
//! Clients use `MULTI`, scripts, functions and plain pipelines, and send `SELECT` and `MULTI` without waiting for their
//! replies.

mod history;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use kvstore_resp::Value;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use self::history::{Key, Outcome, Step, Transaction};
use super::client::{Client, ClientError, FINAL_READ_TIMEOUT, Response, Target, classify};

const CLIENTS: u64 = 8;
/// The number of lists in use at any time. They are replaced every second, which keeps them short.
const KEYS_AT_ONCE: Key = 3;
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay between a connection's first `MULTI` and the commands after it.
const MAX_DELAY_MILLIS: u64 = 3_500;

/// Reads the list `KEYS[i]` if `ARGV[i]` is empty, and otherwise appends `ARGV[i]` to the list.
const SCRIPT: &str = "local replies = {} for i, key in ipairs(KEYS) do if ARGV[i] == '' then \
    replies[i] = redis.call('LRANGE', key, 0, -1) else replies[i] = redis.call('RPUSH', key, ARGV[i]) end end \
    return replies";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Exec,
    Discard,
    Script,
    /// A function, which the same pipeline loads again if the flag is set.
    Function(bool),
    /// Not a transaction: the steps are separate commands, sent together.
    Pipeline,
}

/// Half of the lists are in database 1. The others are in database 0, so that some transactions run without
/// a `SELECT`, whose failure would mask a failed `MULTI`.
fn database_of(key: Key) -> u64 {
    key % 2
}

/// For cluster clients, the upper half of a key selects its hash tag.
const fn shard_of(key: Key) -> u64 {
    key >> 32
}

fn name_of(key: Key) -> String {
    match shard_of(key) {
        0 => format!("{{list}}-{key}"),
        shard => format!("{{list{shard}}}-{key}"),
    }
}

/// The running workload.
#[derive(Debug)]
pub struct ListAppend {
    target: Target,
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Vec<Transaction>>>,
}

impl ListAppend {
    pub fn start(target: &Target, seed: u64) -> Self {
        Self::start_with(target, seed, None)
    }

    /// Like [`start`](Self::start), for a Redis Cluster: it uses one database, and `shards` hash tags.
    pub fn start_sharded(target: &Target, seed: u64, shards: u64) -> Self {
        Self::start_with(target, seed, Some(shards))
    }

    fn start_with(target: &Target, seed: u64, shards: Option<u64>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let started = Instant::now();
        let spawn = |id| {
            let random = Rng::with_seed(seed ^ 0x1157_0000 ^ id);
            let worker = Worker {
                random,
                started,
                database: if shards.is_some() { 0 } else { id / 2 % 2 },
                shards,
                shard: 0,
                is_slow: id % 2 == 0 && shards.is_none(),
                next_value: id << 32,
                history: Vec::new(),
            };
            tokio::spawn(worker.run(target.clone(), Arc::clone(&stop)))
        };
        let workers = (0..CLIENTS).map(spawn).collect();
        Self { target: target.clone(), stop, workers }
    }

    /// Stops the clients, reads every list, and checks the history.
    pub async fn check(self) -> Result<String, String> {
        self.stop.store(true, Relaxed);
        let mut history = Vec::new();
        for worker in self.workers {
            history.extend(worker.await.expect("workers do not panic"));
        }
        let committed = history.iter().filter(|each| matches!(each.outcome, Outcome::Committed(_))).count();
        let keys: BTreeSet<Key> = history.iter().flat_map(|each| &each.steps).map(Step::key).collect();
        let attempted = history.len();
        let place = |key: &Key| (database_of(*key), shard_of(*key));
        for part in keys.iter().map(place).collect::<BTreeSet<_>>() {
            let keys = keys.iter().filter(|key| place(key) == part);
            history
                .push(read_all(&self.target, keys.map(|key| Step::Read(*key, Vec::new())).collect()).await?);
        }
        history::check(&history)?;
        if committed == 0 {
            return Err("nothing was tested: no list transaction committed".into());
        }
        Ok(format!("{committed} of {attempted} list transactions committed"))
    }
}

/// Retries a transaction of `reads` until some node commits it.
async fn read_all(target: &Target, reads: Vec<Step>) -> Result<Transaction, String> {
    let deadline = Instant::now() + FINAL_READ_TIMEOUT;
    for node in target.rotation().take_while(|_| Instant::now() < deadline) {
        if let Ok(mut client) = target.connect(node, REPLY_TIMEOUT).await {
            let read = execute(&mut client, Form::Exec, reads.clone(), Duration::ZERO).await;
            if matches!(read.outcome, Outcome::Committed(_)) {
                return Ok(read);
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err("the lists cannot be read at the end".into())
}

struct Worker {
    random: Rng,
    started: Instant,
    database: u64,
    shards: Option<u64>,
    /// The shard of the current transactions.
    shard: u64,
    /// Whether the worker pauses within the first transaction of each connection, so that a starting node may
    /// become ready during the pause.
    is_slow: bool,
    next_value: u64,
    history: Vec<Transaction>,
}

impl Worker {
    async fn run(mut self, target: Target, stop: Arc<AtomicBool>) -> Vec<Transaction> {
        while !stop.load(Relaxed) {
            let mut nodes = vec![target.any_node(&mut self.random)];
            if let Some(shards) = self.shards {
                // One of them serves the shard.
                (self.shard, nodes) = (self.random.u64(..shards), target.all_nodes().collect());
            }
            for node in nodes {
                let Ok(mut client) = target.connect(node, REPLY_TIMEOUT).await else { continue };
                let mut delay = if self.is_slow { self.random.u64(..MAX_DELAY_MILLIS) } else { 0 };
                while !stop.load(Relaxed) && self.transact(&mut client, std::mem::take(&mut delay)).await {
                    target.pause(&mut self.random, ..20).await;
                }
            }
            target.back_off().await;
        }
        self.history
    }

    /// Runs one random transaction; returns whether the connection is worth keeping.
    async fn transact(&mut self, client: &mut Client, delay_millis: u64) -> bool {
        let function = Form::Function(self.random.u8(..4) == 0);
        let form = [Form::Exec, Form::Exec, Form::Script, function, Form::Discard, Form::Pipeline]
            [self.random.usize(..6)];
        let steps = (0..self.random.u8(2..6)).map(|_| self.step()).collect();
        if form == Form::Pipeline {
            let commands = execute_pipeline(client, steps).await;
            let is_committed =
                commands.iter().all(|command| matches!(command.outcome, Outcome::Committed(_)));
            self.history.extend(commands);
            return is_committed;
        }
        let transaction = execute(client, form, steps, Duration::from_millis(delay_millis)).await;
        let is_committed = matches!(transaction.outcome, Outcome::Committed(_));
        self.history.push(transaction);
        is_committed || form == Form::Discard
    }

    fn step(&mut self) -> Step {
        let list = self.started.elapsed().as_secs() * KEYS_AT_ONCE + self.random.u64(..KEYS_AT_ONCE);
        let key = self.shard << 32 | (2 * list + self.database);
        if self.random.bool() {
            return Step::Read(key, Vec::new());
        }
        self.next_value += 1;
        Step::Append(key, self.next_value)
    }
}

/// Sends a transaction in two parts, `delay` apart, and only then reads the replies.
async fn execute(client: &mut Client, form: Form, mut steps: Vec<Step>, delay: Duration) -> Transaction {
    let [head, tail] = commands(form, &steps);
    let invoked = Instant::now();
    let mut last = Value::Null;
    let exchange = async {
        client.exchange(&head, 0, drop).await?;
        sleep(delay).await;
        client.exchange(&tail, head.len() + tail.len(), |reply| last = reply).await?;
        Ok::<_, ClientError>(last)
    };
    let outcome = match classify(exchange.await) {
        _ if form == Form::Discard => Outcome::Aborted,
        Response::Unknown => Outcome::Unknown,
        Response::Refused | Response::Reply(Value::Error(_)) => Outcome::Aborted,
        Response::Reply(reply) => {
            record_reads(&mut steps, &reply).unwrap_or_else(|| panic!("{steps:?} was answered {reply:?}"));
            Outcome::Committed(Instant::now())
        }
    };
    Transaction { steps, invoked, outcome }
}

/// Sends the steps as one pipeline, and returns each as a transaction of its own.
async fn execute_pipeline(client: &mut Client, steps: Vec<Step>) -> Vec<Transaction> {
    let [head, tail] = commands(Form::Pipeline, &steps);
    let invoked = Instant::now();
    let mut replies = Vec::new();
    let all = [&head[..], &tail[..]].concat();
    // A command whose reply did not arrive has an unknown outcome.
    let _ = client.exchange(&all, all.len(), |reply| replies.push(reply)).await;
    let mut replies = replies.into_iter().skip(head.len());
    let record = |mut step: Step| {
        let outcome = match replies.next().map(|reply| classify(Ok(reply))) {
            None | Some(Response::Unknown) => Outcome::Unknown,
            Some(Response::Refused | Response::Reply(Value::Error(_))) => Outcome::Aborted,
            Some(Response::Reply(reply)) => {
                record_reads(std::slice::from_mut(&mut step), &Value::Array(vec![reply]))
                    .expect("a list or a length");
                Outcome::Committed(Instant::now())
            }
        };
        Transaction { steps: vec![step], invoked, outcome }
    };
    let commands: Vec<Transaction> = steps.into_iter().map(record).collect();
    let committed =
        commands.iter().filter(|it| matches!(it.outcome, Outcome::Committed(_))).flat_map(|it| &it.steps);
    for (read_at, read) in committed.clone().enumerate() {
        for (append_at, append) in committed.clone().enumerate() {
            if let (Step::Read(key, list), Step::Append(appended_to, value)) = (read, append) {
                let is_visible = append_at < read_at;
                assert!(
                    key != appended_to || list.contains(value) == is_visible,
                    "out of order: {commands:?}"
                );
            }
        }
    }
    commands
}

/// The two parts of a transaction: the commands that set connection state (`SELECT`, `MULTI`) or load a function, and the
/// commands that depend on that state.
fn commands(form: Form, steps: &[Step]) -> [Vec<Vec<String>>; 2] {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let select = steps.first().filter(|step| database_of(step.key()) == 1).map(|_| words("SELECT 1"));
    if let Form::Script | Form::Function(_) = form {
        let keys = steps.iter().map(|step| name_of(step.key()));
        let values = steps.iter().map(|step| match step {
            Step::Append(_, value) => value.to_string(),
            Step::Read(..) => String::new(),
        });
        let call = if form == Form::Script { ["EVAL", SCRIPT] } else { ["FCALL", "steps"] };
        let call = call.map(str::to_owned).into_iter().chain([steps.len().to_string()]);
        let load = (form == Form::Function(true)).then(|| {
            let source = format!(
                "#!lua name=lists\nredis.register_function('steps', function(KEYS, ARGV) {SCRIPT} end)"
            );
            [words("FUNCTION LOAD REPLACE"), vec![source]].concat()
        });
        return [select.into_iter().chain(load).collect(), vec![call.chain(keys).chain(values).collect()]];
    }
    let queued = steps.iter().map(|step| match step {
        Step::Append(key, value) => words(&format!("RPUSH {} {value}", name_of(*key))),
        Step::Read(key, _) => words(&format!("LRANGE {} 0 -1", name_of(*key))),
    });
    if form == Form::Pipeline {
        return [select.into_iter().collect(), queued.collect()];
    }
    let end = words(if form == Form::Exec { "EXEC" } else { "DISCARD" });
    [select.into_iter().chain([words("MULTI")]).collect(), queued.chain([end]).collect()]
}

/// Fills in what each read returned; `None` if the reply does not fit the steps.
fn record_reads(steps: &mut [Step], reply: &Value) -> Option<()> {
    let Value::Array(replies) = reply else { return None };
    for (step, reply) in steps.iter_mut().zip(replies) {
        match (step, reply) {
            (Step::Append(..), Value::Integer(_)) => {}
            (Step::Read(_, list), Value::Array(values)) => {
                *list = values.iter().map(|value| value.to_text().parse().ok()).collect::<Option<_>>()?;
            }
            _ => return None,
        }
    }
    (replies.len() == steps.len()).then_some(())
}
