//! The job queue workload. Producers push jobs. Each worker moves a job to its own list and removes it when
//! it is done. No job may be lost, delivered to two workers, or delivered before an earlier job of the same
//! producer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use fastrand::Rng;
use kvstore::{net::Client, resp::Value};
use tokio::{task::JoinHandle, time::sleep};

use crate::clients::{Told, told};

const PRODUCERS: usize = 2;
const WORKERS: usize = 4;
/// The maximum pause between two jobs of a producer.
const MAX_PAUSE_MILLIS: u64 = 30;
const PATIENCE: Duration = Duration::from_secs(3);
/// The timeout for the final read from the healed cluster.
const LIMIT: Duration = Duration::from_secs(30);

/// The producer and its sequence number.
type Job = (usize, usize);

/// The delivery of a job to a worker.
#[derive(Clone, Debug)]
struct Given {
    job: Job,
    worker: usize,
    asked: Instant,
    answered: Instant,
}

/// The history that producers and workers have recorded.
#[derive(Clone, Debug, Default)]
struct Noted {
    /// The pushed jobs: `true` if the push was acknowledged, `false` if its outcome is unknown.
    pushed: BTreeMap<Job, bool>,
    given: Vec<Given>,
    /// The jobs that workers have removed, or may have removed, from their lists.
    done: BTreeSet<Job>,
    /// For each worker, the number of `BLMOVE` calls with an unknown outcome.
    unknown: BTreeMap<usize, usize>,
    nonsense: Vec<String>,
}

/// The jobs that remain at the end of the run.
#[derive(Clone, Debug, Default)]
struct Left {
    queue: Vec<Job>,
    /// Indexed by worker.
    lists: Vec<Vec<Job>>,
}

impl Noted {
    /// Returns the first violation, if any.
    fn fault(&self, left: &Left) -> Option<String> {
        if let Some(nonsense) = self.nonsense.first() {
            return Some(nonsense.clone());
        }
        let mut holders: BTreeMap<Job, usize> = BTreeMap::new();
        for given in &self.given {
            if let Some(other) = holders.insert(given.job, given.worker) {
                return Some(format!("{:?} was given to workers {other} and {}", given.job, given.worker));
            }
        }
        let mut places = left.queue.iter().map(|job| (*job, None)).collect::<Vec<_>>();
        for (worker, list) in left.lists.iter().enumerate() {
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
                return Some(format!("{job:?}, given to {holder:?}, is duplicated at the end"));
            }
        }
        let is_lost = |job: &&Job| !found.contains_key(job) && !self.done.contains(job);
        let certain = self.pushed.iter().filter(|(_, is_certain)| **is_certain).map(|(job, _)| job);
        if let Some(job) = certain.chain(holders.keys()).find(is_lost) {
            return Some(format!("{job:?}, given to {:?}, is lost", holders.get(job)));
        }
        self.disorder()
    }

    /// Finds a job that was requested after a later job of the same producer had been delivered.
    fn disorder(&self) -> Option<String> {
        let is_certain = |given: &&Given| self.pushed.get(&given.job) == Some(&true);
        let mut given: Vec<&Given> = self.given.iter().filter(is_certain).collect();
        given.sort_by_key(|given| std::cmp::Reverse(given.job));
        let mut first: Option<&Given> = None;
        for given in given {
            match first {
                Some(later) if later.job.0 == given.job.0 => {
                    if later.answered < given.asked {
                        return Some(format!("{:?} was given before {:?}", later.job, given.job));
                    }
                    if given.answered < later.answered {
                        first = Some(given);
                    }
                }
                _ => first = Some(given),
            }
        }
        None
    }
}

/// The producers and workers of a run.
#[derive(Debug)]
pub(crate) struct Jobs {
    common: Arc<Common>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Common {
    nodes: Vec<String>,
    stop: AtomicBool,
    noted: Mutex<Noted>,
}

impl Common {
    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Jobs {
    pub(crate) fn start(nodes: &[String], seed: u64) -> Self {
        let (stop, noted) = (AtomicBool::new(false), Mutex::default());
        let common = Arc::new(Common { nodes: nodes.to_vec(), stop, noted });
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
    pub(crate) async fn judge(self) -> Result<String, String> {
        self.common.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.expect("producers and workers do not panic");
        }
        let mut caller = Caller { common: Arc::clone(&self.common), random: Rng::with_seed(0), client: None };
        let until = Instant::now() + LIMIT;
        let left = loop {
            if let Some(left) = caller.left().await {
                break left;
            }
            if Instant::now() > until {
                return Err("the remaining jobs cannot be read at the end".into());
            }
        };
        let noted = self.common.noted();
        match noted.fault(&left) {
            Some(fault) => Err(format!("jobs: {fault}")),
            None => Ok(format!("{} jobs, {} given", noted.pushed.len(), noted.given.len())),
        }
    }
}

fn named((producer, number): Job) -> String {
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
    async fn call(&mut self, line: &str) -> Told {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => match Client::connect(self.random.choice(&self.common.nodes).expect("a node"), PATIENCE)
                .await
            {
                Ok(client) => client,
                Err(error) => {
                    sleep(Duration::from_millis(20)).await;
                    return told(Err(error));
                }
            },
        };
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let told = told(client.call(&words).await);
        if matches!(told, Told::Answer(_)) {
            self.client = Some(client);
        } else {
            sleep(Duration::from_millis(20)).await;
        }
        told
    }

    async fn produce(mut self, id: usize) {
        for job in (0..).map(|number| (id, number)) {
            if self.common.stop.load(Relaxed) {
                return;
            }
            // Record the job first: a worker may receive it before the reply arrives.
            self.common.noted().pushed.insert(job, false);
            match self.call(&format!("LPUSH jobs {}", named(job))).await {
                Told::Answer(Value::Integer(1..)) => {
                    self.common.noted().pushed.insert(job, true);
                }
                Told::Answer(answer) => self.common.noted().nonsense.push(format!("LPUSH: {answer:?}")),
                Told::Refused => {
                    self.common.noted().pushed.remove(&job);
                }
                Told::Unknown => {}
            }
            sleep(Duration::from_millis(self.random.u64(..MAX_PAUSE_MILLIS))).await;
        }
    }

    async fn work(mut self, id: usize) {
        while !self.common.stop.load(Relaxed) {
            let asked = Instant::now();
            let answer = match self.call(&format!("BLMOVE jobs worker-{id} RIGHT LEFT 0.5")).await {
                Told::Answer(Value::Null) | Told::Refused => continue,
                Told::Answer(answer) => answer,
                Told::Unknown => {
                    *self.common.noted().unknown.entry(id).or_default() += 1;
                    continue;
                }
            };
            let Some(job) = job(&answer) else {
                self.common.noted().nonsense.push(format!("BLMOVE: {answer:?}"));
                continue;
            };
            let answered = Instant::now();
            self.common.noted().given.push(Given { job, worker: id, asked, answered });
            sleep(Duration::from_millis(self.random.u64(..10))).await;
            match self.call(&format!("LREM worker-{id} 1 {}", named(job))).await {
                Told::Refused => {}
                Told::Unknown | Told::Answer(Value::Integer(1)) => {
                    self.common.noted().done.insert(job);
                }
                Told::Answer(answer) => {
                    self.common.noted().nonsense.push(format!("LREM of {job:?}: {answer:?}"));
                }
            }
        }
    }

    /// Reads all lists atomically, because commands with unknown outcomes may still execute.
    async fn left(&mut self) -> Option<Left> {
        self.call("MULTI").await;
        self.call("LRANGE jobs 0 -1").await;
        for worker in 0..WORKERS {
            self.call(&format!("LRANGE worker-{worker} 0 -1")).await;
        }
        let Told::Answer(Value::Array(lists)) = self.call("EXEC").await else { return None };
        let list = |list: &Value| match list {
            Value::Array(jobs) => jobs.iter().map(job).collect(),
            _ => None,
        };
        let mut lists = lists.iter().map(list).collect::<Option<Vec<_>>>()?;
        (lists.len() == 1 + WORKERS).then(|| Left { queue: lists.remove(0), lists })
    }
}

/// Two jobs of one producer: a worker has finished the first, and the second is still queued.
#[cfg(test)]
fn example() -> (Noted, Left) {
    let at = Instant::now();
    let noted = Noted {
        pushed: [((0, 0), true), ((0, 1), true)].into(),
        given: vec![Given { job: (0, 0), worker: 1, asked: at, answered: at }],
        done: [(0, 0)].into(),
        ..Noted::default()
    };
    (noted, Left { queue: vec![(0, 1)], lists: vec![vec![]; WORKERS] })
}

#[test]
fn a_lost_job_is_detected() {
    let (mut noted, left) = example();
    assert_eq!(noted.fault(&left), None);
    let nothing = Left { queue: vec![], ..left.clone() };
    assert!(noted.fault(&nothing).is_some_and(|fault| fault.contains("(0, 1), given to None, is lost")));
    noted.pushed.insert((0, 1), false);
    assert_eq!(noted.fault(&nothing), None, "the push may never have executed");
    noted.done.clear();
    assert!(noted.fault(&left).is_some_and(|fault| fault.contains("(0, 0), given to Some(1), is lost")));
}

#[test]
fn a_job_that_is_delivered_twice_is_detected() {
    let (noted, left) = example();
    let again = |worker| Given { worker, ..noted.given[0].clone() };
    let twice = Noted { given: vec![again(1), again(2)], ..noted.clone() };
    assert!(twice.fault(&left).is_some_and(|fault| fault.contains("to workers 1 and 2")));
    let mut back = left.clone();
    back.queue.push((0, 0));
    assert!(noted.fault(&back).is_some_and(|fault| fault.contains("is duplicated")));
    // Each `BLMOVE` with an unknown outcome explains at most one unexpected job in the worker's list.
    let mut moved = Left { queue: vec![], ..left };
    moved.lists[2].push((0, 1));
    assert!(noted.fault(&moved).is_some_and(|fault| fault.contains("worker 2 has 1 jobs")));
    assert_eq!(Noted { unknown: [(2, 1)].into(), ..noted }.fault(&moved), None);
}

#[test]
fn a_job_that_overtakes_an_earlier_one_is_detected() {
    let (mut noted, mut left) = example();
    let start = Instant::now() + Duration::from_secs(1);
    let given = |job, from, to| {
        let [asked, answered] = [from, to].map(|millis| start + Duration::from_millis(millis));
        Given { job, worker: 0, asked, answered }
    };
    left.queue.clear();
    noted.done.insert((0, 1));
    noted.given = vec![given((0, 0), 10, 20), given((0, 1), 0, 15)];
    assert_eq!(noted.fault(&left), None, "both may have been given between 10 and 15");
    noted.given = vec![given((0, 0), 10, 20), given((0, 1), 0, 5)];
    assert_eq!(noted.fault(&left).as_deref(), Some("(0, 1) was given before (0, 0)"));
}
