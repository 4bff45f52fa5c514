//! `SORT` and `SORT_RO`.

use std::{cmp::Ordering, ops::Range};

use crate::commands::prelude::*;
use crate::spec::tagged_slot;
use crate::types::{Hash, List, Set, SortedSet, float, list};

operations! {
    group = "generic";

    /// Sorts the elements of a list, set or sorted set, and optionally stores the result.
    SORT = writes(319, sort).named("sort", -2, Keys::ONE.and_stored(2)).or_reads(&SORT_RO).movable_keys()
        .access_first_and_rest(key::READ, key::OVERWRITE).slow().amplifying();
    /// Returns the sorted elements of a list, set or sorted set.
    SORT_RO = reads(320, sort_ro).named("sort_ro", -2, Keys::ONE).movable_keys().slow();
}

/// The argument of `BY` or `GET`, which maps a member to a string.
#[derive(Clone, Copy, Debug)]
enum Pattern<'a> {
    /// The member itself: `#`.
    Member,
    /// A string or hash field whose key is the pattern with the member as `*`: `price_*`, `user_*->name`.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
    /// A pattern without `*`, which yields no string.
    Nothing,
}

impl<'a> Pattern<'a> {
    /// Parses a pattern. Every key that it can expand to must belong to the same group as `key`.
    fn parse(ctx: &Context<'_>, key: &[u8], option: &str, text: &'a [u8]) -> Outcome<Self> {
        if text == b"#" {
            return Ok(Self::Member);
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Ok(Self::Nothing) };
        let prefix = &text[..star];
        let suffix = &text[star + 1..];
        let shards = ctx.store().shards;
        let group = tagged_slot(prefix).map(|slot| shards.group_of_slot(slot));
        if shards.groups() > 1 && group != Some(shards.group_of(key)) {
            return Err(invalid(format!(
                "{option} option of SORT denied in cluster mode when keys formed by the pattern may be in different slots."
            )));
        }
        let arrow = suffix.windows(2).position(|two| two == b"->").filter(|at| at + 2 < suffix.len());
        let (suffix, field) = arrow.map_or((suffix, None), |at| (&suffix[..at], Some(&suffix[at + 2..])));
        Ok(Self::Key { prefix, suffix, field })
    }

    fn find(self, ctx: &'a Context<'_>, member: &'a [u8]) -> Outcome<Option<StringRef<'a>>> {
        let Self::Key { prefix, suffix, field } = self else {
            return Ok(matches!(self, Self::Member).then_some(StringRef::Flat(member)));
        };
        let key = [prefix, member, suffix].concat();
        ctx.try_charge(cost::MEMBER_LOOKUP, 1)?;
        ctx.try_charge(cost::COMPARED_BYTES, key.len())?;
        let record = ctx.get(&key);
        Ok(record.and_then(|record| match (record.kind(), field) {
            (Kind::String, None) => Some(record.string(ctx.pins())),
            (Kind::Hash, Some(field)) => Hash::of(record.tables(ctx.pins()), ctx.clock())
                .get(field)
                .map(|field| StringRef::Flat(field.value)),
            _ => None,
        }))
    }
}

#[derive(Default)]
struct Request<'a> {
    /// The sort key, or `None` to keep the stored order.
    by: Option<Pattern<'a>>,
    is_alpha: bool,
    is_descending: bool,
    /// The offset of `LIMIT`.
    offset: usize,
    count: usize,
    /// The `GET` patterns. Without any, the members themselves are returned.
    gets: Vec<Pattern<'a>>,
    destination: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    fn parse(ctx: &Context<'_>, key: &[u8], mut options: Operands<'a>, may_store: bool) -> Outcome<Self> {
        let mut found = Self { by: Some(Pattern::Member), count: usize::MAX, ..Self::default() };
        while let Some(option) = options.next() {
            if is(option, "ASC") || is(option, "DESC") {
                found.is_descending = is(option, "DESC");
                continue;
            }
            if is(option, "ALPHA") {
                found.is_alpha = true;
                continue;
            }
            let argument = options.next().ok_or(CommandError::Syntax)?;
            if is(option, "LIMIT") {
                let count = options.next().ok_or(CommandError::Syntax)?;

                found.offset = usize::try_from(integer(argument)?).unwrap_or_default();
                found.count = usize::try_from(integer(count)?).unwrap_or(usize::MAX);
            } else if is(option, "BY") {
                let pattern = Pattern::parse(ctx, key, "BY", argument)?;
                found.by = Some(pattern).filter(|pattern| matches!(pattern, Pattern::Key { .. }));
            } else if is(option, "GET") {
                found.gets.push(Pattern::parse(ctx, key, "GET", argument)?);
            } else if is(option, "STORE") && may_store {
                found.destination = Some(argument);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(found)
    }

    /// The members within `LIMIT`, sorted.
    fn members(&self, ctx: &'a Context<'_>, key: &[u8]) -> Outcome<Vec<&'a [u8]>> {
        let Some(record) = ctx.get(key) else { return Ok(Vec::new()) };
        let length = match record.kind() {
            Kind::List | Kind::Set | Kind::Zset => record.element_count(),
            _ => return Err(CommandError::WrongType),
        };
        let start = self.offset.min(length);
        let wanted = start..start + self.count.min(length - start);
        match self.by {
            Some(by) if self.is_alpha => self.by_text(ctx, record, by, wanted),
            Some(by) => self.by_number(ctx, record, by, wanted),
            // A set has no stored order.
            None if record.kind() == Kind::Set => self.by_text(ctx, record, Pattern::Member, wanted),
            None if self.is_descending => {
                let mut members = members(ctx, record, length - wanted.end..length - wanted.start)?;
                members.reverse();
                Ok(members)
            }
            None => members(ctx, record, wanted),
        }
    }

    fn by_text(
        &self,
        ctx: &'a Context<'_>,
        record: &'a Record,
        by: Pattern<'a>,
        wanted: Range<usize>,
    ) -> Outcome<Vec<&'a [u8]>> {
        let mut with_sort_keys = with_sort_keys(ctx, record, by)?;
        with_sort_keys.sort_by(|one, other| self.directed(one.0.cmp(&other.0)));
        Ok(with_sort_keys[wanted].iter().map(|(_, member)| *member).collect())
    }

    fn by_number(
        &self,
        ctx: &'a Context<'_>,
        record: &'a Record,
        by: Pattern<'a>,
        wanted: Range<usize>,
    ) -> Outcome<Vec<&'a [u8]>> {
        let weigh = |(weight, member): WithSortKey<'a>| {
            let weight = weight.map_or(Some(0.0), |weight| float::parse_weight(&weight.read_all()))?;
            // Normalize negative zero.
            Some((weight + 0.0, member))
        };
        let with_sort_keys: Option<Vec<(f64, &[u8])>> =
            with_sort_keys(ctx, record, by)?.into_iter().map(weigh).collect();
        let mut with_sort_keys =
            with_sort_keys.ok_or_else(|| invalid("One or more scores can't be converted into double"))?;
        with_sort_keys
            .sort_by(|one, other| self.directed(one.0.total_cmp(&other.0).then_with(|| one.1.cmp(other.1))));
        Ok(with_sort_keys[wanted].iter().map(|(_, member)| *member).collect())
    }

    const fn directed(&self, order: Ordering) -> Ordering {
        if self.is_descending { order.reverse() } else { order }
    }

    /// Applies the `GET` patterns.
    fn strings(&self, ctx: &'a Context<'_>, members: Vec<&'a [u8]>) -> Outcome<Vec<Option<StringRef<'a>>>> {
        if self.gets.is_empty() {
            return Ok(members.into_iter().map(StringRef::Flat).map(Some).collect());
        }
        ctx.try_charge(cost::MEMBER_VISIT, members.len().saturating_mul(self.gets.len()))?;
        let of_each = |member| self.gets.iter().map(move |get| get.find(ctx, member));
        members.into_iter().flat_map(of_each).collect()
    }
}

/// The members in a range of positions.
fn members<'a>(ctx: &'a Context<'_>, record: &'a Record, positions: Range<usize>) -> Outcome<Vec<&'a [u8]>> {
    ctx.try_charge(cost::MEMBER_VISIT, positions.len())?;
    let value = record.tables(ctx.pins());
    Ok(match record.kind() {
        Kind::List => List::of(value).range(positions).collect(),
        Kind::Zset => SortedSet::of(value).range(positions).map(|(member, _)| member).collect(),
        _ => Set::of(value).range(positions).collect(),
    })
}

/// A member's sort key, if it has one, and the member.
type WithSortKey<'a> = (Option<StringRef<'a>>, &'a [u8]);

/// All members with their sort keys.
fn with_sort_keys<'a>(
    ctx: &'a Context<'_>,
    record: &'a Record,
    by: Pattern<'a>,
) -> Outcome<Vec<WithSortKey<'a>>> {
    let all = members(ctx, record, 0..record.element_count())?;
    ctx.try_charge(cost::SORT_ELEMENT, all.len())?;
    let weigh = |member| {
        let weight = by.find(ctx, member)?;
        ctx.try_charge(cost::COMPARED_BYTES, weight.map_or(0, StringRef::len))?;
        Ok((weight, member))
    };
    all.into_iter().map(weigh).collect()
}

fn sort(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let request = Request::parse(ctx, key, operands, true)?;
    let Some(destination) = request.destination else {
        return reply_sorted(ctx, key, &request, reply);
    };
    let strings = request.strings(ctx, request.members(ctx, key)?)?;
    let strings = strings.iter().copied().map(Option::unwrap_or_default);
    // The result can be much larger than the data, because `GET` may repeat a string.
    let count = check_reply_lengths(ctx, strings.clone().map(StringRef::len))?;
    ctx.try_charge(cost::MEMBER_BYTES, strings.clone().map(StringRef::len).sum())?;
    let strings: Vec<_> = strings.map(StringRef::read_all).collect();
    let list = list::build(strings.iter().map(|string| &**string));
    ctx.replace(destination, Kind::List, list, "sortstore");
    reply_count(reply, count as u64)
}

fn sort_ro(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    reply_sorted(ctx, key, &Request::parse(ctx, key, operands, false)?, reply)
}

fn reply_sorted(ctx: &Context<'_>, key: &[u8], request: &Request<'_>, reply: &mut BytesMut) -> Outcome {
    let strings = request.strings(ctx, request.members(ctx, key)?)?;
    write::array(
        reply,
        check_reply_lengths(ctx, strings.iter().map(|string| string.map_or(0, StringRef::len)))?,
    );
    strings.into_iter().try_for_each(|string| write_stored(reply, string))
}
