//! The job queue workload. Producers push jobs. Each worker moves a job to its own list and removes it when
//! it is done. No job may be lost, delivered to two workers, or delivered before an earlier job of the same
//! producer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use kvstore_resp::Value;
use tokio::{task::JoinHandle, time::Instant};

use super::client::{Client, FINAL_READ_TIMEOUT, Response, Target, classify};

const PRODUCERS: usize = 2;
const WORKERS: usize = 4;
/// The maximum pause between two jobs of a producer.
const MAX_PAUSE_MILLIS: u64 = 30;
const TIMEOUT: Duration = Duration::from_secs(3);

/// The producer and its sequence number.
type Job = (usize, usize);

/// The delivery of a job to a worker.
#[derive(Clone, Debug)]
struct Delivery {
    job: Job,
    worker: usize,
    requested_at: Instant,
    received_at: Instant,
}

/// The history that producers and workers have recorded.
#[derive(Clone, Debug, Default)]
struct History {
    /// The pushed jobs: `true` if the push was acknowledged, `false` if its outcome is unknown.
    pushed: BTreeMap<Job, bool>,
    deliveries: Vec<Delivery>,
    /// The jobs that workers have removed, or may have removed, from their lists.
    done: BTreeSet<Job>,
    /// For each worker, the number of `BLMOVE` calls with an unknown outcome.
    unknown: BTreeMap<usize, usize>,
    invalid_replies: Vec<String>,
}

/// The jobs that remain at the end of the run.
#[derive(Clone, Debug, Default)]
struct Remaining {
    queue: Vec<Job>,
    /// Indexed by worker.
    lists: Vec<Vec<Job>>,
}

impl History {
    /// Returns the first violation, if any.
    fn violation(&self, remaining: &Remaining) -> Option<String> {
        if let Some(reply) = self.invalid_replies.first() {
            return Some(reply.clone());
        }
        let mut holders: BTreeMap<Job, usize> = BTreeMap::new();
        for delivery in &self.deliveries {
            if let Some(other) = holders.insert(delivery.job, delivery.worker) {
                return Some(format!(
                    "{:?} was delivered to workers {other} and {}",
                    delivery.job, delivery.worker
                ));
            }
        }
        let mut places = remaining.queue.iter().map(|job| (*job, None)).collect::<Vec<_>>();
        for (worker, list) in remaining.lists.iter().enumerate() {
            places.extend(list.iter().map(|job| (*job, Some(worker))));
            let unexpected = list.iter().filter(|job| !holders.contains_key(job)).count();
            if unexpected > self.unknown.get(&worker).copied().unwrap_or_default() {
                return Some(format!(
                    "worker {worker} has {unexpected} jobs that it never received: {list:?}"
                ));
            }
        }
        let mut found = BTreeMap::new();
        for (job, place) in places {
            let holder = holders.get(&job).copied();
            if !self.pushed.contains_key(&job) {
                return Some(format!("{job:?} was never pushed"));
            }
            if found.insert(job, place).is_some() || (holder.is_some() && place != holder) {
                return Some(format!("{job:?}, delivered to {holder:?}, is duplicated at the end"));
            }
        }
        let is_lost = |job: &&Job| !found.contains_key(job) && !self.done.contains(job);
        let certain = self.pushed.iter().filter(|(_, is_certain)| **is_certain).map(|(job, _)| job);
        if let Some(job) = certain.chain(holders.keys()).find(is_lost) {
            return Some(format!("{job:?}, delivered to {:?}, is lost", holders.get(job)));
        }
        self.reordering()
    }

    /// Finds a job delivered out of order: its worker asked for a job only after a later job of the same
    /// producer had been delivered.
    fn reordering(&self) -> Option<String> {
        let is_certain = |delivery: &&Delivery| self.pushed.get(&delivery.job) == Some(&true);
        let mut deliveries: Vec<&Delivery> = self.deliveries.iter().filter(is_certain).collect();
        deliveries.sort_by_key(|delivery| std::cmp::Reverse(delivery.job));
        let mut first: Option<&Delivery> = None;
        for delivery in deliveries {
            match first {
                Some(later) if later.job.0 == delivery.job.0 => {
                    if later.received_at < delivery.requested_at {
                        return Some(format!("{:?} was delivered before {:?}", later.job, delivery.job));
                    }
                    if delivery.received_at < later.received_at {
                        first = Some(delivery);
                    }
                }
                _ => first = Some(delivery),
            }
        }
        None
    }
}

/// The producers and workers of a run.
#[derive(Debug)]
pub struct Jobs {
    common: Arc<Common>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Common {
    target: Target,
    stop: AtomicBool,
    history: Mutex<History>,
}

impl Common {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Jobs {
    pub fn start(target: &Target, seed: u64) -> Self {
        let stop = AtomicBool::new(false);
        let history = Mutex::default();
        let common = Arc::new(Common { target: target.clone(), stop, history });
        let caller = |id: usize| {
            let random = Rng::with_seed(seed ^ 0x10b5_0000 ^ id as u64);
            Caller { common: Arc::clone(&common), random, client: None }
        };
        let producers = (0..PRODUCERS).map(|id| tokio::spawn(caller(id).produce(id)));
        let workers = (0..WORKERS).map(|id| tokio::spawn(caller(PRODUCERS + id).work(id)));
        let tasks = producers.chain(workers).collect();
        Self { common, tasks }
    }

    /// Stops the workload, reads the remaining jobs, and returns a summary or the first violation.
    pub async fn check(self) -> Result<String, String> {
        self.common.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.expect("producers and workers do not panic");
        }
        let mut caller = Caller { common: Arc::clone(&self.common), random: Rng::with_seed(0), client: None };
        let until = Instant::now() + FINAL_READ_TIMEOUT;
        let remaining = loop {
            if let Some(remaining) = caller.remaining().await {
                break remaining;
            }
            if Instant::now() > until {
                return Err("the remaining jobs cannot be read at the end".into());
            }
        };
        let history = self.common.history();
        match history.violation(&remaining) {
            Some(violation) => Err(format!("jobs: {violation}")),
            None => Ok(format!("{} jobs, {} delivered", history.pushed.len(), history.deliveries.len())),
        }
    }
}

fn job_name((producer, number): Job) -> String {
    format!("{producer}-{number}")
}

fn job(name: &Value) -> Option<Job> {
    let name = name.to_text();
    let (producer, number) = name.split_once('-')?;
    Some((producer.parse().ok()?, number.parse().ok()?))
}

/// A producer or worker, with one connection at a time to a random node.
struct Caller {
    common: Arc<Common>,
    random: Rng,
    client: Option<Client>,
}

impl Caller {
    async fn call(&mut self, line: &str) -> Response {
        let target = &self.common.target;
        let mut client = match self.client.take() {
            Some(client) => client,
            None => match target.connect(target.any_node(&mut self.random), TIMEOUT).await {
                Ok(client) => client,
                Err(error) => {
                    target.back_off().await;
                    return classify(Err(error));
                }
            },
        };
        let response = classify(client.call(line).await);
        if matches!(response, Response::Reply(_)) {
            self.client = Some(client);
        } else {
            target.back_off().await;
        }
        response
    }

    async fn produce(mut self, id: usize) {
        for job in (0..).map(|number| (id, number)) {
            if self.common.stop.load(Relaxed) {
                return;
            }
            // Record the job first: a worker may receive it before the reply arrives.
            self.common.history().pushed.insert(job, false);
            match self.call(&format!("LPUSH {{jobs}} {}", job_name(job))).await {
                Response::Reply(Value::Integer(1..)) => {
                    self.common.history().pushed.insert(job, true);
                }
                Response::Reply(answer) => {
                    self.common.history().invalid_replies.push(format!("LPUSH: {answer:?}"));
                }
                Response::Refused => {
                    self.common.history().pushed.remove(&job);
                }
                Response::Unknown => {}
            }
            self.common.target.pause(&mut self.random, ..MAX_PAUSE_MILLIS).await;
        }
    }

    async fn work(mut self, id: usize) {
        while !self.common.stop.load(Relaxed) {
            let requested_at = Instant::now();
            let answer =
                match self.call(&format!("BLMOVE {{jobs}} {{jobs}}-worker-{id} RIGHT LEFT 0.5")).await {
                    Response::Reply(Value::Null) | Response::Refused => continue,
                    Response::Reply(answer) => answer,
                    Response::Unknown => {
                        *self.common.history().unknown.entry(id).or_default() += 1;
                        continue;
                    }
                };
            let Some(job) = job(&answer) else {
                self.common.history().invalid_replies.push(format!("BLMOVE: {answer:?}"));
                continue;
            };
            let received_at = Instant::now();
            self.common.history().deliveries.push(Delivery { job, worker: id, requested_at, received_at });
            self.common.target.pause(&mut self.random, ..10).await;
            match self.call(&format!("LREM {{jobs}}-worker-{id} 1 {}", job_name(job))).await {
                Response::Refused => {}
                Response::Unknown | Response::Reply(Value::Integer(1)) => {
                    self.common.history().done.insert(job);
                }
                Response::Reply(answer) => {
                    self.common.history().invalid_replies.push(format!("LREM of {job:?}: {answer:?}"));
                }
            }
        }
    }

    /// Reads all lists atomically, because commands with unknown outcomes may still execute.
    async fn remaining(&mut self) -> Option<Remaining> {
        self.call("MULTI").await;
        self.call("LRANGE {jobs} 0 -1").await;
        for worker in 0..WORKERS {
            self.call(&format!("LRANGE {{jobs}}-worker-{worker} 0 -1")).await;
        }
        let Response::Reply(Value::Array(lists)) = self.call("EXEC").await else { return None };
        let list = |list: &Value| match list {
            Value::Array(jobs) => jobs.iter().map(job).collect(),
            _ => None,
        };
        let mut lists = lists.iter().map(list).collect::<Option<Vec<_>>>()?;
        (lists.len() == 1 + WORKERS).then(|| Remaining { queue: lists.remove(0), lists })
    }
}

/// Two jobs of one producer: a worker has finished the first, and the second is still queued.
#[cfg(test)]
fn example() -> (History, Remaining) {
    let at = Instant::now();
    let history = History {
        pushed: [((0, 0), true), ((0, 1), true)].into(),
        deliveries: vec![Delivery { job: (0, 0), worker: 1, requested_at: at, received_at: at }],
        done: [(0, 0)].into(),
        ..History::default()
    };
    (history, Remaining { queue: vec![(0, 1)], lists: vec![vec![]; WORKERS] })
}

#[test]
fn a_lost_job_is_detected() {
    let (mut history, remaining) = example();
    assert_eq!(history.violation(&remaining), None);
    let nothing = Remaining { queue: vec![], ..remaining.clone() };
    assert!(
        history
            .violation(&nothing)
            .is_some_and(|violation| violation.contains("(0, 1), delivered to None, is lost"))
    );
    history.pushed.insert((0, 1), false);
    assert_eq!(history.violation(&nothing), None, "the push may never have executed");
    history.done.clear();
    assert!(
        history
            .violation(&remaining)
            .is_some_and(|violation| violation.contains("(0, 0), delivered to Some(1), is lost"))
    );
}

#[test]
fn a_job_that_is_delivered_twice_is_detected() {
    let (history, remaining) = example();
    let again = |worker| Delivery { worker, ..history.deliveries[0].clone() };
    let twice = History { deliveries: vec![again(1), again(2)], ..history.clone() };
    assert!(twice.violation(&remaining).is_some_and(|violation| violation.contains("to workers 1 and 2")));
    let mut back = remaining.clone();
    back.queue.push((0, 0));
    assert!(history.violation(&back).is_some_and(|violation| violation.contains("is duplicated")));
    // Each `BLMOVE` with an unknown outcome explains at most one unexpected job in the worker's list.
    let mut moved = Remaining { queue: vec![], ..remaining };
    moved.lists[2].push((0, 1));
    assert!(history.violation(&moved).is_some_and(|violation| violation.contains("worker 2 has 1 jobs")));
    assert_eq!(History { unknown: [(2, 1)].into(), ..history }.violation(&moved), None);
}

#[test]
fn a_job_that_overtakes_an_earlier_one_is_detected() {
    let (mut history, mut remaining) = example();
    let start = Instant::now() + Duration::from_secs(1);
    let delivery = |job, from, to| {
        let [requested_at, received_at] = [from, to].map(|millis| start + Duration::from_millis(millis));
        Delivery { job, worker: 0, requested_at, received_at }
    };
    remaining.queue.clear();
    history.done.insert((0, 1));
    history.deliveries = vec![delivery((0, 0), 10, 20), delivery((0, 1), 0, 15)];
    assert_eq!(history.violation(&remaining), None, "both may have been delivered between 10 and 15");
    history.deliveries = vec![delivery((0, 0), 10, 20), delivery((0, 1), 0, 5)];
    assert_eq!(history.violation(&remaining).as_deref(), Some("(0, 1) was delivered before (0, 0)"));
}
