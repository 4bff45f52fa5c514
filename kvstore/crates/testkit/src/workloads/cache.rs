//! The cache workload: clients read large values with a TTL, and write those that are missing. A read never
//! returns a wrong value, and finds every acknowledged key unless the cluster evicts.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fastrand::Rng;
use kvstore_resp::Value;
use tokio::{task::JoinHandle, time::Instant};

use super::client::{Client, FINAL_READ_TIMEOUT, Target};

const CLIENTS: u64 = 6;
const VALUE_BYTES: usize = 900;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The running workload.
#[derive(Debug)]
pub struct Cache {
    common: Arc<Common>,
    clients: Vec<JoinHandle<Result<(), String>>>,
}

#[derive(Debug)]
struct Common {
    target: Target,
    keys: u32,
    policies: &'static [&'static str],
    stop: AtomicBool,
    /// The keys whose `SET` was acknowledged.
    written: Mutex<BTreeSet<u32>>,
}

impl Cache {
    /// Uses up to `keys` keys. Clients switch between the eviction `policies`; without any, no key may be
    /// evicted.
    pub fn start(target: &Target, seed: u64, keys: u32, policies: &'static [&'static str]) -> Self {
        let (stop, written) = Default::default();
        let common = Arc::new(Common { target: target.clone(), keys, policies, stop, written });
        let spawn = |id| tokio::spawn(Arc::clone(&common).work(Rng::with_seed(seed ^ 0xcac4_0000 ^ id)));
        Self { clients: (0..CLIENTS).map(spawn).collect(), common }
    }

    /// The command that writes a key.
    pub fn set(key: u32) -> String {
        format!("SET key:{key} {} EX 100000", value_of(key))
    }

    /// Stops the clients, reads every acknowledged key, and returns a summary or the first violation.
    pub async fn check(self) -> Result<String, String> {
        let Self { common, clients } = self;
        common.stop.store(true, Relaxed);
        for client in clients {
            client.await.expect("clients do not panic")?;
        }
        let mut unread = common.written().clone();
        let deadline = Instant::now() + FINAL_READ_TIMEOUT;
        let written = unread.len();
        for node in common.target.rotation().take_while(|_| Instant::now() < deadline) {
            if let Ok(mut client) = common.target.connect(node, TIMEOUT).await {
                while let Some(key) = unread.first().copied()
                    && common.get(&mut client, key).await?.is_some()
                {
                    unread.remove(&key);
                }
            }
            if unread.is_empty() {
                return Ok(format!("{written} values cached"));
            }
            common.target.back_off().await;
        }
        Err("the cached values cannot be read at the end".into())
    }
}

impl Common {
    fn written(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn work(self: Arc<Self>, mut random: Rng) -> Result<(), String> {
        while !self.stop.load(Relaxed) {
            if let Ok(mut client) = self.target.connect(self.target.any_node(&mut random), TIMEOUT).await {
                while !self.stop.load(Relaxed) && self.use_key(&mut client, &mut random).await? {
                    self.target.pause(&mut random, ..6).await;
                }
            }
            self.target.back_off().await;
        }
        Ok(())
    }

    /// Returns whether the connection is worth keeping.
    async fn use_key(&self, client: &mut Client, random: &mut Rng) -> Result<bool, String> {
        let key = random.u32(..self.keys).min(random.u32(..self.keys));
        let Some(exists) = self.get(client, key).await? else { return Ok(false) };
        if !exists {
            let is_written = matches!(client.call(&Cache::set(key)).await, Ok(Value::Simple(_)));
            self.written().extend(is_written.then_some(key));
            return Ok(is_written);
        }
        match random.choice(self.policies).filter(|_| random.u8(..20) == 0) {
            Some(policy) => Ok(client.call(&format!("CONFIG SET maxmemory-policy {policy}")).await.is_ok()),
            None => Ok(true),
        }
    }

    /// Whether the key exists; `None` if the read failed.
    async fn get(&self, client: &mut Client, key: u32) -> Result<Option<bool>, String> {
        let must_exist = self.policies.is_empty() && self.written().contains(&key);
        match client.call(&format!("GET key:{key}")).await {
            Ok(Value::Null) if must_exist => Err(format!("key:{key} was written, and is missing")),
            Ok(Value::Null) => Ok(Some(false)),
            Ok(Value::Bulk(found)) if found == value_of(key) => Ok(Some(true)),
            Ok(Value::Error(_)) | Err(_) => Ok(None),
            Ok(found) => Err(format!("key:{key} is {found:?}")),
        }
    }
}

fn value_of(key: u32) -> String {
    let unit = format!("{key}:");
    unit.repeat(VALUE_BYTES / unit.len())
}
