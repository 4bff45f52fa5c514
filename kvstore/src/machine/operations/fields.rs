//! Deadlines of fields.

use bytes::BytesMut;

use super::{
    super::{Kind, Refused, State, codec::Operands, events::Class},
    Flags, Keys, Operation, Outcome,
    expiry::Unit,
    members::{STEPS_OF_A_CHANGE, STEPS_OF_A_SEARCH, expect},
    not_an_integer, reads, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Removes fields after some seconds.
    HEXPIRE = writes(386, hexpire).named("hexpire", -6, Keys::ONE).group("hash").stores().flags(Flags::FAST).timed();
    /// Removes fields at a time in seconds since 1970.
    HEXPIREAT = writes(387, hexpireat).named("hexpireat", -6, Keys::ONE).group("hash").stores().flags(Flags::FAST).timed();
    /// Returns when fields are removed, in seconds since 1970.
    HEXPIRETIME = reads(388, hexpiretime).named("hexpiretime", -5, Keys::ONE).group("hash").flags(Flags::FAST).timed();
    /// Has fields stay as long as their hash.
    HPERSIST = writes(389, hpersist).named("hpersist", -5, Keys::ONE).group("hash").flags(Flags::FAST).timed();
    /// Removes fields after some milliseconds.
    HPEXPIRE = writes(390, hpexpire).named("hpexpire", -6, Keys::ONE).group("hash").stores().flags(Flags::FAST).timed();
    /// Removes fields at a time in milliseconds since 1970.
    HPEXPIREAT = writes(391, hpexpireat).named("hpexpireat", -6, Keys::ONE).group("hash").stores().flags(Flags::FAST).timed();
    /// Returns when fields are removed, in milliseconds since 1970.
    HPEXPIRETIME = reads(392, hpexpiretime).named("hpexpiretime", -5, Keys::ONE).group("hash").flags(Flags::FAST).timed();
    /// Returns how many milliseconds fields will stay.
    HPTTL = reads(393, hpttl).named("hpttl", -5, Keys::ONE).group("hash").flags(Flags::FAST).timed();
    /// Returns how many seconds fields will stay.
    HTTL = reads(394, httl).named("httl", -5, Keys::ONE).group("hash").flags(Flags::FAST).timed();
}

/// The latest deadline of a field, in milliseconds since 1970.
const LATEST: i64 = (1 << 46) - 1;

/// What is told of a field that is missing, whatever was asked.
const MISSING: i64 = -2;

/// The names behind `FIELDS` and their number.
fn names<'a>(mut operands: Operands<'a>, not_a_count: &'static str) -> Result<Operands<'a>, Refused> {
    if !operands.next().is_some_and(|word| is(word, "FIELDS")) {
        return Err(Refused::new("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = operands.next().and_then(number::integer).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Refused::new(not_a_count))?;
    if usize::try_from(count) != Ok(operands.clone().count()) {
        return Err(Refused::new("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(operands)
}

/// Which fields get the new deadline: those that have none, or have one, or for which it is later or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    None,
    Any,
    Later,
    Earlier,
}

impl Condition {
    fn parse(option: &[u8]) -> Option<Self> {
        let conditions = [("NX", Self::None), ("XX", Self::Any), ("GT", Self::Later), ("LT", Self::Earlier)];
        conditions.into_iter().find(|(name, _)| is(option, name)).map(|(_, condition)| condition)
    }

    /// A field without a deadline lives longest.
    fn allows(self, present: Option<u64>, deadline: u64) -> bool {
        match self {
            Self::None => present.is_none(),
            Self::Any => present.is_some(),
            Self::Later => present.is_some_and(|present| deadline > present),
            Self::Earlier => present.is_none_or(|present| deadline < present),
        }
    }
}

/// The deadline, which may have passed.
fn deadline(state: &State, unit: Unit, amount: &[u8], command: &str) -> Result<u64, Refused> {
    let amount = number::integer(amount).ok_or_else(not_an_integer)?;
    if amount < 0 {
        return Err(Refused::new("ERR invalid expire time, must be >= 0"));
    }
    let moment = unit.moment(state, amount)?.filter(|moment| *moment <= LATEST);
    let moment = moment.and_then(|moment| u64::try_from(moment).ok());
    moment.ok_or_else(|| Refused(format!("ERR invalid expire time in '{command}' command")))
}

fn expire(
    unit: Unit,
    command: &str,
    state: &mut State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    /// What is told of a field whose deadline has changed, has not, or had passed.
    const SET: i64 = 1;
    const REFUSED: i64 = 0;
    const REMOVED: i64 = 2;

    let key = operands.required()?;
    state.find(key, Kind::Hash)?;
    let deadline = deadline(state, unit, operands.required()?, command)?;
    let condition = operands.clone().next().and_then(Condition::parse);
    if condition.is_some() {
        operands.next();
    }
    let names = names(operands, "ERR Parameter `numFields` should be greater than 0")?;
    afford_rewrites(state, key, names.clone())?;
    let (clock, now) = (state.space.clock, state.now());
    let told = state.change_hash(key, |tables| {
        let mut told = Vec::new();
        for name in names {
            let present = tables.fields(clock).get(name).map(|field| field.deadline);
            let is_allowed = |present| condition.is_none_or(|condition| condition.allows(present, deadline));
            told.push(match present {
                None => MISSING,
                Some(present) if !is_allowed(present) => REFUSED,
                Some(_) if deadline <= now => {
                    tables.remove_field(name, clock);
                    REMOVED
                }
                Some(_) => {
                    tables.set_field_deadline(name, Some(deadline), clock);
                    SET
                }
            });
        }
        told
    })?;
    if told.contains(&REMOVED) {
        state.happened(Class::Hash, "hdel", key);
        state.tell_if_gone(key);
    } else if told.contains(&SET) {
        state.happened(Class::Hash, "hexpire", key);
    }
    write_numbers(reply, &told);
    Ok(())
}

/// A field that gets another deadline is written anew, with its value.
fn afford_rewrites<'a>(state: &State, key: &[u8], names: impl Iterator<Item = &'a [u8]> + Clone) -> Outcome {
    expect(state, names.clone().count(), STEPS_OF_A_CHANGE)?;
    let fields = state.fields(key)?;
    state.afford_bytes(names.filter_map(|name| fields.get(name)).map(|field| field.value.len()).sum())
}

fn write_numbers(reply: &mut BytesMut, numbers: &[i64]) {
    write::array(reply, numbers.len());
    numbers.iter().for_each(|number| write::integer(reply, *number));
}

fn hexpire(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(Unit::Seconds, "hexpire", state, operands, reply)
}

fn hpexpire(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(Unit::Millis, "hpexpire", state, operands, reply)
}

fn hexpireat(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(Unit::SecondsSince1970, "hexpireat", state, operands, reply)
}

fn hpexpireat(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire(Unit::MillisSince1970, "hpexpireat", state, operands, reply)
}

const NOT_A_COUNT: &str = "ERR Number of fields must be a positive integer";

fn hpersist(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    /// What is told of a field whose deadline is gone, or which had none.
    const PERSISTED: i64 = 1;
    const HAD_NONE: i64 = -1;

    let key = operands.required()?;
    state.find(key, Kind::Hash)?;
    let names = names(operands, NOT_A_COUNT)?;
    afford_rewrites(state, key, names.clone())?;
    let clock = state.space.clock;
    let told = state.change_hash(key, |tables| {
        let mut told = Vec::new();
        for name in names {
            told.push(match tables.fields(clock).get(name).map(|field| field.deadline) {
                None => MISSING,
                Some(None) => HAD_NONE,
                Some(_) => {
                    tables.set_field_deadline(name, None, clock);
                    PERSISTED
                }
            });
        }
        told
    })?;
    if told.contains(&PERSISTED) {
        state.happened(Class::Hash, "hpersist", key);
    }
    write_numbers(reply, &told);
    Ok(())
}

/// Replies with what is made of the deadlines of fields; -1 without one, -2 without the field.
fn about(
    state: &State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    told: impl Fn(u64) -> u64,
) -> Outcome {
    let fields = state.fields(operands.required()?)?;
    let names = names(operands, NOT_A_COUNT)?;
    expect(state, names.clone().count(), STEPS_OF_A_SEARCH)?;
    write::array(reply, names.clone().count());
    for name in names {
        match fields.get(name).map(|field| field.deadline) {
            None => write::integer(reply, MISSING),
            Some(None) => write::integer(reply, -1),
            Some(Some(deadline)) => write::count(reply, told(deadline)),
        }
    }
    Ok(())
}

/// How long a field will be there: at least a millisecond, while it is.
fn left(state: &State, deadline: u64) -> u64 {
    deadline.saturating_sub(state.now()).max(1)
}

fn httl(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| left(state, deadline).div_ceil(1_000))
}

fn hpttl(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| left(state, deadline))
}

fn hexpiretime(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| deadline.div_ceil(1_000))
}

fn hpexpiretime(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| deadline)
}
