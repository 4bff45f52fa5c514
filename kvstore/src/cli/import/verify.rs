//! Compares every key, value, TTL and function library of a source with the target.
//!
//! The first pass reads the source, and asks the target for the [`Fingerprint`] of each key. The second pass
//! scans the target for keys that the first one did not see. Keys go on expiring on both sides meanwhile,
//! so a key may be absent from either side if its expiry time has come.

use std::{collections::BTreeSet, mem, time::Duration};

use anyhow::{Context, Result, anyhow};
use bytes::BytesMut;
use kvstore_engine::{DATABASES, Replay};
use paxos::internal::tasks::spawn_blocking;
use paxos_server::internal::ClientOptions;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    connection::Connection,
    input::Input,
    inspect, rehearsal,
    report::{Report, Tally},
    sink::{Consumer, Sink, unix_millis},
    target::Target,
};
use crate::{
    admin::backup::keys,
    backup::{
        export,
        export::{Contents, Entry},
        fingerprint::Fingerprint,
    },
    cli::lines::print_line,
    rdb,
    rdb::{Key, Value, extras::Extras},
    resp,
};

const MAX_BATCH_KEYS: usize = 1_000;
const MAX_BATCH_KEY_BYTES: usize = 1 << 20;
const MAX_QUEUED_BATCHES: usize = 4;
/// How far the clocks of the source and the target may differ from this host's.
const MAX_SKEW_MILLIS: u64 = 2_000;
/// Hash fields that expire this soon are not compared: one side could drop them before the other is read.
const FIELD_HORIZON_MILLIS: u64 = 60_000;

/// The differences that `--follow` causes by design.
#[derive(Clone, Copy, Default)]
pub(super) struct Leniency<'a> {
    /// How late the target may have applied a change.
    pub(super) max_lag: Duration,
    pub(super) is_evicted: Option<&'a IsEvicted<'a>>,
}

/// Whether the target may lack this key of this database.
type IsEvicted<'a> = dyn Fn(u64, &Expected) -> bool + Sync + 'a;

/// A key of the source.
#[derive(Debug)]
pub(super) struct Expected {
    pub(super) key: Vec<u8>,
    /// `None` for a hash whose fields all expire soon.
    pub(super) fingerprint: Option<Fingerprint>,
}

#[derive(Debug)]
pub(super) struct Comparison {
    /// What was read from the source.
    pub(super) report: Report,
    differences: Tally,
}

impl Comparison {
    pub(super) fn is_equal(&self) -> bool {
        self.differences.is_empty()
    }

    pub(super) fn print(&self) {
        let verdict = if self.is_equal() { "no differences" } else { "there are differences" };
        print_line!("compared {}: {verdict}", keys(self.report.imported));
        self.report.print_problems();
        self.differences.print("different");
    }
}

pub(super) async fn compare(
    input: Input,
    options: &ClientOptions,
    leniency: Leniency<'_>,
) -> Result<Comparison> {
    let max_lag = leniency.max_lag.as_millis() as u64;
    let ttl_tolerance = if has_relative_ttls(&input).await? { MAX_SKEW_MILLIS + max_lag } else { 0 };
    let mut comparer = Comparer {
        target: Target::for_slow_calls(options),
        leniency,
        ttl_tolerance,
        seen: Vec::new(),
        differences: Tally::default(),
    };
    let (sender, mut items) = mpsc::channel(MAX_QUEUED_BATCHES);
    let reader = input.spawn(Sink::new(Collector::new(sender)));
    let mut libraries = BTreeSet::new();
    while let Some(item) = items.recv().await {
        match item {
            Item::Keys(batch) => comparer.compare_keys(&batch).await?,
            Item::Library(source) => _ = libraries.insert(source),
        }
    }
    let (report, outcome) = reader.await?;
    outcome?;
    comparer.find_extra_keys().await?;
    comparer.compare_libraries(&libraries).await?;
    Ok(Comparison { report, differences: comparer.differences })
}

/// Before Redis 7, both `PTTL` and the replication stream give TTLs relative to the time of the command.
async fn has_relative_ttls(input: &Input) -> Result<bool> {
    let Input::Server { url, timeout, .. } = input else { return Ok(false) };
    let url = url.clone();
    let timeout = *timeout;
    let info = spawn_blocking(move || anyhow::Ok(Connection::open(&url, timeout)?.info("server")?)).await??;
    let major = info.and_then(|info| info.get("redis_version")?.split('.').next()?.parse::<u32>().ok());
    Ok(major < Some(7))
}

struct Comparer<'a> {
    target: Target<'a>,
    leniency: Leniency<'a>,
    /// How many milliseconds two expiry times may differ.
    ttl_tolerance: u64,
    /// A hash of each key of the source.
    seen: Vec<u64>,
    differences: Tally,
}

impl Comparer<'_> {
    async fn compare_keys(&mut self, Batch { database, horizon, keys }: &Batch) -> Result<()> {
        let names: Vec<_> = keys.iter().map(|expected| &expected.key[..]).collect();
        let found = inspect::fingerprints(&mut self.target, *database, *horizon, &names).await?;
        let now = unix_millis();
        for (expected, found) in keys.iter().zip(found) {
            self.seen.push(xxh3_64_with_seed(&expected.key, *database));
            if let Some(what) = difference(expected.fingerprint, found, now, self.ttl_tolerance)
                && !(found.is_none() && self.leniency.is_evicted.is_some_and(|it| it(*database, expected)))
            {
                self.differences.add(format!("{what}, in database {database}"), &expected.key);
            }
        }
        Ok(())
    }

    async fn find_extra_keys(&mut self) -> Result<()> {
        let mut seen = mem::take(&mut self.seen);
        seen.sort_unstable();
        for database in 0..DATABASES.into() {
            let mut next = Some(0);
            while let Some(cursor) = next {
                let (cursor, mut page) = inspect::scan(&mut self.target, database, cursor).await?;
                next = (cursor > 0).then_some(cursor);
                page.retain(|stored| seen.binary_search(&xxh3_64_with_seed(&stored.key, database)).is_err());
                if !page.is_empty() {
                    let mut batch = Batch::new(database);
                    batch
                        .keys
                        .extend(page.iter().map(|it| Expected { key: it.key.to_vec(), fingerprint: None }));
                    self.compare_keys(&batch).await?;
                }
            }
        }
        Ok(())
    }

    async fn compare_libraries(&mut self, expected: &BTreeSet<Vec<u8>>) -> Result<()> {
        let reply = self.target.ask(&[b"FUNCTION", b"DUMP"]).await;
        let found: BTreeSet<Vec<u8>> = match reply.map_err(|error| anyhow!("the target failed: {error}"))? {
            resp::Value::Bulk(payload) => rdb::functions::decode(&payload, usize::MAX)?.into_iter().collect(),
            _ => BTreeSet::new(),
        };
        for (what, one, other) in [
            ("function library that the cluster lacks", expected, &found),
            ("function library that only the cluster has", &found, expected),
        ] {
            for source in one.difference(other) {
                self.differences.add(what, source.split(|byte| *byte == b'\n').next().unwrap_or_default());
            }
        }
        Ok(())
    }
}

/// Describes how a key differs, if it does. Times are in milliseconds.
fn difference(
    source: Option<Fingerprint>,
    target: Option<Fingerprint>,
    now: u64,
    ttl_tolerance: u64,
) -> Option<&'static str> {
    let expiry = |key: Fingerprint| key.expires_at.unwrap_or(u64::MAX);
    let is_live = |key| expiry(key) > now + MAX_SKEW_MILLIS + ttl_tolerance;
    match (source, target) {
        (None, None) => None,
        (Some(source), None) => is_live(source).then_some("key that the cluster lacks"),
        (None, Some(target)) => is_live(target).then_some("key that only the cluster has"),
        (Some(source), Some(target)) if source.digest != target.digest => Some("key with another value"),
        (Some(source), Some(target)) => {
            (expiry(source).abs_diff(expiry(target)) > ttl_tolerance).then_some("key with another TTL")
        }
    }
}

enum Item {
    Keys(Batch),
    Library(Vec<u8>),
}

/// Keys of one database that are compared in one request.
struct Batch {
    database: u64,
    /// The fingerprints omit the hash fields that expire by this time.
    horizon: u64,
    keys: Vec<Expected>,
}

impl Batch {
    fn new(database: u64) -> Self {
        Self { database, horizon: unix_millis() + FIELD_HORIZON_MILLIS, keys: Vec::new() }
    }
}

/// Computes fingerprints on the thread that reads the source.
struct Collector {
    items: mpsc::Sender<Item>,
    batch: Option<Batch>,
    key_bytes: usize,
    /// Builds the values that the source describes by commands.
    dataset: Replay,
}

impl Collector {
    fn new(items: mpsc::Sender<Item>) -> Self {
        Self { items, batch: None, key_bytes: 0, dataset: Replay::new(unix_millis()) }
    }

    fn send(&self, item: Item) -> Result<()> {
        self.items.blocking_send(item).map_err(|_| anyhow!("the target has failed"))
    }
}

impl Consumer for Collector {
    fn key(
        &mut self,
        Key { database, name, deadline, value }: Key,
        _: &Extras,
        report: &mut Report,
    ) -> Result<()> {
        let is_closed = |batch: &Batch| batch.database != database || batch.keys.len() >= MAX_BATCH_KEYS;
        if self.key_bytes >= MAX_BATCH_KEY_BYTES || self.batch.as_ref().is_some_and(is_closed) {
            self.flush()?;
        }
        self.key_bytes += name.len();
        let batch = self.batch.get_or_insert_with(|| Batch::new(database));
        batch
            .keys
            .push(Expected { key: name, fingerprint: Fingerprint::of_value(value, deadline, batch.horizon) });
        report.imported += 1;
        Ok(())
    }

    fn entry(&mut self, Entry { database, key, value, deadline }: &Entry, report: &mut Report) -> Result<()> {
        let value = match value {
            Contents::String(value) => Value::String(value.clone()),
            Contents::Made { commands, .. } => {
                let mut all = BytesMut::new();
                export::write_collection(&mut all, key, commands, None, false);
                rehearsal::execute(&mut self.dataset, &mut all)?;
                let built = self.dataset.keys().next().context("a collection has no elements")?;
                self.dataset.execute(0, b"DEL", &[key])?;
                built.value
            }
        };
        self.key(
            Key { database: *database, name: key.clone(), deadline: *deadline, value },
            &Extras::default(),
            report,
        )
    }

    fn library(&mut self, source: &[u8]) -> Result<()> {
        self.send(Item::Library(source.to_vec()))
    }

    fn flush(&mut self) -> Result<()> {
        self.key_bytes = 0;
        self.batch.take().map_or(Ok(()), |batch| self.send(Item::Keys(batch)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_is_expiring_may_be_absent_from_one_side() {
        let key = |digest, expires_at| Some(Fingerprint { digest, expires_at });
        let soon = Some(1_000);
        let later = Some(90_000);
        for (source, target, tolerance, expected) in [
            (key(1, later), key(1, later), 0, None),
            (key(1, soon), None, 0, None),
            (None, key(1, soon), 0, None),
            (key(1, later), None, 0, Some("key that the cluster lacks")),
            (None, key(1, None), 0, Some("key that only the cluster has")),
            (key(1, soon), key(2, soon), 0, Some("key with another value")),
            (key(1, later), key(1, Some(90_001)), 0, Some("key with another TTL")),
            (key(1, later), key(1, Some(90_001)), 1, None),
            (key(1, soon), key(1, None), 5_000, Some("key with another TTL")),
        ] {
            assert_eq!(difference(source, target, 0, tolerance), expected, "{source:?} {target:?}");
        }
    }
}
