//! The bank and lock workloads: transfers in transactions conserve the total balance, and a lock has at most
//! one holder.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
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

use super::client::{Client, FINAL_READ_TIMEOUT, Target};

const ACCOUNTS: i64 = 5;
const BALANCE: i64 = 1_000;
const TRANSFER_USERS: usize = 3;
const LOCK_USERS: usize = 3;
/// The lock's TTL. A holder assumes that it has the lock for this long after sending `SET`.
const LOCK_MILLIS: u64 = 400;
/// How much earlier the lock may expire when a node's system clock is wrong, because that node then learns
/// the time only from its peers.
const WRONG_CLOCK_MARGIN: Duration = Duration::from_millis(150);
const TIMEOUT: Duration = Duration::from_secs(3);

/// What all users of a run have observed.
#[derive(Debug, Default)]
struct Observations {
    transfers: usize,
    audits: usize,
    /// Each period in which the lock was held: the user, the start and the end.
    held: Vec<(usize, Instant, Instant)>,
    violations: Vec<String>,
}

/// The running bank and lock workloads.
#[derive(Debug)]
pub struct Users {
    target: Target,
    stop: Arc<AtomicBool>,
    observations: Arc<Mutex<Observations>>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Clone, Copy, Debug)]
enum Job {
    Audit,
    Transfer,
    Lock,
}

struct User {
    id: usize,
    target: Target,
    random: Rng,
    stop: Arc<AtomicBool>,
    observations: Arc<Mutex<Observations>>,
}

fn account(number: i64) -> String {
    format!("{{account}}-{number}")
}

async fn call(client: &mut Client, line: &str) -> Result<Value, ()> {
    match client.call(line).await {
        Ok(Value::Error(_)) | Err(_) => Err(()),
        Ok(value) => Ok(value),
    }
}

fn number(value: &Value) -> Option<i64> {
    value.to_text().parse().ok()
}

impl Users {
    /// The lock has a TTL, so it needs a cluster that evicts nothing.
    pub fn start(target: &Target, seed: u64, with_lock: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let observations = Arc::new(Mutex::new(Observations::default()));
        let user = |id: usize| User {
            id,
            target: target.clone(),
            random: Rng::with_seed(seed ^ 0xacc0_0000 ^ id as u64),
            stop: Arc::clone(&stop),
            observations: Arc::clone(&observations),
        };
        let jobs = [
            (Job::Audit, 1),
            (Job::Transfer, TRANSFER_USERS),
            (Job::Lock, if with_lock { LOCK_USERS } else { 0 }),
        ];
        let jobs = jobs.into_iter().flat_map(|(job, count)| std::iter::repeat_n(job, count));
        let tasks = jobs.enumerate().map(|(id, job)| tokio::spawn(user(id).work(job))).collect();
        Self { target: target.clone(), stop, observations, tasks }
    }

    /// Stops the users, checks the total once more, and returns a summary or the first violation.
    pub async fn check(self, clocks_were_correct: bool) -> Result<String, String> {
        self.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.expect("users do not panic");
        }
        let until = Instant::now() + FINAL_READ_TIMEOUT;
        // Try the nodes in turn, because some may have left the cluster.
        let mut nodes = self.target.rotation();
        let last = loop {
            let node = nodes.next().expect("there are nodes");
            let mut client = self.target.connect(node, TIMEOUT).await;
            if let Ok(client) = &mut client
                && let Ok(sum) = sum(client).await
            {
                break sum;
            }
            if Instant::now() > until {
                return Err("the accounts cannot be read at the end".into());
            }
            sleep(Duration::from_millis(50)).await;
        };
        let mut observations =
            std::mem::take(&mut *self.observations.lock().unwrap_or_else(PoisonError::into_inner));
        if last.is_some_and(|sum| sum != ACCOUNTS * BALANCE) {
            observations
                .violations
                .push(format!("the final total is {last:?}, expected {}", ACCOUNTS * BALANCE));
        }
        let margin = if clocks_were_correct { Duration::ZERO } else { WRONG_CLOCK_MARGIN };
        observations.violations.extend(overlap(&mut observations.held, margin));
        match observations.violations.first() {
            Some(violation) => Err(violation.clone()),
            // In a short run, it is enough that either transfers or locks have succeeded.
            None if last.is_none() || (observations.transfers == 0 && observations.held.is_empty()) => {
                Err(format!(
                    "nothing was tested: {} transfers, {} locks",
                    observations.transfers,
                    observations.held.len()
                ))
            }
            None => Ok(format!(
                "{} transfers, {} audits, {} locks",
                observations.transfers,
                observations.audits,
                observations.held.len()
            )),
        }
    }
}

/// Finds two users who held the lock at the same time for longer than `margin`.
fn overlap(held: &mut [(usize, Instant, Instant)], margin: Duration) -> Option<String> {
    held.sort_by_key(|(_, from, _)| *from);
    held.windows(2).find_map(|pair| {
        let [(one, _, until), (other, from, _)] = pair else { return None };
        let together = until.checked_duration_since(*from).filter(|time| *time > margin)?;
        Some(format!("users {one} and {other} both held the lock for {together:?}"))
    })
}

/// The total balance, read atomically. `None` if the accounts do not exist yet.
async fn sum(client: &mut Client) -> Result<Option<i64>, ()> {
    let keys: Vec<String> = (0..ACCOUNTS).map(account).collect();
    let Value::Array(balances) = call(client, &format!("MGET {}", keys.join(" "))).await? else {
        return Err(());
    };
    Ok(balances.iter().map(number).sum())
}

impl User {
    fn observations(&self) -> std::sync::MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Repeats `job` until stopped. After any failure, reconnects to a random node.
    async fn work(mut self, job: Job) {
        let mut attempt = 0;
        while !self.stop.load(Relaxed) {
            let node = self.target.any_node(&mut self.random);
            if let Ok(mut client) = self.target.connect(node, TIMEOUT).await {
                while !self.stop.load(Relaxed) {
                    attempt += 1;
                    let done = match job {
                        Job::Audit => self.audit(&mut client).await,
                        Job::Transfer => self.transfer(&mut client).await,
                        Job::Lock => self.lock(&mut client, attempt).await,
                    };
                    if done.is_err() {
                        break;
                    }
                    self.target.pause(&mut self.random, ..5).await;
                }
            }
            self.target.back_off().await;
        }
    }

    /// Creates the accounts if they are missing, and otherwise checks their total.
    async fn audit(&mut self, client: &mut Client) -> Result<(), ()> {
        match sum(client).await? {
            None => {
                let opened = (0..ACCOUNTS).map(|number| format!("{} {BALANCE}", account(number)));
                let opened = opened.collect::<Vec<_>>().join(" ");
                call(client, &format!("WATCH {}", account(0))).await?;
                if call(client, &format!("EXISTS {}", account(0))).await? == Value::Integer(0) {
                    call(client, "MULTI").await?;
                    call(client, &format!("MSET {opened}")).await?;
                    call(client, "EXEC").await?;
                }
            }
            Some(sum) if sum != ACCOUNTS * BALANCE => {
                self.observations()
                    .violations
                    .push(format!("the total was {sum}, expected {}", ACCOUNTS * BALANCE));
            }
            Some(_) => self.observations().audits += 1,
        }
        Ok(())
    }

    /// Transfers a random amount if the balance covers it and neither account changes concurrently.
    async fn transfer(&mut self, client: &mut Client) -> Result<(), ()> {
        let from = self.random.i64(0..ACCOUNTS);
        let (from, to) = (account(from), account((from + self.random.i64(1..ACCOUNTS)) % ACCOUNTS));
        let amount = self.random.i64(1..300);
        call(client, &format!("WATCH {from} {to}")).await?;
        if number(&call(client, &format!("GET {from}")).await?).is_none_or(|balance| balance < amount) {
            return call(client, "UNWATCH").await.map(drop);
        }
        call(client, "MULTI").await?;
        call(client, &format!("DECRBY {from} {amount}")).await?;
        call(client, &format!("INCRBY {to} {amount}")).await?;
        if let Value::Array(balances) = call(client, "EXEC").await? {
            let mut observations = self.observations();
            observations.transfers += 1;
            if balances.first().and_then(number).is_none_or(|balance| balance < 0) {
                observations.violations.push(format!("{from} was overdrawn: {balances:?}"));
            }
        }
        Ok(())
    }

    /// Acquires the lock, holds it for a random time, and releases it if this user still owns it.
    async fn lock(&mut self, client: &mut Client, attempt: usize) -> Result<(), ()> {
        let token = format!("{}-{attempt}", self.id);
        let sent_at = Instant::now();
        if call(client, &format!("SET lock {token} NX PX {LOCK_MILLIS}")).await? != Value::Simple("OK".into())
        {
            return Ok(());
        }
        let from = Instant::now();
        let end = sent_at + Duration::from_millis(LOCK_MILLIS);
        sleep(Duration::from_millis(self.random.u64(..LOCK_MILLIS))).await;
        let until = Instant::now().min(end);
        if from < until {
            let id = self.id;
            self.observations().held.push((id, from, until));
        }
        call(client, "WATCH lock").await?;
        if call(client, "GET lock").await?.to_text() != token {
            return call(client, "UNWATCH").await.map(drop);
        }
        call(client, "MULTI").await?;
        call(client, "DEL lock").await?;
        call(client, "EXEC").await.map(drop)
    }
}

#[test]
fn two_holders_of_one_lock_are_detected() {
    let start = Instant::now();
    let at = |millis| start + Duration::from_millis(millis);
    assert_eq!(overlap(&mut [(2, at(20), at(30)), (1, at(0), at(20))], Duration::ZERO), None);
    let found = overlap(&mut [(2, at(19), at(30)), (1, at(0), at(20))], Duration::ZERO);
    assert_eq!(found.as_deref(), Some("users 1 and 2 both held the lock for 1ms"));
}
