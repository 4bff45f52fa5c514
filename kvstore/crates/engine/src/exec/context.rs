//! The context of a command: the store, and the state that lasts only for that command.

use std::{borrow::Cow, cell::Cell, mem};

use bytes::Bytes;

use super::{
    allowance::Allowance,
    cost::{self, Meter, Price},
    events::{Classes, Event, EventBuffer},
    lookups::Lookups,
};
use crate::spec::{Behavior, ClusterVersion, CommandError, Header, Limits, Outcome, codec::NO_TOUCH};
use crate::store::{
    Keyspace, Kind, Layout, Pins, Previous, Record, Store, StringRef, Tables, TablesRef, Totals,
    UsageTracker, mix, tier,
};
use crate::types::{
    Hash, HashMut, List, ListMut, Set, SetMut, SortedSet, SortedSetMut, Stream, StreamMut,
    changes::{self, Change},
};

/// The store, as a command may use it.
#[allow(clippy::large_enum_variant, reason = "lives on the stack for the duration of one command")]
enum Access<'a> {
    Exclusive(&'a mut Store),
    /// Only a [dry run](Context::dry_run) can write through this. Its first write copies the store.
    Shared(Cow<'a, Store>),
}

impl Access<'_> {
    fn store(&self) -> &Store {
        match self {
            Self::Exclusive(store) => store,
            Self::Shared(store) => store,
        }
    }
}

/// The environment of one command or query, which the commands inside a script or transaction share.
///
/// Commands that only read receive `&Context`.
pub(crate) struct Context<'a> {
    access: Access<'a>,
    is_read_only: bool,
    /// Whether all replicas execute the command, so that it must not depend on anything outside the store.
    is_replicated: bool,
    events: Option<&'a mut EventBuffer>,
    /// The selected database, the timestamp and the client.
    header: Header,
    /// The encoded log entry, or nothing for other commands.
    pub(crate) entry: &'a [u8],
    meter: Meter,
    pub(crate) allowance: Allowance,
    /// The PRNG state. For a log entry it derives from the revision, so all replicas choose alike.
    random: Cell<u64>,
    pub(crate) lookups: Lookups,
    pins: Pins,
}

impl<'a> Context<'a> {
    pub(crate) fn for_write(
        store: &'a mut Store,
        events: Option<&'a mut EventBuffer>,
        header: Header,
    ) -> Self {
        let random = Cell::new(mix(store.revision()));
        let meter = Meter::new(store.behavior().limits.cost_units);
        Self {
            access: Access::Exclusive(store),
            is_read_only: false,
            is_replicated: true,
            events,
            header,
            entry: &[],
            meter,
            allowance: Allowance::default(),
            random,
            lookups: Lookups::default(),
            pins: Pins::default(),
        }
    }

    pub(crate) fn for_query(store: &'a Store, header: Header, seed: u64) -> Self {
        let access = Access::Shared(Cow::Borrowed(store));
        let random = Cell::new(mix(seed));
        let meter = Meter::new(store.behavior().limits.cost_units);
        Self {
            access,
            is_read_only: true,
            is_replicated: false,
            events: None,
            header,
            entry: &[],
            meter,
            allowance: Allowance::default(),
            random,
            lookups: Lookups::default(),
            pins: Pins::default(),
        }
    }

    /// Whether every replica executes this, and must get the same reply.
    pub(crate) const fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    /// Makes a query record its events. The only events of a query are the commands that its scripts call.
    pub(crate) fn recording(self, events: Option<&'a mut EventBuffer>) -> Self {
        Self { events, ..self }
    }

    // Scopes

    /// Runs `work` in a context that rejects write commands and shares this one's budget, PRNG and events.
    pub(crate) fn read_only<T>(&mut self, work: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let mut inner = Context {
            events: self.events.as_deref_mut(),
            is_replicated: self.is_replicated,
            meter: self.meter.clone(),
            random: self.random.clone(),
            ..Context::for_query(self.access.store(), self.header, 0)
        };
        let result = work(&mut inner);
        self.meter.set_remaining(inner.budget());
        self.random.set(inner.random.get());
        self.lookups.add(&inner.lookups);
        result
    }

    /// Runs `work`, which may write, and discards its changes.
    pub(crate) fn dry_run<T>(&self, work: impl FnOnce(&mut Context<'_>) -> T) -> T {
        work(&mut Context {
            is_read_only: false,
            is_replicated: self.is_replicated,
            ..Context::for_query(self.store(), self.header, 0)
        })
    }

    /// Runs `work`. If it fails, rolls back its writes to keys and drops its events.
    pub(crate) fn atomically(&mut self, work: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        if self.is_read_only {
            return work(self);
        }
        let savepoint = self.store_mut().begin();
        let recorded = self.events.as_ref().map_or(0, |events| events.len());
        let outcome = work(self);
        if outcome.is_ok() {
            self.store_mut().commit(savepoint);
        } else {
            self.store_mut().rollback(savepoint);
            self.events.iter_mut().for_each(|events| events.truncate(recorded));
        }
        outcome
    }

    /// Runs a command of a script or transaction, and charges it at least the price of the data that it adds.
    /// This bounds the memory that a short log entry can fill. A command that overdraws the [`Allowance`]
    /// uses up the budget, so the script or transaction is rolled back.
    pub(crate) fn charging_growth<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        /// The memory of a key in addition to its name and value, including its entry in the undo log.
        const KEY_BYTES: u64 = 128;
        if self.is_read_only || !self.behavior().charges_growth {
            return work(self);
        }
        let size = |Totals { keys, bytes, .. }| keys * KEY_BYTES + bytes;
        let before = size(self.store().totals());
        let budget = self.budget();
        let result = work(self);
        let growth = size(self.store().totals()).saturating_sub(before);
        let cost = self.cost(cost::ALLOCATED_BYTES, growth as usize);
        self.meter.set_remaining(self.budget().min(budget.saturating_sub(cost)));
        if self.store().memory.is_some()
            && (self.store().used_memory() > self.allowance.max_bytes
                || self.allowance.published_bytes > self.limits().reply_bytes)
        {
            self.allowance.is_overdrawn = true;
            self.meter.set_remaining(0);
        }
        result
    }

    pub(crate) fn in_database<T>(&mut self, database: u8, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = mem::replace(&mut self.header.database, database);
        let result = work(self);
        self.header.database = selected;
        result
    }

    pub(crate) fn without_events<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let events = self.events.take();
        let result = work(self);
        self.events = events;
        result
    }

    // Environment

    pub(crate) const fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(crate) fn store(&self) -> &Store {
        self.access.store()
    }

    pub(crate) fn store_mut(&mut self) -> &mut Store {
        match &mut self.access {
            Access::Exclusive(store) => store,
            Access::Shared(store) => store.to_mut(),
        }
    }

    /// Holds the values that the current command has read from the value cache.
    pub(crate) const fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Call this between commands, so that a script pins the values of only one command at a time.
    #[inline]
    pub(crate) fn release_pins(&mut self) {
        self.pins.release();
    }

    /// The number of the selected database.
    pub(crate) const fn database(&self) -> u8 {
        self.header.database
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        self.store().database(self.database())
    }

    pub(crate) fn keyspace_mut(&mut self) -> &mut Keyspace {
        let database = self.database();
        self.store_mut().database_mut(database)
    }

    pub(crate) fn version(&self) -> ClusterVersion {
        self.store().version()
    }

    #[inline]
    pub(crate) fn behavior(&self) -> &'static Behavior {
        self.store().behavior()
    }

    /// The group's clock. Keys and fields count as expired once it reaches their expiry time.
    pub(crate) fn clock(&self) -> u64 {
        self.store().clock()
    }

    /// The best known current time in Unix milliseconds: the later of the group's time and the timestamp.
    pub(crate) fn now(&self) -> u64 {
        self.store().now().max(self.header.time.unwrap_or_default())
    }

    /// The date of a time on the group's clock.
    pub(crate) fn date_of(&self, time: u64) -> u64 {
        time.saturating_add_signed(-self.store().clock_offset())
    }

    /// Whether a command that sets this expiry time must delete the key or field instead.
    pub(crate) fn has_passed(&self, expires_at: u64) -> bool {
        expires_at <= if self.store().import().is_some() { self.clock() } else { self.now() }
    }

    /// The current time, for computing an expiry time or a stream ID. Fails if the command has no timestamp,
    /// because the group's clock may not have advanced for hours.
    pub(crate) fn time(&self) -> Outcome<u64> {
        self.header.time.map(|_| self.now()).ok_or(CommandError::ClockNotSet)
    }

    /// Like [`now`](Self::now), for the IDs and delivery times of streams. While a step is pending it is the date, so that the
    /// step does not age them.
    pub(crate) fn stream_now(&self) -> u64 {
        let lag = self.store().lag().filter(|_| self.behavior().dates_streams);
        self.now().saturating_add(lag.map_or(0, |lag| lag.millis))
    }

    /// Likewise for [`time`](Self::time).
    pub(crate) fn stream_time(&self) -> Outcome<u64> {
        self.time().map(|_| self.stream_now())
    }

    /// A pseudorandom number below `end`.
    pub(crate) fn random_below(&self, end: usize) -> usize {
        self.random.set(self.random.get().wrapping_add(1));
        ((u128::from(mix(self.random.get())) * end as u128) >> 64) as usize
    }

    // Costs

    /// Every replica builds the reply to a log entry and unpacks its payload, so these must fit the memory
    /// that a node has in addition to its limit.
    #[inline]
    pub(crate) fn limits(&self) -> Limits {
        let limits = &self.behavior().limits;
        let total = self.store().memory_limit().filter(|_| self.is_replicated).unwrap_or(u64::MAX);
        let headroom = usize::try_from(total / 4 + (64 << 20)).unwrap_or(usize::MAX);
        Limits {
            reply_bytes: limits.reply_bytes.min(headroom),
            unpacked_bytes: limits.unpacked_bytes.min(headroom),
            ..*limits
        }
    }

    /// The cost units that are left.
    pub(crate) fn budget(&self) -> u64 {
        self.meter.remaining()
    }

    /// Removes the cost limit. Use this only on a store that serves no clients, as when replaying an AOF.
    pub(crate) fn lift_cost_limit(&self) {
        // Commands multiply the remaining budget, so keep it far below `u64::MAX` to avoid overflow.
        self.meter.set_remaining(1 << 48);
    }

    pub(crate) fn cost(&self, price: Price, items: usize) -> u64 {
        price.total(items, self.version())
    }

    /// Charges for work that is done even if the budget does not cover it. An exhausted budget stops the
    /// enclosing script or transaction.
    #[inline]
    pub(crate) fn charge(&self, price: Price, items: usize) {
        let _ = self.meter.charge(price, items, self.version());
    }

    /// Charges for work in advance, and fails if the budget does not cover it.
    #[inline]
    pub(crate) fn try_charge(&self, price: Price, items: usize) -> Outcome {
        self.meter.charge(price, items, self.version()).map_err(CommandError::TooExpensive)
    }

    // Keys of any type

    /// The record of a key, unless it is missing or expired.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Record> {
        let record = self.store().get(self.database(), key);
        self.lookups.record(key, record.is_some());
        record
    }

    /// Like [`get`](Self::get), but fails if the value has another type.
    pub(crate) fn find(&self, key: &[u8], kind: Kind) -> Outcome<Option<&Record>> {
        match self.get(key) {
            Some(record) if record.kind() != kind => Err(CommandError::WrongType),
            found => Ok(found),
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        self.keyspace_mut().remove(key)
    }

    /// Removes a key and emits `del`. Returns whether it existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.remove(key).inspect(|_| self.notify(Classes::GENERIC, "del", key)).is_some()
    }

    /// Stores the value of `record` at `key`.
    pub(crate) fn copy_value(&mut self, record: &Record, key: &[u8], expires_at: Option<u64>) {
        self.charge(cost::MEMBER_BYTES, record.packed_bytes());
        self.charge(cost::STRING_PASS, record.string(&self.pins).rewritten_bytes());
        self.keyspace_mut().put_value_of(record, key, expires_at);
    }

    /// Sets or clears the expiry time of a key, if it exists.
    pub(crate) fn set_expiry(&mut self, key: &[u8], expires_at: Option<u64>) {
        if let Some(record) = self.get(key).cloned() {
            self.copy_value(&record, key, expires_at);
        }
    }

    // Access history

    /// The tracker to which this command reports its accesses. A dry run has none.
    #[inline]
    pub(crate) fn accesses(&self) -> Option<&UsageTracker> {
        self.store().accesses().filter(|_| self.is_read_only || matches!(self.access, Access::Exclusive(_)))
    }

    /// The tracker, for use in a reply. A replicated command gets `None`, because the tracker's content
    /// differs between nodes.
    pub(crate) fn access_history(&self) -> Option<&UsageTracker> {
        self.accesses().filter(|_| !self.is_replicated)
    }

    /// Counts an access to a key after a command has run, or forgets the key if the command has deleted it.
    pub(crate) fn record_access(&self, key: &[u8], is_write: bool) {
        let is_exempt = !self.is_replicated && self.header.client == Some(NO_TOUCH);
        let Some(tracker) = self.accesses().filter(|_| !is_exempt && !tier::is_trial()) else { return };
        if self.keyspace().get(key).is_some() {
            tracker.touch(self.database(), key, !self.is_replicated);
        } else if is_write {
            self.forget_accesses(key);
        }
    }

    fn forget_accesses(&self, key: &[u8]) {
        self.accesses().inspect(|tracker| tracker.forget(self.database(), key));
    }

    // Strings

    pub(crate) fn max_string_bytes(&self) -> usize {
        self.behavior().limits.string_bytes
    }

    /// How many bytes of a stored string a script or transaction pays for when one of its commands names the
    /// key.
    pub(crate) fn touched_string_bytes(&self, record: &Record) -> usize {
        if self.behavior().has_chunked_strings { 0 } else { record.string_len() }
    }

    /// Charges for a write to `string` that ends at offset `end`. Padding the string takes no time, but is
    /// charged in order to limit how much data a short command can create.
    pub(crate) fn charge_string_write(&self, string: StringRef<'_>, end: usize) {
        self.charge(cost::STRING_PASS, string.rewritten_bytes() + end.saturating_sub(string.len()));
    }

    /// Charges for all bytes up to `offset`, but only at cluster versions that do not store strings in
    /// chunks.
    pub(crate) fn charge_string_offset(&self, offset: usize) {
        if !self.behavior().has_chunked_strings {
            self.charge(cost::STRING_BYTES, offset);
        }
    }

    #[inline]
    pub(crate) fn string(&self, key: &[u8]) -> Outcome<Option<StringRef<'_>>> {
        Ok(self.find(key, Kind::String)?.map(|record| record.string(&self.pins)))
    }

    pub(crate) fn put_string(&mut self, key: &[u8], string: StringRef<'_>, expires_at: Option<u64>) {
        let revision = self.store().revision();
        self.keyspace_mut().put_string(key, string, revision, expires_at);
    }

    pub(crate) fn set(&mut self, key: &[u8], value: &[u8]) {
        self.keyspace_mut().set(key, value);
    }

    pub(crate) fn set_with_expiry(&mut self, key: &[u8], value: &[u8], expires_at: Option<u64>) {
        self.keyspace_mut().set_with_expiry(key, value, expires_at);
    }

    pub(crate) fn set_keeping_expiry(&mut self, key: &[u8], value: &[u8]) {
        self.keyspace_mut().update(key, value);
    }

    // Collections. A missing key reads as an empty collection, and a collection that becomes empty is
    // deleted, except for streams.

    fn tables(&self, key: &[u8], kind: Kind) -> Outcome<TablesRef<'_>> {
        Ok(self.find(key, kind)?.map_or_default(|record| record.tables(&self.pins)))
    }

    pub(crate) fn list(&self, key: &[u8]) -> Outcome<List<'_>> {
        self.tables(key, Kind::List).map(List::of)
    }

    pub(crate) fn set_members(&self, key: &[u8]) -> Outcome<Set<'_>> {
        self.tables(key, Kind::Set).map(Set::of)
    }

    pub(crate) fn hash(&self, key: &[u8]) -> Outcome<Hash<'_>> {
        Ok(Hash::of(self.tables(key, Kind::Hash)?, self.clock()))
    }

    pub(crate) fn zset(&self, key: &[u8]) -> Outcome<SortedSet<'_>> {
        self.tables(key, Kind::Zset).map(SortedSet::of)
    }

    pub(crate) fn stream(&self, key: &[u8]) -> Outcome<Option<Stream<'_>>> {
        Ok(self.find(key, Kind::Stream)?.map(|record| Stream::of(record.tables(&self.pins))))
    }

    /// Modifies a collection and keeps its TTL.
    fn update<T>(&mut self, key: &[u8], kind: Kind, work: impl FnOnce(&mut Tables) -> T) -> Outcome<T> {
        let behavior = self.behavior();
        let copied =
            if behavior.charges_packed_content { Record::packed_bytes } else { Record::inline_bytes };
        self.charge(cost::PACKED_BYTES, self.find(key, kind)?.map_or(0, copied));
        let layout = if behavior.shares_leaves { Layout::Shared } else { Layout::Repacked };
        // A pinned leaf is shared, so the write would copy it.
        self.release_pins();
        let keyspace = self.keyspace_mut();
        let disk = keyspace.disk().cloned();
        Ok(keyspace.modify(key, kind, |tables| {
            tables.spill_to(disk);
            tables.layout = layout;
            work(tables)
        }))
    }

    pub(crate) fn update_list<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut ListMut<'_>) -> T,
    ) -> Outcome<T> {
        self.update(key, Kind::List, |tables| work(&mut ListMut(tables)))
    }

    pub(crate) fn update_set<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut SetMut<'_>) -> T,
    ) -> Outcome<T> {
        self.update(key, Kind::Set, |tables| work(&mut SetMut(tables)))
    }

    pub(crate) fn update_hash<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut HashMut<'_>) -> T,
    ) -> Outcome<T> {
        let clock = self.clock();
        self.update(key, Kind::Hash, |tables| work(&mut HashMut { tables, clock }))
    }

    pub(crate) fn update_zset<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut SortedSetMut<'_>) -> T,
    ) -> Outcome<T> {
        self.update(key, Kind::Zset, |tables| work(&mut SortedSetMut(tables)))
    }

    pub(crate) fn update_stream<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut StreamMut<'_>) -> T,
    ) -> Outcome<T> {
        let store = self.store_mut();
        let revision = store.revision();
        if let Some(stream) = store.changes.stream.as_mut().filter(|stream| stream.record.key() == key) {
            return Ok(stream.modify(revision, |tables| work(&mut StreamMut(tables))));
        }
        self.update(key, Kind::Stream, |tables| work(&mut StreamMut(tables)))
    }

    /// Replaces the value at `key` with a collection that has no TTL, and emits `event`. If the collection
    /// is empty, deletes the key instead.
    pub(crate) fn replace(&mut self, key: &[u8], kind: Kind, tables: Tables, event: &'static str) {
        if tables.is_void(kind) {
            self.delete(key);
        } else {
            let revision = self.store().revision();
            self.keyspace_mut().put_tables(key, kind, tables, revision, None);
            self.notify(Classes::of(kind), event, key);
        }
    }

    // Events

    fn has_subscribers(&self) -> bool {
        self.events.as_ref().is_some_and(|events| events.classes != Classes::NONE)
    }

    fn records_changes(&self) -> bool {
        self.store().changes.stream.is_some() && self.events.is_some()
    }

    /// Emits the keyspace event that Redis calls `name`. Call this directly after the write. Events also feed
    /// the change stream, so from cluster version 5 on their names and order are replicated behavior.
    #[inline]
    pub(crate) fn notify(&mut self, class: Classes, name: &'static str, key: &[u8]) {
        if self.has_subscribers() || self.records_changes() {
            self.notify_if_new(key);
            self.record(class, name, key);
        }
    }

    /// Emits `new` if the last write created `key`. [`notify`](Self::notify) does this itself; this method is
    /// for commands whose first event concerns another key.
    pub(crate) fn notify_if_new(&mut self, key: &[u8]) {
        let previous = mem::take(&mut self.keyspace_mut().previous);
        if previous == Previous::Expired {
            self.notify_expired(key);
        }
        if previous != Previous::Present {
            self.record(Classes::NEW, "new", key);
        }
    }

    /// Emits `del` if removing the last member deleted the key.
    pub(crate) fn notify_if_deleted(&mut self, key: &[u8]) {
        if (self.has_subscribers() || self.records_changes()) && self.get(key).is_none() {
            self.notify(Classes::GENERIC, "del", key);
        }
    }

    pub(crate) fn notify_expired(&mut self, key: &[u8]) {
        self.forget_accesses(key);
        self.record(Classes::EXPIRED, "expired", key);
    }

    pub(crate) fn notify_evicted(&mut self, key: &[u8]) {
        self.forget_accesses(key);
        self.record(Classes::EVICTED, "evicted", key);
    }

    /// Reports that any key may have changed.
    pub(crate) fn notify_reset(&mut self, change: Change<'_>) {
        if self.records_changes() {
            changes::stage(self.store_mut(), change);
        }
        if self.has_subscribers() {
            self.events.iter_mut().for_each(|events| events.push(Event::Reset));
        }
    }

    pub(crate) fn notify_change_stream(&mut self, name: &[u8]) {
        self.events.iter_mut().for_each(|events| events.push_change_stream(name));
    }

    pub(crate) fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        /// The memory of an event in addition to its channel and message.
        const EVENT_BYTES: usize = 128;
        self.allowance.published_bytes += channel.len() + message.len() + EVENT_BYTES;
        if let Some(events) = self.events.as_mut().filter(|events| !events.drops_messages) {
            let [channel, message] = [channel, message].map(Bytes::copy_from_slice);
            events.push(Event::Published { is_sharded, channel, message });
        }
    }

    pub(crate) fn record_script_call(&mut self, arguments: &[&[u8]]) {
        if let Some(events) =
            self.events.as_mut().filter(|events| events.classes.intersects(Classes::SCRIPT_CALLS))
        {
            let arguments = arguments.iter().copied().map(Bytes::copy_from_slice).collect();
            events.push(Event::ScriptCall { database: self.header.database, arguments });
        }
    }

    #[inline(never)]
    fn record(&mut self, class: Classes, name: &'static str, key: &[u8]) {
        if class != Classes::NEW && self.records_changes() {
            let database = self.database();
            changes::stage_key(self.store_mut(), name, database, key);
        }
        if let Some(events) = self.events.as_mut().filter(|events| events.classes.intersects(class)) {
            // Expiry is not caused by the client whose command happens to notice it.
            let client = self.header.client.filter(|_| class != Classes::EXPIRED);
            let database = self.header.database;
            let key = Bytes::copy_from_slice(key);
            events.push(Event::Key { class, name, database, key, client });
        }
    }
}
