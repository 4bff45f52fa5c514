//! All replicated data of a group.

use std::{
    collections::BTreeMap,
    io, iter, mem,
    sync::{Arc, LazyLock, OnceLock},
};

use paxos::placement::Map;

use super::{
    changes::{Changes, ChangesMark},
    digest::{key_hash, mix, record_digest},
    functions::Functions,
    import::Import,
    keyspace::{Keyspace, Mark, Previous},
    lag::Lag,
    memory::MemoryLimit,
    record::Record,
    removals::Removals,
    scripts::Scripts,
    settings::Settings,
    tier::{Disk, ValueCache, catch_disk_errors},
    tracker::{Share, UsageTracker},
    users::Users,
};
use crate::spec::{Behavior, ClusterVersion, CommandError, Outcome, Shards};

/// How long after its expiry time a key may still be visible, if no log entry has advanced the clock.
pub const MAX_OVERDUE_MS: u64 = 500;

/// The addresses that a node has announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The address for Redis clients.
    pub resp: String,
    /// The HTTP address.
    pub http: String,
}

impl NodeAddresses {
    /// The host and port reported for a node that has not announced its addresses yet.
    pub const UNKNOWN: (&str, &str) = ("unknown", "0");

    /// The host and port for Redis clients. As in Redis, an IPv6 host has no brackets.
    pub fn host_and_port(&self) -> (&str, &str) {
        let (host, port) = self.resp.rsplit_once(':').unwrap_or(Self::UNKNOWN);
        (host.trim_start_matches('[').trim_end_matches(']'), port)
    }
}

/// Totals over all databases, including keys that have expired but are still stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// The size of all keys and values.
    pub bytes: u64,
    /// The number of keys with a TTL.
    pub expiring_keys: u64,
}

/// All replicated data of a group: what a snapshot contains and the digest covers.
///
/// A clone takes microseconds, because it shares all records until one side overwrites them. It is meant for
/// reading, and has no expiry index.
#[derive(Clone, Debug, Default)]
pub struct Store {
    /// Database 0. Its clock and revision are copied to every other database.
    pub(crate) space: Keyspace,
    pub(crate) nodes: BTreeMap<u64, NodeAddresses>,
    pub(crate) level: ClusterVersion,
    /// The other databases, which are created by their first write.
    others: BTreeMap<u8, Keyspace>,
    pub(crate) users: Users,
    pub(crate) settings: Settings,
    pub(crate) scripts: Scripts,
    pub(crate) functions: Functions,
    /// How the cluster's keys are divided among its groups.
    pub(crate) shards: Shards,
    import: Option<Import>,
    pub(crate) clock_lead: u64,
    lag: Option<Lag>,
    pub(crate) memory: Option<MemoryLimit>,
    pub(crate) changes: Changes,
    /// Only the first group of a cluster that is or was sharded has one.
    pub(crate) placement: Option<Arc<Map>>,
    /// Not replicated. Clones share it, so that reads of a clone count as accesses.
    pub(crate) tracker: OnceLock<UsageTracker>,
}

impl Store {
    /// An empty store at the newest cluster version, for a group that is restored from a backup.
    pub fn for_restore(shards: Shards, clock: u64, revision: u64) -> Self {
        let mut store = Self::default();
        store.upgrade(ClusterVersion::NEWEST, Some(shards));
        store.set_clock_and_revision(clock, revision);
        store
    }

    /// Keeps the values that are written from now on in `cache`, as temporary blobs of `group`. They are
    /// deleted when the store is dropped, or when the group is next [opened](crate::Machine::open).
    pub fn spill_to(&mut self, cache: &ValueCache, group: u32) -> io::Result<()> {
        self.set_disk(Some(Disk::open(cache, group)?.0));
        Ok(())
    }

    /// An empty store whose large values go to `disk`.
    pub(crate) fn on_disk(disk: Option<Disk>) -> Self {
        let mut store = Self::default();
        store.set_disk(disk);
        store
    }

    /// Whether reading a value may have to wait for the disk.
    pub(crate) fn has_unloaded_values(&self) -> bool {
        self.space.disk().is_some_and(|disk| disk.cache().has_unloaded_values())
    }

    /// Sets where later writes put large values.
    pub(crate) fn set_disk(&mut self, disk: Option<Disk>) {
        self.databases_mut().for_each(|(_, keyspace)| keyspace.set_disk(disk.clone()));
    }

    /// The cluster version of the group.
    pub const fn version(&self) -> ClusterVersion {
        self.level
    }

    #[inline]
    pub(crate) const fn behavior(&self) -> &'static Behavior {
        Behavior::at(self.level)
    }

    /// The memory limit for all groups of a node together, in bytes. `None` if there is none, as always before
    /// [`ClusterVersion::V5`].
    pub fn memory_limit(&self) -> Option<u64> {
        self.memory.map(|limit| limit.total)
    }

    /// The tracker, if it records accesses.
    #[inline]
    pub(crate) fn accesses(&self) -> Option<&UsageTracker> {
        self.tracker.get().filter(|tracker| tracker.records_accesses())
    }

    /// Raises the cluster version, unless it is already as high.
    pub(crate) fn upgrade(&mut self, version: ClusterVersion, shards: Option<Shards>) {
        if !self.behavior().has_chunked_strings && Behavior::at(version).has_chunked_strings {
            self.databases_mut().for_each(|(_, keyspace)| keyspace.enable_chunks());
        }
        self.level = self.level.max(version);
        self.shards = shards.unwrap_or(self.shards);
        self.enable_removals();
    }

    fn enable_removals(&mut self) {
        let shards = self.shards;
        if self.behavior().remembers_removals {
            self.databases_mut().for_each(|(_, keyspace)| keyspace.removals.enable(shards));
        }
    }

    /// The addresses of the cluster's nodes, by node ID.
    pub const fn nodes(&self) -> &BTreeMap<u64, NodeAddresses> {
        &self.nodes
    }

    /// The ACL users. Only the first group stores any.
    pub const fn users(&self) -> &Users {
        &self.users
    }

    /// The settings that `CONFIG SET` has changed. Only the first group stores any.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Exchanges all keys with `other`, and the lag to which their expiry times belong. Keys are valid only in a store of their own group and
    /// cluster version, whose clock and revision are at least those of the store that they came from.
    pub fn swap_keys(&mut self, other: &mut Self) {
        mem::swap(&mut self.space, &mut other.space);
        mem::swap(&mut self.others, &mut other.others);
        mem::swap(&mut self.lag, &mut other.lag);
        let clock = self.clock();
        let revision = self.revision();
        self.set_clock_and_revision(other.clock(), other.revision());
        other.set_clock_and_revision(clock, revision);
        // The keys may come from a cluster version that records no removals.
        for store in [self, other] {
            store.databases_mut().for_each(|(_, keyspace)| keyspace.removals = Removals::default());
            store.enable_removals();
        }
    }

    /// Continues at a later revision.
    pub fn skip_to_revision(&mut self, revision: u64) {
        self.set_clock_and_revision(self.clock(), revision.max(self.revision()));
    }

    /// Adds the users of a backup.
    pub fn restore_users(&mut self, users: BTreeMap<String, String>) {
        if !users.is_empty() {
            self.users.change(users);
        }
    }

    /// Adds the settings of a backup.
    pub fn restore_settings(&mut self, settings: BTreeMap<String, String>) {
        if !settings.is_empty() {
            self.settings.set(settings);
        }
    }

    /// The function libraries.
    pub const fn functions(&self) -> &Functions {
        &self.functions
    }

    /// Sets the function libraries to those of a backup.
    pub fn restore_functions(&mut self, functions: Functions) {
        self.functions = functions;
    }

    /// Whether the script with this SHA-1 is cached.
    pub fn has_script(&self, sha: &[u8]) -> bool {
        self.script_source(sha).is_some()
    }

    /// The source of the cached script with this SHA-1.
    pub fn script_source(&self, sha: &[u8]) -> Option<&[u8]> {
        self.scripts.source(sha)
    }

    /// The number of cached scripts.
    pub fn script_count(&self) -> usize {
        self.scripts.len()
    }

    /// The group's clock in Unix milliseconds. Only log entries with a timestamp advance it, so a key expires
    /// at the same log position on every replica. It is 0 during `kvstore import --follow`.
    pub const fn clock(&self) -> u64 {
        self.space.clock
    }

    /// How many milliseconds the clock is ahead of the date. Stored expiry times are on the clock, and those in commands and
    /// replies are dates.
    pub const fn clock_lead(&self) -> u64 {
        self.clock_lead
    }

    /// Like [`clock_lead`](Self::clock_lead), but negative if the clock is behind the date.
    pub fn clock_offset(&self) -> i64 {
        let signed = |millis| i64::try_from(millis).unwrap_or(i64::MAX);
        signed(self.clock_lead) - self.lag.map_or(0, |lag| signed(lag.millis))
    }

    pub(crate) fn set_clock_offset(&mut self, offset: i64) {
        let since = self.lag.map_or(self.revision(), |lag| lag.since);
        self.clock_lead = offset.try_into().unwrap_or(0);
        self.set_lag((offset < 0).then_some(Lag { millis: offset.unsigned_abs(), since }));
    }

    pub(crate) const fn lag(&self) -> Option<Lag> {
        self.lag
    }

    /// No key may have a revision from which a new lag spares it.
    pub(crate) fn set_lag(&mut self, lag: Option<Lag>) {
        self.lag = lag;
        self.databases_mut().for_each(|(_, keyspace)| keyspace.spare_from(lag.map(|lag| lag.since)));
    }

    /// Sets the lag of a snapshot, once its keys are loaded.
    pub(crate) fn restore_lag(&mut self, lag: Lag) {
        self.set_lag(Some(lag));
        self.databases_mut().for_each(|(_, keyspace)| keyspace.find_spared());
    }

    /// How much later than their stored times a record and its fields will expire, once the clock has stepped to the date.
    pub fn postponement(&self) -> impl Fn(&Record) -> u64 + use<> {
        let lag = self.lag;
        move |record| lag.filter(|lag| lag.spares(record)).map_or(0, |lag| lag.millis)
    }

    /// The length of the step to the date, if an entry with this timestamp takes it.
    pub(crate) fn step_at(&self, timestamp: u64) -> Option<u64> {
        self.lag.filter(|_| self.behavior().infers_steps)?.inferred_step(timestamp.saturating_sub(self.now()))
    }

    /// A timestamp for a read, which cannot take a step.
    pub(crate) fn before_step(&self, timestamp: u64) -> u64 {
        self.step_at(timestamp).map_or(timestamp, |step| timestamp.saturating_sub(step))
    }

    /// A copy for a read at `timestamp`, if keys are visible that should long have expired by then.
    pub(crate) fn without_overdue_keys(&self, timestamp: u64) -> Option<Self> {
        let clock = timestamp.saturating_sub(MAX_OVERDUE_MS);
        let is_due = |(_, keyspace): (_, &Keyspace)| keyspace.expiry_index().has_any_until(clock);
        (clock > self.clock() && self.import.is_none() && self.databases().any(is_due)).then(|| {
            let mut copy = self.clone();
            copy.set_clock_and_revision(clock, self.revision());
            copy
        })
    }

    /// The current millisecond according to the clock.
    pub(crate) fn now(&self) -> u64 {
        self.running_clock().saturating_add(self.behavior().clock_lag_ms)
    }

    /// Like [`clock`](Self::clock), but it keeps running during an import.
    fn running_clock(&self) -> u64 {
        self.import.as_ref().map_or(self.clock(), |import| import.clock)
    }

    /// The number of log entries ever applied.
    pub const fn revision(&self) -> u64 {
        self.space.revision
    }

    /// Advances the revision and the clock for the next log entry.
    pub(crate) fn advance(&mut self, timestamp: Option<u64>) {
        self.advance_to(timestamp, self.revision() + 1);
    }

    #[inline]
    pub(crate) fn advance_to(&mut self, timestamp: Option<u64>, revision: u64) {
        let time = timestamp.unwrap_or_default().saturating_sub(self.behavior().clock_lag_ms);
        let mut clock = self.running_clock().max(time);
        match &mut self.import {
            Some(import) if clock < import.lease_end => import.clock = mem::take(&mut clock),
            Some(_) => self.import = None,
            None => {}
        }
        self.set_clock_and_revision(clock, revision);
    }

    pub(crate) const fn import(&self) -> Option<Import> {
        self.import
    }

    /// Starts an import, which suspends expiry.
    pub(crate) fn begin_import(&mut self, id: u64, lease_end: u64) {
        self.set_import(Import { id, next: 0, clock: self.running_clock(), lease_end });
        self.set_clock_and_revision(0, self.revision());
    }

    /// Records the progress of an import that has begun.
    pub(crate) const fn set_import(&mut self, import: Import) {
        self.import = Some(import);
    }

    pub(crate) fn end_import(&mut self) {
        self.set_clock_and_revision(self.running_clock(), self.revision());
        self.import = None;
    }

    pub(crate) fn set_clock_and_revision(&mut self, clock: u64, revision: u64) {
        self.space.clock = clock;
        self.space.revision = revision;
        self.others.values_mut().for_each(|other| other.copy_clock_from(&self.space));
    }

    pub(crate) fn database(&self, number: u8) -> &Keyspace {
        static EMPTY: LazyLock<Keyspace> = LazyLock::new(Keyspace::default);
        if number == 0 { &self.space } else { self.others.get(&number).unwrap_or_else(|| &EMPTY) }
    }

    /// The record of a key, unless it is missing or expired. The change stream is visible in every database.
    #[inline]
    pub(crate) fn get(&self, database: u8, key: &[u8]) -> Option<&Record> {
        self.changes.named(key).or_else(|| self.database(database).get(key))
    }

    /// Resets [`Keyspace::previous`], which differs between replicas from one log entry to the next.
    pub(crate) fn forget_previous(&mut self) {
        self.databases_mut().for_each(|(_, keyspace)| keyspace.previous = Previous::Present);
    }

    pub(crate) fn database_mut(&mut self, number: u8) -> &mut Keyspace {
        if number == 0 {
            return &mut self.space;
        }
        self.others.entry(number).or_insert_with(|| {
            let mut new = self.space.empty_like();
            if self.space.has_undo_log() {
                new.begin();
            }
            new
        })
    }

    /// The databases in ascending order. Empty ones may be omitted.
    pub fn databases(&self) -> impl Iterator<Item = (u8, &Keyspace)> {
        iter::once((0, &self.space)).chain(self.others.iter().map(|(number, other)| (*number, other)))
    }

    pub(crate) fn databases_mut(&mut self) -> impl Iterator<Item = (u8, &mut Keyspace)> {
        iter::once((0, &mut self.space)).chain(self.others.iter_mut().map(|(number, other)| (*number, other)))
    }

    /// Removes all keys from all databases.
    pub(crate) fn clear(&mut self) {
        self.databases_mut().for_each(|(_, keyspace)| keyspace.clear());
    }

    /// Swaps two databases. The undo log cannot record this, so it fails inside a savepoint.
    pub(crate) fn swap(&mut self, one: u8, other: u8) -> Outcome {
        if self.space.has_undo_log() {
            return Err(CommandError::invalid("SWAPDB cannot be part of a transaction or a script"));
        }
        let low = one.min(other);
        let high = one.max(other);
        if low < high {
            let mut moved = mem::take(self.database_mut(high));
            self.database_mut(low).swap(&mut moved);
            *self.database_mut(high) = moved;
        }
        Ok(())
    }

    /// The histories of removals that are not empty, each with the number of its database.
    pub(crate) fn removals(&self) -> impl Iterator<Item = (u8, &Removals)> {
        let all = self.databases().map(|(number, keyspace)| (number, &keyspace.removals));
        all.filter(|(_, removals)| !removals.is_empty())
    }

    /// All unexpired records, each with the number of its database.
    pub fn records(&self) -> impl Iterator<Item = (u8, &Record)> {
        let all = self
            .databases()
            .flat_map(|(number, keyspace)| keyspace.iter().map(move |record| (number, record)));
        all.filter(|(_, record)| !record.is_expired(self.clock()))
    }

    /// Visits the same records as [`records`](Self::records), and releases them along the way. A backup thus
    /// stops retaining a key's old value once it has written that key.
    pub fn drain_records<E>(mut self, mut visit: impl FnMut(u8, &Record) -> Result<(), E>) -> Result<(), E> {
        let clock = self.clock();
        self.take_databases().try_for_each(|(number, keyspace)| {
            keyspace.drain(|record| if record.is_expired(clock) { Ok(()) } else { visit(number, record) })
        })
    }

    /// Like [`drain_records`](Self::drain_records), but also fails if `visit` cannot read a value on disk.
    pub fn try_drain_records(self, visit: impl FnMut(u8, &Record) -> io::Result<()>) -> io::Result<()> {
        catch_disk_errors(|| self.drain_records(visit))?
    }

    /// Moves the databases that have keys out of the store, in ascending order.
    pub(crate) fn take_databases(&mut self) -> impl Iterator<Item = (u8, Keyspace)> {
        let used = self.databases_mut().filter(|(_, keyspace)| !keyspace.is_empty());
        used.map(|(number, keyspace)| (number, mem::replace(keyspace, keyspace.empty_like())))
    }

    /// Totals over all databases.
    pub fn totals(&self) -> Totals {
        let sum = |of: fn(&Keyspace) -> u64| self.databases().map(|(_, keyspace)| of(keyspace)).sum();
        Totals {
            keys: sum(Keyspace::len),
            bytes: sum(Keyspace::bytes),
            expiring_keys: sum(Keyspace::expiring_keys),
        }
    }

    /// The bytes that count toward the limit: keys, values, function libraries and the change stream.
    pub(crate) fn used_memory(&self) -> u64 {
        self.databases().map(|(_, keyspace)| keyspace.footprint()).sum::<u64>()
            + self.functions.footprint()
            + self.changes.footprint()
    }

    /// What this store adds to the totals of its tracker.
    pub(crate) fn share(&self) -> Share {
        let others =
            Share { footprint: self.functions.footprint() + self.changes.footprint(), ..Share::default() };
        self.databases().fold(others, |sum, (_, keyspace)| Share {
            footprint: sum.footprint + keyspace.footprint(),
            keys: sum.keys + keyspace.len(),
            expiring_keys: sum.expiring_keys + keyspace.expiring_keys(),
        })
    }

    /// The number and size of the unexpired keys. Visits all records if any key has a TTL.
    pub fn live_keys_and_bytes(&self) -> (u64, u64) {
        if let Totals { keys, bytes, expiring_keys: 0 } = self.totals() {
            return (keys, bytes);
        }
        let bytes = |record: &Record| (record.key().len() + record.value_bytes()) as u64;
        self.records().fold((0, 0), |sum, (_, record)| (sum.0 + 1, sum.1 + bytes(record)))
    }

    /// The earliest time at which any key or hash field can expire.
    pub fn next_expiry(&self) -> Option<u64> {
        let next = self.databases().filter_map(|(_, keyspace)| keyspace.next_expiry()).min()?;
        Some(next.max(self.import.map_or(0, |import| import.lease_end)))
    }

    /// Starts recording writes to keys, until [`commit`](Self::commit) or [`rollback`](Self::rollback).
    /// Savepoints can be nested.
    pub(crate) fn begin(&mut self) -> Savepoint {
        let databases = self.databases_mut().map(|(number, keyspace)| (number, keyspace.begin())).collect();
        Savepoint { databases, changes: self.changes.mark() }
    }

    pub(crate) fn commit(&mut self, savepoint: Savepoint) {
        self.databases_mut().for_each(|(number, keyspace)| keyspace.commit(savepoint.mark(number)));
    }

    pub(crate) fn rollback(&mut self, savepoint: Savepoint) {
        self.databases_mut().for_each(|(number, keyspace)| keyspace.rollback(savepoint.mark(number)));
        self.changes.rollback(savepoint.changes);
    }

    /// A hash of the content, for comparing replicas.
    pub(crate) fn digest(&self) -> u64 {
        let nodes = self.nodes.iter().fold(0, |sum: u64, (id, addresses)| {
            sum.wrapping_add(record_digest(
                key_hash(addresses.resp.as_bytes()),
                addresses.http.as_bytes(),
                *id,
            ))
        });
        let first = mix(self.space.digest().wrapping_add(nodes) ^ mix(self.revision()));
        if self.behavior().has_only_strings {
            return first;
        }
        let others = self.others.iter().filter(|(_, other)| !other.is_empty());
        let others = others.fold(0, |sum: u64, (number, other)| {
            sum.wrapping_add(mix(other.digest() ^ mix((*number).into())))
        });
        let rest = self.clock().wrapping_add(others).wrapping_add(self.users.digest());
        let rest = rest.wrapping_add(self.settings.digest()).wrapping_add(self.functions.digest());
        let rest = rest
            .wrapping_add(self.import.map_or(0, Import::digest))
            .wrapping_add(self.clock_lead.rotate_left(32))
            .wrapping_add(self.lag.map_or(0, |lag| mix(mix(lag.millis) ^ lag.since)));
        let rest =
            rest.wrapping_add(self.memory.map_or(0, MemoryLimit::digest)).wrapping_add(self.changes.digest());
        let rest =
            rest.wrapping_add(self.placement.as_ref().map_or(0, |map| key_hash(&map.to_digest_bytes())));
        let rest = self.removals().fold(rest, |sum, (number, it)| mix(sum ^ u64::from(number)) ^ it.digest());
        mix(first ^ mix(rest) ^ mix(self.scripts.digest()) ^ u64::from(self.level.0))
    }
}

/// A position in the undo log of each database, and in the change stream.
#[derive(Debug)]
pub(crate) struct Savepoint {
    databases: Vec<(u8, Mark)>,
    changes: Option<ChangesMark>,
}

impl Savepoint {
    fn mark(&self, database: u8) -> Mark {
        let is_outermost = self.databases.iter().any(|(_, mark)| *mark == Mark::OUTERMOST);
        // A database that was created after the savepoint has no earlier writes.
        let new = if is_outermost { Mark::OUTERMOST } else { Mark::BEGINNING };
        self.databases.iter().find(|(number, _)| *number == database).map_or(new, |(_, mark)| *mark)
    }
}
