//! `SORT`: the members of a list, a set or a sorted set in order, by themselves or by what is stored under keys that are named
//! after them.

use std::{cmp::Ordering, ops::Range};

use bytes::BytesMut;

use super::{
    super::{
        Kind, Record, Refused, State,
        codec::Operands,
        events::Class,
        values::{Row, Table, Tables, dictionary::Members, fields::Fields, ranking::Ranking, wrong_type},
    },
    Flags, Keys, Operation, Outcome, float,
    members::{BYTES_IN_A_STEP, STEPS_OF_A_MEMBER, STEPS_OF_A_SEARCH, expect, expect_steps, measured},
    not_an_integer, reads, syntax_error, write_string, writes,
};
use crate::{
    resp::{is, number, write},
    shards::tagged_slot,
};

operations! {
    /// Returns the members of a list, a set or a sorted set in order: by BY, LIMIT, GET, ASC, DESC, ALPHA; STORE keeps them.
    SORT = writes(319, sort).named("sort", -2, Keys::ONE.and_stored(2)).group("generic").or_reads(&SORT_RO).flags(Flags::MOVABLEKEYS);
    /// Returns the members of a list, a set or a sorted set in order.
    SORT_RO = reads(320, sort_ro).named("sort_ro", -2, Keys::ONE).group("generic").flags(Flags::MOVABLEKEYS);
}

/// What it takes to put a member in its place among others.
const STEPS_OF_A_PLACE: u64 = 10;

/// What of the store belongs to a member.
#[derive(Clone, Copy, Debug)]
enum Pattern<'a> {
    /// The member itself: `#`.
    Member,
    /// A string, or a field of a hash, under the key that has the member in the place of the star: `price_*`, `user_*->name`.
    Key { before: &'a [u8], behind: &'a [u8], field: Option<&'a [u8]> },
    /// Nothing: there is no star.
    Nothing,
}

impl<'a> Pattern<'a> {
    /// Reads the argument of an option. The keys that it stands for must be served by the group that serves the sorted one.
    fn parse(state: &State, key: &[u8], option: &str, text: &'a [u8]) -> Result<Self, Refused> {
        if text == b"#" {
            return Ok(Self::Member);
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Ok(Self::Nothing);
        };
        let (before, behind) = (&text[..star], &text[star + 1..]);
        let shards = state.shards;
        let group = tagged_slot(before).map(|slot| shards.group_of_slot(slot));
        if shards.groups() > 1 && group != Some(shards.group_of(key)) {
            return Err(Refused(format!(
                "ERR {option} option of SORT denied in cluster mode when keys formed by the pattern may be in different slots."
            )));
        }
        let arrow = behind.windows(2).position(|two| two == b"->").filter(|at| at + 2 < behind.len());
        let (behind, field) = arrow.map_or((behind, None), |at| (&behind[..at], Some(&behind[at + 2..])));
        Ok(Self::Key { before, behind, field })
    }

    fn find(self, state: &'a State, member: &'a [u8]) -> Result<Option<&'a [u8]>, Refused> {
        let Self::Key { before, behind, field } = self else {
            return Ok(matches!(self, Self::Member).then_some(member));
        };
        let key = [before, member, behind].concat();
        expect_steps(state, STEPS_OF_A_SEARCH + (key.len() / BYTES_IN_A_STEP) as u64)?;
        let record = state.space.get(&key);
        Ok(record.and_then(|record| match (record.kind(), field) {
            (Kind::String, None) => Some(record.value()),
            (Kind::Hash, Some(field)) => {
                Fields::of(record.tables(), state.space.clock).get(field).map(|field| field.value)
            }
            _ => None,
        }))
    }
}

/// What a client wants to have sorted, and how.
struct Request<'a> {
    /// What the members are sorted by, unless they stay in the order that they have.
    by: Option<Pattern<'a>>,
    is_by_text: bool,
    is_descending: bool,
    /// How many of the first ones it does not want.
    skipped: usize,
    most: usize,
    /// What it wants to have of each member; of none: the member.
    gets: Vec<Pattern<'a>>,
    destination: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    fn parse(state: &State, key: &[u8], mut options: Operands<'a>, may_store: bool) -> Result<Self, Refused> {
        let mut found = Self {
            by: Some(Pattern::Member),
            is_by_text: false,
            is_descending: false,
            skipped: 0,
            most: usize::MAX,
            gets: Vec::new(),
            destination: None,
        };
        while let Some(option) = options.next() {
            if is(option, "ASC") || is(option, "DESC") {
                found.is_descending = is(option, "DESC");
                continue;
            }
            if is(option, "ALPHA") {
                found.is_by_text = true;
                continue;
            }
            let argument = options.next().ok_or_else(syntax_error)?;
            if is(option, "LIMIT") {
                let count = options.next().ok_or_else(syntax_error)?;
                let number = |text| number::integer(text).ok_or_else(not_an_integer);
                found.skipped = usize::try_from(number(argument)?).unwrap_or_default();
                found.most = usize::try_from(number(count)?).unwrap_or(usize::MAX);
            } else if is(option, "BY") {
                let pattern = Pattern::parse(state, key, "BY", argument)?;
                found.by = Some(pattern).filter(|pattern| matches!(pattern, Pattern::Key { .. }));
            } else if is(option, "GET") {
                found.gets.push(Pattern::parse(state, key, "GET", argument)?);
            } else if is(option, "STORE") && may_store {
                found.destination = Some(argument);
            } else {
                return Err(syntax_error());
            }
        }
        Ok(found)
    }

    /// The members that the client wants, in order.
    fn members(&self, state: &'a State, key: &[u8]) -> Result<Vec<&'a [u8]>, Refused> {
        let Some(record) = state.space.get(key) else {
            return Ok(Vec::new());
        };
        let length = match record.kind() {
            Kind::List | Kind::Set | Kind::Zset => record.tables().table(0).len(),
            _ => return Err(wrong_type()),
        };
        let start = self.skipped.min(length);
        let wanted = start..start + self.most.min(length - start);
        match self.by {
            Some(by) if self.is_by_text => self.by_text(state, record, by, wanted),
            Some(by) => self.by_number(state, record, by, wanted),
            // A set has no order that could stay.
            None if record.kind() == Kind::Set => self.by_text(state, record, Pattern::Member, wanted),
            None if self.is_descending => {
                let mut members = members(state, record, length - wanted.end..length - wanted.start)?;
                members.reverse();
                Ok(members)
            }
            None => members(state, record, wanted),
        }
    }

    fn by_text(
        &self,
        state: &'a State,
        record: &'a Record,
        by: Pattern<'a>,
        wanted: Range<usize>,
    ) -> Result<Vec<&'a [u8]>, Refused> {
        let mut weighed = weighed(state, record, by)?;
        weighed.sort_by(|one, other| self.directed(one.0.cmp(&other.0)));
        Ok(weighed[wanted].iter().map(|(_, member)| *member).collect())
    }

    fn by_number(
        &self,
        state: &'a State,
        record: &'a Record,
        by: Pattern<'a>,
        wanted: Range<usize>,
    ) -> Result<Vec<&'a [u8]>, Refused> {
        let weigh = |(weight, member): Weighed<'a>| {
            let weight = weight.map_or(Some(0.0), float::parse_weight)?;
            // There is one zero.
            Some((weight + 0.0, member))
        };
        let weighed: Option<Vec<(f64, &[u8])>> = weighed(state, record, by)?.into_iter().map(weigh).collect();
        let mut weighed =
            weighed.ok_or_else(|| Refused::new("ERR One or more scores can't be converted into double"))?;
        weighed
            .sort_by(|one, other| self.directed(one.0.total_cmp(&other.0).then_with(|| one.1.cmp(other.1))));
        Ok(weighed[wanted].iter().map(|(_, member)| *member).collect())
    }

    const fn directed(&self, order: Ordering) -> Ordering {
        if self.is_descending { order.reverse() } else { order }
    }

    /// What the client wants to have of these members.
    fn strings(&self, state: &'a State, members: Vec<&'a [u8]>) -> Result<Vec<Option<&'a [u8]>>, Refused> {
        if self.gets.is_empty() {
            return Ok(members.into_iter().map(Some).collect());
        }
        expect(state, members.len().saturating_mul(self.gets.len()), STEPS_OF_A_MEMBER)?;
        let of_each = |member| self.gets.iter().map(move |get| get.find(state, member));
        members.into_iter().flat_map(of_each).collect()
    }
}

/// The members at some positions.
fn members<'a>(state: &State, record: &'a Record, places: Range<usize>) -> Result<Vec<&'a [u8]>, Refused> {
    expect(state, places.len(), STEPS_OF_A_MEMBER)?;
    let value = record.tables();
    Ok(match record.kind() {
        Kind::List => value.table(0).range(places).map(|row| row.value).collect(),
        Kind::Zset => Ranking::of(value).range(places).map(|(member, _)| member).collect(),
        _ => Members::of(value).iter().map(|row| row.key).skip(places.start).take(places.len()).collect(),
    })
}

/// A member behind what it is to be sorted by, if that is there.
type Weighed<'a> = (Option<&'a [u8]>, &'a [u8]);

/// All members, each behind what it is to be sorted by.
fn weighed<'a>(state: &'a State, record: &'a Record, by: Pattern<'a>) -> Result<Vec<Weighed<'a>>, Refused> {
    let all = members(state, record, 0..record.tables().table(0).len())?;
    expect(state, all.len(), STEPS_OF_A_PLACE)?;
    let weigh = |member| {
        let weight = by.find(state, member)?;
        expect_steps(state, (weight.map_or(0, <[u8]>::len) / BYTES_IN_A_STEP) as u64)?;
        Ok((weight, member))
    };
    all.into_iter().map(weigh).collect()
}

fn sort(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let request = Request::parse(state, key, operands, true)?;
    let Some(destination) = request.destination else {
        return tell(state, key, &request, reply);
    };
    let strings = request.strings(state, request.members(state, key)?)?;
    let strings = strings.iter().copied().map(Option::unwrap_or_default);
    // One string may be there many times.
    let count = measured(state, strings.clone())?;
    state.afford_bytes(strings.clone().map(<[u8]>::len).sum())?;
    let mut list = Tables::new(Kind::List);
    list[0] = Table::of_rows(strings.map(|value| Row { key: &[], value }));
    state.store_and_tell(destination, (Kind::List, Class::List), list, "sortstore");
    write::count(reply, count as u64);
    Ok(())
}

fn sort_ro(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    tell(state, key, &Request::parse(state, key, operands, false)?, reply)
}

fn tell(state: &State, key: &[u8], request: &Request<'_>, reply: &mut BytesMut) -> Outcome {
    let strings = request.strings(state, request.members(state, key)?)?;
    write::array(reply, measured(state, strings.iter().copied().map(Option::unwrap_or_default))?);
    strings.into_iter().for_each(|string| write_string(reply, string));
    Ok(())
}

#[cfg(test)]
mod tests;
