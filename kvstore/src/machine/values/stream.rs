//! Streams: entries in order of their ids, and groups of consumers who share them.
//!
//! | table | key | value |
//! |---|---|---|
//! | entries | id | how many fields and values, and each behind its length |
//! | groups | `f` | [`Facts`] of the stream |
//! | | `g` and the group's name | [`Group`] |
//! | consumers | the group, the consumer's name | [`Consumer`] |
//! | | the consumer | its name |
//! | pending | the group, an entry's id | [`Delivery`] |
//! | | the consumer, an entry's id | |
//!
//! Groups and consumers are numbered, see [`Owner`]: what is pending names them often.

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

/// In front of all groups.
const FACTS: &[u8] = b"f";

/// The id of an entry: milliseconds since 1970, and a number that tells apart what came within one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::machine) struct Id(u128);

impl Id {
    pub(in crate::machine) const MIN: Self = Self(0);
    pub(in crate::machine) const MAX: Self = Self(u128::MAX);

    pub(in crate::machine) const fn new(millis: u64, number: u64) -> Self {
        Self((millis as u128) << 64 | number as u128)
    }

    /// From `millis-number`, or only `millis` and a number that is told otherwise.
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

    /// The id at the end of a row's key.
    pub(in crate::machine) fn of(row: Row<'_>) -> Self {
        row.key.last_chunk().map_or(Self::MIN, |key| Self(u128::from_be_bytes(*key)))
    }

    const fn numbers(self) -> [u64; 2] {
        [self.millis(), self.number()]
    }
}

/// A number as C reads it, which Redis leaves it to: with blanks, a sign and zeros in front.
pub(in crate::machine) fn unsigned(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.number())
    }
}

/// A group, or one of its consumers: the number of the group in the upper half, that of the consumer in the lower one. So all
/// that belongs to a group lies side by side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Owner(u64);

impl Owner {
    const GROUP_BITS: u32 = 32;

    fn key(self, rest: &[u8]) -> Vec<u8> {
        [&self.0.to_be_bytes(), rest].concat()
    }

    /// Where the rows are that belong to it.
    fn rows(self, rows: Rows<'_>) -> Range<usize> {
        place(rows, &self.key(&[]))..place(rows, &Self(self.0 + 1).key(&[]))
    }

    /// Where the rows are that belong to this group or to one of its consumers.
    fn rows_of_all(self, rows: Rows<'_>) -> Range<usize> {
        place(rows, &self.key(&[]))..place(rows, &Self(self.0 + (1 << Self::GROUP_BITS)).key(&[]))
    }
}

/// Where a key is among rows, or would be.
fn place(rows: Rows<'_>, key: &[u8]) -> usize {
    rows.find(key).unwrap_or_else(|place| place)
}

/// What is known of a stream beside its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Facts {
    /// The id of the last entry that was added; all later ones are greater.
    pub(in crate::machine) last: Id,
    /// The greatest id that was deleted from between others.
    pub(in crate::machine) deleted: Id,
    /// How many entries were ever added.
    pub(in crate::machine) added: u64,
    /// How many groups and consumers there have been.
    owners: u64,
}

impl Facts {
    /// A number for another group or consumer.
    fn number(&mut self) -> Result<u64, Refused> {
        self.owners += 1;
        if self.owners >= u64::from(u32::MAX) {
            return Err(Refused::new("ERR this stream has had too many groups and consumers"));
        }
        Ok(self.owners)
    }
}

/// A group of consumers, each of whom gets other entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Group {
    pub(in crate::machine) owner: Owner,
    /// The id of the last entry that one of them got.
    pub(in crate::machine) last: Id,
    /// How many of all entries ever added come up to that one, if it is known.
    pub(in crate::machine) read: Option<u64>,
}

/// Who gets entries as one of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Consumer {
    pub(in crate::machine) owner: Owner,
    /// When it asked last.
    pub(in crate::machine) seen: u64,
    /// When it got something last.
    pub(in crate::machine) active: Option<u64>,
}

/// An entry that a consumer got and has not acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) struct Delivery {
    pub(in crate::machine) consumer: Owner,
    /// When.
    pub(in crate::machine) at: u64,
    /// How often.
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

/// A number that may be missing, as another one.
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

/// The fields and values of an entry, as they are stored.
pub(in crate::machine) fn encode_fields<'a>(fields: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_number(&mut bytes, fields.clone().count() as u64);
    for field in fields {
        put_number(&mut bytes, field.len() as u64);
        bytes.extend_from_slice(field);
    }
    bytes
}

/// The fields and values of an entry by turns, and how many they are.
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

/// A stream, to be read.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct Stream<'a>(pub(super) Value<'a>);

impl<'a> Stream<'a> {
    pub(in crate::machine) const fn of(value: Value<'a>) -> Self {
        Self(value)
    }

    /// The entries, in order of their ids.
    pub(in crate::machine) fn entries(self) -> Rows<'a> {
        self.0.table(ENTRIES)
    }

    /// How many entries have smaller ids than this.
    pub(in crate::machine) fn before(self, id: Id) -> usize {
        place(self.entries(), &id.key())
    }

    /// How many entries have ids up to this.
    pub(in crate::machine) fn up_to(self, id: Id) -> usize {
        id.next().map_or(self.entries().len(), |next| self.before(next))
    }

    /// The entry with this id.
    pub(in crate::machine) fn entry(self, id: Id) -> Option<Row<'a>> {
        self.entries().at(self.entries().find(&id.key()).ok()?)
    }

    /// The id of the first entry that is left.
    pub(in crate::machine) fn first_id(self) -> Id {
        self.entries().at(0).map(Id::of).unwrap_or_default()
    }

    /// The id of the last entry that is left.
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

    /// The groups in order of their names.
    pub(in crate::machine) fn groups(self) -> impl ExactSizeIterator<Item = (&'a [u8], Group)> {
        // The first row has the facts.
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

    /// The consumers of a group in order of their names.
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

    /// How many entries a group or a consumer has not acknowledged.
    pub(in crate::machine) fn pending_count(self, owner: Owner) -> usize {
        owner.rows(self.0.table(PENDING)).len()
    }

    /// The ids from one to another that a group or a consumer has not acknowledged; for a group, with their deliveries.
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

    /// The last id that a group or a consumer has not acknowledged.
    pub(in crate::machine) fn last_pending(self, owner: Owner) -> Option<Id> {
        let rows = self.0.table(PENDING);
        let last = owner.rows(rows).next_back()?;
        rows.at(last).map(Id::of)
    }

    /// Who has an entry that is not acknowledged.
    pub(in crate::machine) fn delivery(self, group: &Group, id: Id) -> Option<Delivery> {
        self.0.table(PENDING).get(&group.owner.key(&id.key())).map(Delivery::decode)
    }
}

fn group_key(name: &[u8]) -> Vec<u8> {
    [b"g", name].concat()
}

impl State {
    /// The stream under a key, if it is there.
    pub(in crate::machine) fn stream(&self, key: &[u8]) -> Result<Option<Stream<'_>>, Refused> {
        Ok(self.find(key, Kind::Stream)?.map(|record| Stream(record.tables())))
    }
}

/// What changes streams.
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

    /// Adds an entry whose id is greater than all others.
    pub(in crate::machine) fn add_entry(&mut self, id: Id, fields: &[u8]) {
        self[ENTRIES].push(&id.key(), fields);
        let facts = self.stream().facts();
        self.set_facts(&Facts { last: id, added: facts.added.wrapping_add(1), ..facts });
    }

    pub(in crate::machine) fn remove_entry(&mut self, id: Id) {
        self[ENTRIES].unset(&id.key());
    }

    /// Removes so many entries from the beginning.
    pub(in crate::machine) fn trim(&mut self, entries: usize) {
        self[ENTRIES].remove(0..entries);
    }

    /// Adds a group, whose name is new.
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

    /// Removes a group with all that belongs to it.
    pub(in crate::machine) fn remove_group(&mut self, name: &[u8], group: &Group) {
        self[GROUPS].unset(&group_key(name));
        for table in [CONSUMERS, PENDING] {
            let rows = group.owner.rows_of_all(self[table].rows());
            self[table].remove(rows);
        }
    }

    /// Adds a consumer, whose name is new.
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

    /// Removes a consumer, and what it has not acknowledged with it.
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

    /// Notes that a consumer has an entry now, whoever had it before.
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

    /// Nobody has to acknowledge an entry any more.
    pub(in crate::machine) fn acknowledge(&mut self, group: &Group, id: Id) {
        if let Some(delivery) = self.stream().delivery(group, id) {
            self[PENDING].unset(&delivery.consumer.key(&id.key()));
            self[PENDING].unset(&group.owner.key(&id.key()));
        }
    }
}
