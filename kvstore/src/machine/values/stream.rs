//! Streams: entries ordered by ID, and the consumer groups that read them.
//!
//! | Table | Key | Value |
//! |---|---|---|
//! | entries | entry ID | the number of fields and values, then each with a length prefix |
//! | groups | `f` | the stream's [`Facts`] |
//! | | `g`, group name | [`Group`] |
//! | consumers | group, consumer name | [`Consumer`] |
//! | | consumer | consumer name |
//! | pending | group, entry ID | [`Delivery`] |
//! | | consumer, entry ID | |
//!
//! Pending entries refer to groups and consumers often, so these are identified by number; see [`Owner`].

use std::{fmt, ops::Range, str};

use super::{
    super::{
        Refused, State,
        codec::{put_number, take_number},
    },
    Kind, Row, Rows, Tables, Value,
};

mod parts;

const ENTRIES: usize = 0;
const GROUPS: usize = 1;
const CONSUMERS: usize = 2;
const PENDING: usize = 3;

/// The key of the metadata row. It sorts before all groups.
const FACTS: &[u8] = b"f";

/// An entry ID: a time in Unix milliseconds, and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::machine) struct Id(u128);

impl Id {
    pub(in crate::machine) const MIN: Self = Self(0);
    pub(in crate::machine) const MAX: Self = Self(u128::MAX);

    pub(in crate::machine) const fn new(millis: u64, number: u64) -> Self {
        Self((millis as u128) << 64 | number as u128)
    }

    /// Parses `millis-number`, or `millis` alone with `otherwise` as the sequence number.
    pub(in crate::machine) fn parse(text: &[u8], otherwise: u64) -> Option<Self> {
        let mut parts = text.splitn(2, |byte| *byte == b'-');
        let millis = unsigned(parts.next()?)?;
        Some(Self::new(millis, parts.next().map_or(Some(otherwise), unsigned)?))
    }

    pub(in crate::machine) const fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(in crate::machine) const fn number(self) -> u64 {
        self.0 as u64
    }

    pub(in crate::machine) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    pub(in crate::machine) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    fn key(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Decodes the ID at the end of a row's key.
    pub(in crate::machine) fn of(row: Row<'_>) -> Self {
        row.key.last_chunk().map_or(Self::MIN, |key| Self(u128::from_be_bytes(*key)))
    }

    const fn numbers(self) -> [u64; 2] {
        [self.millis(), self.number()]
    }
}

/// Parses a number the way Redis does through the C library: leading whitespace, a sign and leading zeros are
/// allowed.
pub(in crate::machine) fn unsigned(text: &[u8]) -> Option<u64> {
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
pub(in crate::machine) struct Owner(u64);

impl Owner {
    const GROUP_BITS: u32 = 32;

    fn key(self, rest: &[u8]) -> Vec<u8> {
        [&self.0.to_be_bytes(), rest].concat()
    }

    /// The positions of this owner's rows.
    fn rows(self, rows: Rows<'_>) -> Range<usize> {
        place(rows, &self.key(&[]))..place(rows, &Self(self.0 + 1).key(&[]))
    }

    /// The positions of the rows of this group and all its consumers.
    fn rows_of_all(self, rows: Rows<'_>) -> Range<usize> {
        place(rows, &self.key(&[]))..place(rows, &Self(self.0 + (1 << Self::GROUP_BITS)).key(&[]))
    }
}

/// The position of `key`, or its insertion point.
fn place(rows: Rows<'_>, key: &[u8]) -> usize {
    rows.find(key).unwrap_or_else(|place| place)
}

/// The metadata of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Facts {
    /// The ID of the last entry added. Every later ID must be greater.
    pub(in crate::machine) last: Id,
    /// The greatest ID that was deleted individually, as opposed to trimmed.
    pub(in crate::machine) deleted: Id,
    /// The number of entries ever added.
    pub(in crate::machine) added: u64,
    /// The number of groups and consumers ever created.
    owners: u64,
}

impl Facts {
    /// Allocates a number for a new group or consumer.
    fn number(&mut self) -> Result<u64, Refused> {
        self.owners += 1;
        if self.owners >= u64::from(u32::MAX) {
            return Err(Refused::new("ERR this stream has had too many groups and consumers"));
        }
        Ok(self.owners)
    }
}

/// A consumer group. Each of its consumers receives different entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Group {
    pub(in crate::machine) owner: Owner,
    /// The ID of the last entry delivered to the group.
    pub(in crate::machine) last: Id,
    /// The number of entries ever added up to and including `last`, if known.
    pub(in crate::machine) read: Option<u64>,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Consumer {
    pub(in crate::machine) owner: Owner,
    /// The time of its last request.
    pub(in crate::machine) seen: u64,
    /// The time at which it last received an entry.
    pub(in crate::machine) active: Option<u64>,
}

/// A pending entry: delivered to a consumer but not yet acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Delivery {
    pub(in crate::machine) consumer: Owner,
    /// The time of the last delivery.
    pub(in crate::machine) at: u64,
    /// The number of deliveries.
    pub(in crate::machine) count: u64,
}

fn encoded<const COUNT: usize>(numbers: [u64; COUNT]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 * COUNT);
    numbers.into_iter().for_each(|number| put_number(&mut bytes, number));
    bytes
}

fn decoded<const COUNT: usize>(mut bytes: &[u8]) -> [u64; COUNT] {
    [(); COUNT].map(|()| take_number(&mut bytes).unwrap_or_default())
}

/// Encodes `None` as 0 and `Some(n)` as `n + 1`.
fn or_zero(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

impl Group {
    fn decode(bytes: &[u8]) -> Self {
        let [owner, millis, number, read] = decoded(bytes);
        Self { owner: Owner(owner), last: Id::new(millis, number), read: read.checked_sub(1) }
    }
}

impl Consumer {
    fn decode(bytes: &[u8]) -> Self {
        let [owner, seen, active] = decoded(bytes);
        Self { owner: Owner(owner), seen, active: active.checked_sub(1) }
    }
}

impl Delivery {
    pub(in crate::machine) fn decode(bytes: &[u8]) -> Self {
        let [consumer, at, count] = decoded(bytes);
        Self { consumer: Owner(consumer), at, count }
    }
}

/// Encodes the fields and values of an entry.
pub(in crate::machine) fn encode_fields<'a>(fields: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_number(&mut bytes, fields.clone().count() as u64);
    for field in fields {
        put_number(&mut bytes, field.len() as u64);
        bytes.extend_from_slice(field);
    }
    bytes
}

/// Decodes an entry into its number of items and an iterator over alternating fields and values.
pub(in crate::machine) fn fields(mut bytes: &[u8]) -> (usize, impl Iterator<Item = &[u8]>) {
    let count = take_number(&mut bytes).unwrap_or_default() as usize;
    let next = move |_| {
        let length = take_number(&mut bytes)? as usize;
        let (field, rest) = bytes.split_at_checked(length)?;
        bytes = rest;
        Some(field)
    };
    (count, (0..count).map_while(next))
}

/// A read-only view of a stream.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct Stream<'a>(pub(super) Value<'a>);

impl<'a> Stream<'a> {
    pub(in crate::machine) const fn of(value: Value<'a>) -> Self {
        Self(value)
    }

    /// The entries, ordered by ID.
    pub(in crate::machine) fn entries(self) -> Rows<'a> {
        self.0.table(ENTRIES)
    }

    /// The number of entries with an ID less than `id`.
    pub(in crate::machine) fn before(self, id: Id) -> usize {
        place(self.entries(), &id.key())
    }

    /// The number of entries with an ID less than or equal to `id`.
    pub(in crate::machine) fn up_to(self, id: Id) -> usize {
        id.next().map_or(self.entries().len(), |next| self.before(next))
    }

    pub(in crate::machine) fn entry(self, id: Id) -> Option<Row<'a>> {
        self.entries().at(self.entries().find(&id.key()).ok()?)
    }

    /// The ID of the first remaining entry.
    pub(in crate::machine) fn first_id(self) -> Id {
        self.entries().at(0).map(Id::of).unwrap_or_default()
    }

    /// The ID of the last remaining entry.
    pub(in crate::machine) fn last_id(self) -> Id {
        let last = self.entries().len().checked_sub(1);
        last.and_then(|last| self.entries().at(last)).map(Id::of).unwrap_or_default()
    }

    pub(in crate::machine) fn facts(self) -> Facts {
        let facts = self.0.table(GROUPS).get(FACTS).unwrap_or_default();
        let [millis, number, deleted_millis, deleted_number, added, owners] = decoded(facts);
        let (last, deleted) = (Id::new(millis, number), Id::new(deleted_millis, deleted_number));
        Facts { last, deleted, added, owners }
    }

    /// The groups, ordered by name.
    pub(in crate::machine) fn groups(self) -> impl ExactSizeIterator<Item = (&'a [u8], Group)> {
        // Skip the metadata row.
        let rows = self.0.table(GROUPS);
        let mut groups = rows.from(1);
        (1..rows.len().max(1)).map(move |_| {
            let row = groups.next().unwrap_or_default();
            (row.key.get(1..).unwrap_or_default(), Group::decode(row.value))
        })
    }

    pub(in crate::machine) fn group(self, name: &[u8]) -> Option<Group> {
        self.0.table(GROUPS).get(&group_key(name)).map(Group::decode)
    }

    /// The consumers of a group, ordered by name.
    pub(in crate::machine) fn consumers(
        self,
        group: &Group,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], Consumer)> + use<'a> {
        let rows = self.0.table(CONSUMERS);
        let places = group.owner.rows(rows);
        let mut consumers = rows.from(places.start);
        places.map(move |_| {
            let row = consumers.next().unwrap_or_default();
            (row.key.get(size_of::<Owner>()..).unwrap_or_default(), Consumer::decode(row.value))
        })
    }

    pub(in crate::machine) fn consumer(self, group: &Group, name: &[u8]) -> Option<Consumer> {
        self.0.table(CONSUMERS).get(&group.owner.key(name)).map(Consumer::decode)
    }

    /// The name of a consumer.
    pub(in crate::machine) fn name(self, consumer: Owner) -> &'a [u8] {
        self.0.table(CONSUMERS).get(&consumer.key(&[])).unwrap_or_default()
    }

    /// The number of pending entries of a group or consumer.
    pub(in crate::machine) fn pending_count(self, owner: Owner) -> usize {
        owner.rows(self.0.table(PENDING)).len()
    }

    /// The pending entries of a group or consumer with IDs in `first..=last`. For a group, each row's value
    /// is an encoded `Delivery`.
    pub(in crate::machine) fn pending(
        self,
        owner: Owner,
        first: Id,
        last: Id,
    ) -> impl Iterator<Item = Row<'a>> + Clone {
        let rows = self.0.table(PENDING);
        let from = place(rows, &owner.key(&first.key()));
        let upto = rows.find(&owner.key(&last.key())).map_or_else(|place| place, |place| place + 1);
        rows.range(from..upto.max(from))
    }

    /// The greatest pending ID of a group or consumer.
    pub(in crate::machine) fn last_pending(self, owner: Owner) -> Option<Id> {
        let rows = self.0.table(PENDING);
        let last = owner.rows(rows).next_back()?;
        rows.at(last).map(Id::of)
    }

    /// The delivery state of an entry, if it is pending in `group`.
    pub(in crate::machine) fn delivery(self, group: &Group, id: Id) -> Option<Delivery> {
        self.0.table(PENDING).get(&group.owner.key(&id.key())).map(Delivery::decode)
    }
}

fn group_key(name: &[u8]) -> Vec<u8> {
    [b"g", name].concat()
}

impl State {
    /// The stream stored at `key`, if it exists.
    pub(in crate::machine) fn stream(&self, key: &[u8]) -> Result<Option<Stream<'_>>, Refused> {
        Ok(self.find(key, Kind::Stream)?.map(|record| Stream(record.tables())))
    }
}

/// Stream mutations.
impl Tables {
    pub(in crate::machine) fn stream(&self) -> Stream<'_> {
        Stream(self.value())
    }

    pub(in crate::machine) fn set_facts(&mut self, facts: &Facts) {
        let ([millis, number], [deleted_millis, deleted_number]) =
            (facts.last.numbers(), facts.deleted.numbers());
        let facts = [millis, number, deleted_millis, deleted_number, facts.added, facts.owners];
        self[GROUPS].set(FACTS, &encoded(facts));
    }

    /// Appends an entry. `id` must be greater than all existing IDs.
    pub(in crate::machine) fn add_entry(&mut self, id: Id, fields: &[u8]) {
        self[ENTRIES].push(&id.key(), fields);
        let facts = self.stream().facts();
        self.set_facts(&Facts { last: id, added: facts.added.wrapping_add(1), ..facts });
    }

    pub(in crate::machine) fn remove_entry(&mut self, id: Id) {
        self[ENTRIES].unset(&id.key());
    }

    /// Removes the oldest `entries` entries.
    pub(in crate::machine) fn trim(&mut self, entries: usize) {
        self[ENTRIES].remove(0..entries);
    }

    /// Adds a group. `name` must not be in use.
    pub(in crate::machine) fn add_group(
        &mut self,
        name: &[u8],
        last: Id,
        read: Option<u64>,
    ) -> Result<(), Refused> {
        let mut facts = self.stream().facts();
        let owner = Owner(facts.number()? << Owner::GROUP_BITS);
        self.set_facts(&facts);
        self.set_group(name, &Group { owner, last, read });
        Ok(())
    }

    pub(in crate::machine) fn set_group(&mut self, name: &[u8], group: &Group) {
        let [millis, number] = group.last.numbers();
        self[GROUPS].set(&group_key(name), &encoded([group.owner.0, millis, number, or_zero(group.read)]));
    }

    /// Removes a group with its consumers and pending entries.
    pub(in crate::machine) fn remove_group(&mut self, name: &[u8], group: &Group) {
        self[GROUPS].unset(&group_key(name));
        for table in [CONSUMERS, PENDING] {
            let rows = group.owner.rows_of_all(self[table].rows());
            self[table].remove(rows);
        }
    }

    /// Adds a consumer. `name` must not be in use in the group.
    pub(in crate::machine) fn add_consumer(
        &mut self,
        group: &Group,
        name: &[u8],
        seen: u64,
    ) -> Result<Consumer, Refused> {
        let mut facts = self.stream().facts();
        let consumer = Consumer { owner: Owner(group.owner.0 | facts.number()?), seen, active: None };
        self.set_facts(&facts);
        self[CONSUMERS].set(&consumer.owner.key(&[]), name);
        self.set_consumer(group, name, &consumer);
        Ok(consumer)
    }

    pub(in crate::machine) fn set_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let Consumer { owner, seen, active } = consumer;
        self[CONSUMERS].set(&group.owner.key(name), &encoded([owner.0, *seen, or_zero(*active)]));
    }

    /// Removes a consumer and its pending entries.
    pub(in crate::machine) fn remove_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let ids: Vec<Id> = self.stream().pending(consumer.owner, Id::MIN, Id::MAX).map(Id::of).collect();
        for id in ids {
            self[PENDING].unset(&group.owner.key(&id.key()));
        }
        let rows = consumer.owner.rows(self[PENDING].rows());
        self[PENDING].remove(rows);
        self[CONSUMERS].unset(&consumer.owner.key(&[]));
        self[CONSUMERS].unset(&group.owner.key(name));
    }

    /// Records a delivery, transferring the entry from its previous consumer if necessary.
    pub(in crate::machine) fn deliver(&mut self, group: &Group, id: Id, delivery: &Delivery) {
        let before = self.stream().delivery(group, id).map(|before| before.consumer);
        if before != Some(delivery.consumer) {
            if let Some(before) = before {
                self[PENDING].unset(&before.key(&id.key()));
            }
            self[PENDING].set(&delivery.consumer.key(&id.key()), &[]);
        }
        let Delivery { consumer, at, count } = delivery;
        self[PENDING].set(&group.owner.key(&id.key()), &encoded([consumer.0, *at, *count]));
    }

    /// Removes an entry from the pending lists of its group and consumer.
    pub(in crate::machine) fn acknowledge(&mut self, group: &Group, id: Id) {
        if let Some(delivery) = self.stream().delivery(group, id) {
            self[PENDING].unset(&delivery.consumer.key(&id.key()));
            self[PENDING].unset(&group.owner.key(&id.key()));
        }
    }
}
