//! Streams: entries ordered by ID, and the consumer groups that read them.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | entries | entry ID | the number of fields and values, then each with a length prefix |
//! | groups | `f` | the stream's [`Metadata`] |
//! | | `g`, group name | [`Group`] |
//! | consumers | group, consumer name | [`Consumer`] |
//! | | consumer | consumer name |
//! | | a number below all groups | see [`producers`](super::producers) |
//! | pending | group, entry ID | [`Delivery`] |
//! | | consumer, entry ID | |
//! | | the group's [time index](Group::has_time_index), delivery time, entry ID | |
//! | | the same with time 0 and the highest ID, [rank](Delivery::rank), entry ID | |
//!
//! Pending entries often refer to groups and consumers, so both are identified by number; see [`Owner`].

use std::{fmt, ops::Range, str};

use crate::spec::{Behavior, Outcome, invalid, put_varint, take_varint};
use crate::store::{MESSAGE_EXPIRY_TABLE, Row, Rows, Tables, TablesRef};

const ENTRIES: usize = 0;

const GROUPS: usize = 1;

pub(super) const CONSUMERS: usize = MESSAGE_EXPIRY_TABLE;

const PENDING: usize = 3;

/// The key of the metadata row. It sorts before all groups.
const METADATA: &[u8] = b"f";

/// An entry ID: a time in Unix milliseconds, and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(u128);

impl Id {
    pub(crate) const MIN: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) const fn new(millis: u64, number: u64) -> Self {
        Self((millis as u128) << 64 | number as u128)
    }

    /// Parses `millis-number`, or `millis` alone with `default_sequence` as the sequence number.
    pub(crate) fn parse(text: &[u8], default_sequence: u64) -> Option<Self> {
        let mut parts = text.splitn(2, |byte| *byte == b'-');
        let millis = unsigned(parts.next()?)?;
        Some(Self::new(millis, parts.next().map_or(Some(default_sequence), unsigned)?))
    }

    pub(crate) const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) const fn number(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    pub(super) fn key(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Decodes the ID at the start of `bytes`.
    pub(super) fn from_key(bytes: &[u8]) -> Self {
        bytes.first_chunk().map_or(Self::MIN, |key| Self(u128::from_be_bytes(*key)))
    }

    /// Decodes the ID at the end of a row's key.
    fn of(row: Row<'_>) -> Self {
        row.key.last_chunk().map_or(Self::MIN, |key| Self(u128::from_be_bytes(*key)))
    }

    const fn numbers(self) -> [u64; 2] {
        [self.millis(), self.number()]
    }
}

/// Parses a number the way Redis does through the C library: leading whitespace, a sign and leading zeros are
/// allowed.
pub(crate) fn unsigned(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.number())
    }
}

/// Identifies a group or a consumer. The group number is in the high half and the consumer number in the low
/// half, so all rows of a group are contiguous.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Owner(u64);

impl Owner {
    const GROUP_BITS: u32 = 32;
    /// The consumer of an entry that `XNACK` has released.
    const NOBODY: Self = Self(0);

    fn key(self, rest: &[u8]) -> Vec<u8> {
        [&self.0.to_be_bytes(), rest].concat()
    }

    /// The positions of this owner's rows.
    fn rows(self, rows: Rows<'_>) -> Range<usize> {
        insertion_point(rows, &self.key(&[]))..insertion_point(rows, &Self(self.0 + 1).key(&[]))
    }

    /// The positions of the rows of this group and all its consumers.
    fn rows_of_all(self, rows: Rows<'_>) -> Range<usize> {
        insertion_point(rows, &self.key(&[]))
            ..insertion_point(rows, &Self(self.0 + (1 << Self::GROUP_BITS)).key(&[]))
    }
}

/// The position of `key`, or its insertion point.
pub(super) fn insertion_point(rows: Rows<'_>, key: &[u8]) -> usize {
    rows.find(key).unwrap_or_else(|insertion_point| insertion_point)
}

/// The metadata of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// The ID of the last entry added. Every later ID must be greater.
    pub(crate) last: Id,
    /// The greatest ID that was deleted individually, as opposed to trimmed.
    pub(crate) deleted: Id,
    /// The number of entries ever added.
    pub(crate) added: u64,
    /// The number of groups and consumers ever created.
    owners: u64,
}

impl Metadata {
    /// Allocates a number for a new group or consumer.
    fn number(&mut self) -> Outcome<u64> {
        self.owners += 1;
        if self.owners >= u64::from(u32::MAX) {
            return Err(invalid("this stream has had too many groups and consumers"));
        }
        Ok(self.owners)
    }
}

/// A consumer group. Each of its consumers receives different entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) owner: Owner,
    /// The ID of the last entry delivered to the group.
    pub(crate) last: Id,
    /// The number of entries ever added up to and including `last`, if known.
    pub(crate) read: Option<u64>,
    /// Whether the pending entries are also ordered by delivery time. The first `XREADGROUP CLAIM` sets this.
    pub(crate) has_time_index: bool,
    /// The highest [`Delivery::rank`] so far.
    pub(crate) releases: u64,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub(crate) owner: Owner,
    /// The time of its last request.
    pub(crate) seen: u64,
    /// The time at which it last received an entry.
    pub(crate) active: Option<u64>,
}

/// A pending entry: delivered to a consumer but not yet acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) consumer: Owner,
    /// The time of the last delivery.
    pub(crate) at: u64,
    /// The number of deliveries.
    pub(crate) count: u64,
    /// The position among its group's releases. 0 if it has a consumer, or was released before cluster version 7.
    pub(crate) rank: u64,
}

pub(super) fn encoded<const COUNT: usize>(numbers: [u64; COUNT]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 * COUNT);
    numbers.into_iter().for_each(|number| put_varint(&mut bytes, number));
    bytes
}

pub(super) fn decoded<const COUNT: usize>(mut bytes: &[u8]) -> [u64; COUNT] {
    [(); COUNT].map(|()| take_varint(&mut bytes).unwrap_or_default())
}

/// Encodes `None` as 0 and `Some(n)` as `n + 1`.
fn or_zero(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

impl Group {
    fn decode(bytes: &[u8]) -> Self {
        let [owner, millis, number, read, has_time_index, releases] = decoded(bytes);
        Self {
            owner: Owner(owner),
            last: Id::new(millis, number),
            read: read.checked_sub(1),
            has_time_index: has_time_index > 0,
            releases,
        }
    }

    /// A key of the time index, which has the last number of the group. No consumer gets that one.
    fn time_key(&self, at: u64, id: Id) -> Vec<u8> {
        [&(self.owner.0 | u64::from(u32::MAX)).to_be_bytes()[..], &at.to_be_bytes(), &id.key()].concat()
    }

    fn time_key_of(&self, delivery: &Delivery, id: Id) -> Vec<u8> {
        match delivery.rank {
            0 => self.time_key(delivery.at, id),
            rank => [&self.time_key(0, Id::MAX)[..], &rank.to_be_bytes(), &id.key()].concat(),
        }
    }
}

impl Consumer {
    fn decode(bytes: &[u8]) -> Self {
        let [owner, seen, active] = decoded(bytes);
        Self { owner: Owner(owner), seen, active: active.checked_sub(1) }
    }
}

impl Delivery {
    pub(crate) const fn to(consumer: &Consumer, at: u64, count: u64) -> Self {
        Self { consumer: consumer.owner, at, count, rank: 0 }
    }

    /// The state after `XNACK`: any consumer may claim the entry at once.
    pub(crate) const fn released(count: u64, rank: u64) -> Self {
        Self { consumer: Owner::NOBODY, at: 0, count, rank }
    }

    pub(crate) fn is_released(&self) -> bool {
        self.consumer == Owner::NOBODY
    }

    pub(crate) fn is_idle_for(&self, millis: u64, now: u64) -> bool {
        self.is_released() || now.saturating_sub(self.at) >= millis
    }

    fn decode(bytes: &[u8]) -> Self {
        let [consumer, at, count, rank] = decoded(bytes);
        Self { consumer: Owner(consumer), at, count, rank }
    }
}

/// Encodes the fields and values of an entry.
pub(crate) fn encode_fields<'a>(fields: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_varint(&mut bytes, fields.clone().count() as u64);
    for field in fields {
        put_varint(&mut bytes, field.len() as u64);
        bytes.extend_from_slice(field);
    }
    bytes
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a>(Row<'a>);

impl<'a> Entry<'a> {
    pub(crate) fn id(self) -> Id {
        Id::of(self.0)
    }

    /// The size of the ID and the encoded fields.
    pub(crate) const fn bytes(self) -> usize {
        self.0.key.len() + self.0.value.len()
    }

    /// The number of items, and an iterator over alternating fields and values.
    pub(crate) fn fields(self) -> (usize, impl Iterator<Item = &'a [u8]>) {
        let mut bytes = self.0.value;
        let count = take_varint(&mut bytes).unwrap_or_default() as usize;
        let next = move |_| {
            let length = take_varint(&mut bytes)? as usize;
            let (field, rest) = bytes.split_at_checked(length)?;
            bytes = rest;
            Some(field)
        };
        (count, (0..count).map_while(next))
    }
}

/// The entries of a stream, addressed by position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entries<'a>(Rows<'a>);

impl<'a> Entries<'a> {
    pub(crate) const fn len(self) -> usize {
        self.0.len()
    }

    pub(crate) fn at(self, position: usize) -> Option<Entry<'a>> {
        self.0.at(position).map(Entry)
    }

    /// Maps the entries in a range of positions. See [`Rows::scan`].
    pub(crate) fn scan<T>(
        self,
        positions: Range<usize>,
        mut map: impl FnMut(Entry<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        self.0.scan(positions, move |row| map(Entry(row)))
    }

    /// Like [`scan`](Self::scan), in reverse order.
    pub(crate) fn scan_back<T>(
        self,
        positions: Range<usize>,
        mut map: impl FnMut(Entry<'_>) -> T,
    ) -> impl Iterator<Item = T> {
        self.0.scan_back(positions, move |row| map(Entry(row)))
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = Id> {
        self.0.scan(0..self.len(), Id::of)
    }

    /// The [size](Entry::bytes) of each entry in a range of positions.
    pub(crate) fn sizes(self, positions: Range<usize>) -> impl Iterator<Item = usize> {
        self.0.scan(positions, |row| Entry(row).bytes())
    }

    /// The positions of up to `max` entries, starting at `first`.
    pub(crate) fn positions(self, first: usize, max: usize) -> Range<usize> {
        first..first.saturating_add(max).min(self.len())
    }
}

/// An item of the pending entries list of a group or consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending(Id, Delivery);

impl Pending {
    pub(crate) const fn id(self) -> Id {
        self.0
    }

    /// Only a group's list stores the delivery state. For a consumer's list, use [`Stream::delivery`].
    pub(crate) const fn delivery(self) -> Delivery {
        self.1
    }
}

/// A read-only view of a stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stream<'a>(pub(super) TablesRef<'a>);

impl<'a> Stream<'a> {
    pub(crate) const fn of(value: TablesRef<'a>) -> Self {
        Self(value)
    }

    /// The entries, ordered by ID.
    pub(crate) fn entries(self) -> Entries<'a> {
        Entries(self.0.table(ENTRIES))
    }

    /// The number of entries with an ID less than `id`.
    pub(crate) fn before(self, id: Id) -> usize {
        insertion_point(self.entries().0, &id.key())
    }

    /// The number of entries with an ID less than or equal to `id`.
    pub(crate) fn up_to(self, id: Id) -> usize {
        id.next().map_or(self.entries().len(), |next| self.before(next))
    }

    /// Maps the entry with `id`, which does not stay in memory.
    pub(crate) fn map_entry<T>(self, id: Id, map: impl FnOnce(Entry<'_>) -> T) -> Option<T> {
        self.entries().0.map_keyed(&id.key(), |row| map(Entry(row)))
    }

    /// The [size](Entry::bytes) of the entry with `id`.
    pub(crate) fn entry_bytes(self, id: Id) -> Option<usize> {
        self.entries().0.map_keyed(&id.key(), |row| Entry(row).bytes())
    }

    pub(crate) fn contains(self, id: Id) -> bool {
        self.entry_bytes(id).is_some()
    }

    /// The ID of the first remaining entry.
    pub(crate) fn first_id(self) -> Id {
        self.entries().at(0).map_or_default(Entry::id)
    }

    /// The ID of the last remaining entry.
    pub(crate) fn last_id(self) -> Id {
        let last = self.entries().len().checked_sub(1);
        last.and_then(|last| self.entries().at(last)).map_or_default(Entry::id)
    }

    pub(crate) fn metadata(self) -> Metadata {
        let metadata = self.0.table(GROUPS).get(METADATA).unwrap_or_default();
        let [millis, number, deleted_millis, deleted_number, added, owners] = decoded(metadata);
        let last = Id::new(millis, number);
        let deleted = Id::new(deleted_millis, deleted_number);
        Metadata { last, deleted, added, owners }
    }

    /// The groups, ordered by name.
    pub(crate) fn groups(self) -> impl ExactSizeIterator<Item = (&'a [u8], Group)> {
        // Skip the metadata row.
        let rows = self.0.table(GROUPS);
        let mut groups = rows.from(1);
        (1..rows.len().max(1)).map(move |_| {
            let row = groups.next().unwrap_or_default();
            (row.key.get(1..).unwrap_or_default(), Group::decode(row.value))
        })
    }

    pub(crate) fn group(self, name: &[u8]) -> Option<Group> {
        self.0.table(GROUPS).get(&group_key(name)).map(Group::decode)
    }

    /// The consumers of a group, ordered by name.
    pub(crate) fn consumers(
        self,
        group: &Group,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], Consumer)> + use<'a> {
        let rows = self.0.table(CONSUMERS);
        let positions = group.owner.rows(rows);
        let mut consumers = rows.from(positions.start);
        positions.map(move |_| {
            let row = consumers.next().unwrap_or_default();
            (row.key.get(size_of::<Owner>()..).unwrap_or_default(), Consumer::decode(row.value))
        })
    }

    pub(crate) fn consumer(self, group: &Group, name: &[u8]) -> Option<Consumer> {
        self.0.table(CONSUMERS).get(&group.owner.key(name)).map(Consumer::decode)
    }

    /// The name of a consumer.
    pub(crate) fn name(self, consumer: Owner) -> &'a [u8] {
        self.0.table(CONSUMERS).get(&consumer.key(&[])).unwrap_or_default()
    }

    /// The number of pending entries of a group or consumer.
    pub(crate) fn pending_count(self, owner: Owner) -> usize {
        owner.rows(self.0.table(PENDING)).len()
    }

    /// The pending entries of a group or consumer with IDs in `first..=last`.
    pub(crate) fn pending(
        self,
        owner: Owner,
        first: Id,
        last: Id,
    ) -> impl Iterator<Item = Pending> + use<'a> {
        let rows = self.0.table(PENDING);
        let from = insertion_point(rows, &owner.key(&first.key()));
        let upto = rows
            .find(&owner.key(&last.key()))
            .map_or_else(|insertion_point| insertion_point, |insertion_point| insertion_point + 1);
        rows.scan(from..upto.max(from), |row| Pending(Id::of(row), Delivery::decode(row.value)))
    }

    /// The IDs in a group's time index that were last delivered before `time`, oldest first.
    pub(crate) fn delivered_before(self, group: &Group, time: u64) -> impl Iterator<Item = Id> + use<'a> {
        let rows = self.0.table(PENDING);
        let [from, upto] = [0, time].map(|at| insertion_point(rows, &group.time_key(at, Id::MIN)));
        rows.scan(from..upto, Id::of)
    }

    /// The greatest pending ID of a group or consumer.
    pub(crate) fn last_pending(self, owner: Owner) -> Option<Id> {
        let rows = self.0.table(PENDING);
        let last = owner.rows(rows).next_back()?;
        rows.at(last).map(Id::of)
    }

    /// The delivery state of an entry, if it is pending in `group`.
    pub(crate) fn delivery(self, group: &Group, id: Id) -> Option<Delivery> {
        self.0.table(PENDING).map_keyed(&group.owner.key(&id.key()), |row| Delivery::decode(row.value))
    }

    /// Whether any group has yet to receive or to acknowledge this ID.
    pub(crate) fn is_needed(self, id: Id) -> bool {
        self.groups().any(|(_, group)| group.last < id || self.delivery(&group, id).is_some())
    }
}

fn group_key(name: &[u8]) -> Vec<u8> {
    [b"g", name].concat()
}

/// Write access to a stream.
pub(crate) struct StreamMut<'a>(pub(crate) &'a mut Tables);

impl StreamMut<'_> {
    pub(crate) fn view(&self) -> Stream<'_> {
        Stream(self.0.view())
    }

    pub(crate) fn set_metadata(&mut self, metadata: &Metadata) {
        let [millis, number] = metadata.last.numbers();
        let [deleted_millis, deleted_number] = metadata.deleted.numbers();
        let metadata = [millis, number, deleted_millis, deleted_number, metadata.added, metadata.owners];
        self.0[GROUPS].set(METADATA, &encoded(metadata));
    }

    /// Appends an entry. `id` must be greater than all existing IDs.
    pub(crate) fn add_entry(&mut self, id: Id, fields: &[u8]) {
        self.push_entry(id, fields);
        let metadata = self.view().metadata();
        self.set_metadata(&Metadata { last: id, added: metadata.added.wrapping_add(1), ..metadata });
    }

    /// Like [`add_entry`](Self::add_entry), but leaves the metadata to the caller.
    pub(super) fn push_entry(&mut self, id: Id, fields: &[u8]) {
        self.0[ENTRIES].push(&id.key(), fields);
    }

    /// The encoded size of all entries.
    pub(super) fn entries_bytes(&self) -> usize {
        self.0[ENTRIES].summary().bytes
    }

    pub(crate) fn remove_entry(&mut self, id: Id) {
        self.0[ENTRIES].unset(&id.key());
    }

    /// Removes an entry and records the gap that it leaves. Returns whether it existed.
    pub(crate) fn delete_entry(&mut self, id: Id) -> bool {
        let exists = self.view().contains(id);
        if exists {
            self.remove_entry(id);
            let metadata = self.view().metadata();
            self.set_metadata(&Metadata { deleted: metadata.deleted.max(id), ..metadata });
        }
        exists
    }

    /// Removes the oldest `entries` entries.
    pub(crate) fn trim(&mut self, entries: usize) {
        self.0[ENTRIES].remove(0..entries);
    }

    /// Adds a group. `name` must not be in use.
    pub(crate) fn add_group(&mut self, name: &[u8], last: Id, read: Option<u64>) -> Outcome {
        let mut metadata = self.view().metadata();
        let owner = Owner(metadata.number()? << Owner::GROUP_BITS);
        self.set_metadata(&metadata);
        self.set_group(name, &Group { owner, last, read, ..Group::default() });
        Ok(())
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: &Group) {
        let [millis, number] = group.last.numbers();
        let mut row = encoded([group.owner.0, millis, number, or_zero(group.read)]);
        // The rows of earlier cluster versions must stay the same.
        match group.releases {
            0 => row.extend(group.has_time_index.then_some(1)),
            releases => row.extend(encoded([group.has_time_index.into(), releases])),
        }
        self.0[GROUPS].set(&group_key(name), &row);
    }

    pub(crate) fn build_time_index(&mut self, name: &[u8], group: &Group) {
        let pending: Vec<_> = self.view().pending(group.owner, Id::MIN, Id::MAX).collect();
        for Pending(id, delivery) in pending {
            self.0[PENDING].set(&group.time_key_of(&delivery, id), &[]);
        }
        self.set_group(name, &Group { has_time_index: true, ..*group });
    }

    pub(crate) fn remove_from_time_index(&mut self, group: &Group, id: Id) {
        if group.has_time_index
            && let Some(delivery) = self.view().delivery(group, id)
        {
            self.0[PENDING].unset(&group.time_key_of(&delivery, id));
        }
    }

    /// Removes a group with its consumers and pending entries.
    pub(crate) fn remove_group(&mut self, name: &[u8], group: &Group) {
        self.0[GROUPS].unset(&group_key(name));
        for table in [CONSUMERS, PENDING] {
            let rows = group.owner.rows_of_all(self.0.view().table(table));
            self.0[table].remove(rows);
        }
    }

    /// Adds a consumer. `name` must not be in use in the group.
    pub(crate) fn add_consumer(&mut self, group: &Group, name: &[u8], seen: u64) -> Outcome<Consumer> {
        let mut metadata = self.view().metadata();
        let consumer = Consumer { owner: Owner(group.owner.0 | metadata.number()?), seen, active: None };
        self.set_metadata(&metadata);
        self.0[CONSUMERS].set(&consumer.owner.key(&[]), name);
        self.set_consumer(group, name, &consumer);
        Ok(consumer)
    }

    pub(crate) fn set_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let Consumer { owner, seen, active } = consumer;
        self.0[CONSUMERS].set(&group.owner.key(name), &encoded([owner.0, *seen, or_zero(*active)]));
    }

    /// Removes a consumer and its pending entries.
    pub(crate) fn remove_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let ids: Vec<Id> = self.view().pending(consumer.owner, Id::MIN, Id::MAX).map(Pending::id).collect();
        for id in ids {
            self.remove_from_time_index(group, id);
            self.0[PENDING].unset(&group.owner.key(&id.key()));
        }
        let rows = consumer.owner.rows(self.0.view().table(PENDING));
        self.0[PENDING].remove(rows);
        self.0[CONSUMERS].unset(&consumer.owner.key(&[]));
        self.0[CONSUMERS].unset(&group.owner.key(name));
    }

    /// Records a delivery, transferring the entry from its previous consumer if necessary.
    pub(crate) fn deliver(&mut self, group: &Group, id: Id, delivery: &Delivery) {
        if group.has_time_index {
            self.remove_from_time_index(group, id);
            self.0[PENDING].set(&group.time_key_of(delivery, id), &[]);
        }
        let before = self.view().delivery(group, id).map(|before| before.consumer);
        if before != Some(delivery.consumer) {
            if let Some(before) = before {
                self.0[PENDING].unset(&before.key(&id.key()));
            }
            if !delivery.is_released() {
                self.0[PENDING].set(&delivery.consumer.key(&id.key()), &[]);
            }
        }
        let mut row = encoded([delivery.consumer.0, delivery.at, delivery.count]);
        if delivery.rank > 0 {
            put_varint(&mut row, delivery.rank);
        }
        self.0[PENDING].set(&group.owner.key(&id.key()), &row);
    }

    /// Removes an entry from the pending lists of its group and consumer.
    pub(crate) fn acknowledge(&mut self, group: &Group, id: Id) {
        if let Some(delivery) = self.view().delivery(group, id) {
            self.remove_from_time_index(group, id);
            self.0[PENDING].unset(&delivery.consumer.key(&id.key()));
            self.0[PENDING].unset(&group.owner.key(&id.key()));
        }
    }

    pub(crate) fn acknowledge_in_all_groups(&mut self, id: Id) {
        let groups: Vec<Group> = self.view().groups().map(|(_, group)| group).collect();
        groups.iter().for_each(|group| self.acknowledge(group, id));
    }
}

/// Computes the `entries-read` and `lag` of groups as Redis does. Entries that were deleted from the middle
/// of a stream leave a gap of unknown size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadProgress {
    metadata: Metadata,
    entries: u64,
    first: Id,
    skips_trimmed: bool,
}

impl ReadProgress {
    pub(crate) fn of(stream: Stream<'_>, behavior: &Behavior) -> Self {
        Self {
            metadata: stream.metadata(),
            entries: stream.entries().len() as u64,
            first: stream.first_id(),
            skips_trimmed: behavior.lag_skips_trimmed,
        }
    }

    fn has_gap_from(&self, id: Id) -> bool {
        let earliest = if self.skips_trimmed { Id::new(0, 1) } else { self.first };
        self.entries > 0 && earliest.max(id) <= self.metadata.deleted
    }

    /// The number of entries ever added up to and including `id`, if it is known.
    fn up_to(&self, id: Id) -> Option<u64> {
        let Self { metadata, entries, first, skips_trimmed } = self;
        let removed = metadata.added.wrapping_sub(*entries);
        if metadata.added == 0 {
            Some(0)
        } else if *entries == 0 && id <= metadata.last || id == metadata.last {
            Some(metadata.added)
        } else if id > metadata.last
            || id > *first
            || *skips_trimmed && id > Id::MIN && id < metadata.deleted
            || metadata.deleted > Id::MIN && metadata.deleted >= *first
        {
            None
        } else {
            Some(removed + u64::from(id == *first))
        }
    }

    /// Records that the next entry, `id`, was delivered to `group`.
    pub(crate) fn advance(&self, group: &mut Group, id: Id) {
        let is_contiguous = if self.skips_trimmed {
            group.last >= self.first && !self.has_gap_from(group.last)
        } else {
            !self.has_gap_from(id)
        };
        match group.read {
            Some(read) if is_contiguous => group.read = Some(read.wrapping_add(1)),
            _ if self.metadata.added > 0 => group.read = self.up_to(id),
            _ => {}
        }
        group.last = id;
    }

    /// The number of entries not yet delivered to `group`, if it is known.
    pub(crate) fn lag(&self, group: &Group) -> Option<u64> {
        if self.skips_trimmed && (self.entries == 0 || group.last.max(self.metadata.deleted) < self.first) {
            return Some(if self.metadata.added == 0 { 0 } else { self.entries });
        }
        let read = group.read.filter(|_| self.metadata.added == 0 || !self.has_gap_from(group.last));
        let read = if self.metadata.added == 0 { Some(0) } else { read.or_else(|| self.up_to(group.last)) };
        read.map(|read| self.metadata.added.wrapping_sub(read))
    }
}
