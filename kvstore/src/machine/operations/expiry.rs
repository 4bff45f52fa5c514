//! Commands that give keys a deadline, or tell of it.

use bytes::BytesMut;

use super::{
    super::{Kind, Level, Record, Refused, State, codec::Operands, events::Class},
    Flags, Keys, Operation, Outcome, not_an_integer, ok, reads, syntax_error, write_string, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Removes a key after some seconds.
    EXPIRE = writes(262, expire).named("expire", -3, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Removes a key at a time in seconds since 1970.
    EXPIREAT = writes(264, expireat).named("expireat", -3, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Returns when a key is removed, in seconds since 1970.
    EXPIRETIME = reads(272, expiretime).named("expiretime", 2, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Returns the value of a key, and sets when it is removed.
    GETEX = writes(269, getex).named("getex", -2, Keys::ONE).flags(Flags::FAST).timed();
    /// Has a key stay for ever.
    PERSIST = writes(266, persist).named("persist", 2, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Removes a key after some milliseconds.
    PEXPIRE = writes(263, pexpire).named("pexpire", -3, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Removes a key at a time in milliseconds since 1970.
    PEXPIREAT = writes(265, pexpireat).named("pexpireat", -3, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Returns when a key is removed, in milliseconds since 1970.
    PEXPIRETIME = reads(273, pexpiretime).named("pexpiretime", 2, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Sets a key for some milliseconds.
    PSETEX = writes(268, psetex).named("psetex", 4, Keys::ONE).stores().timed();
    /// Returns how many milliseconds a key will stay.
    PTTL = reads(271, pttl).named("pttl", 2, Keys::ONE).group("generic").flags(Flags::FAST).timed();
    /// Sets a key for some seconds.
    SETEX = writes(267, setex).named("setex", 4, Keys::ONE).stores().timed();
    /// Returns how many seconds a key will stay.
    TTL = reads(270, ttl).named("ttl", 2, Keys::ONE).group("generic").flags(Flags::FAST).timed();
}

/// In what a time is told, and from when it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
    SecondsSince1970,
    MillisSince1970,
}

impl Unit {
    fn parse(option: &[u8]) -> Option<Self> {
        let units = [
            ("EX", Self::Seconds),
            ("PX", Self::Millis),
            ("EXAT", Self::SecondsSince1970),
            ("PXAT", Self::MillisSince1970),
        ];
        units.into_iter().find(|(name, _)| is(option, name)).map(|(_, unit)| unit)
    }

    /// The moment in milliseconds since 1970, which may be long ago; `None` if there is none.
    pub(super) fn moment(self, state: &State, amount: i64) -> Result<Option<i64>, Refused> {
        let millis = match self {
            Self::Seconds | Self::SecondsSince1970 => amount.checked_mul(1_000),
            Self::Millis | Self::MillisSince1970 => Some(amount),
        };
        let from = match self {
            Self::Seconds | Self::Millis => i64::try_from(state.time()?).unwrap_or(i64::MAX),
            Self::SecondsSince1970 | Self::MillisSince1970 => 0,
        };
        Ok(millis.and_then(|millis| millis.checked_add(from)))
    }

    /// The deadline of a value that is stored: this must not be long ago by its own account.
    pub(super) fn deadline(self, state: &State, amount: &[u8], command: &str) -> Result<u64, Refused> {
        let amount = number::integer(amount).ok_or_else(not_an_integer)?;
        let moment = if amount > 0 { self.moment(state, amount)? } else { None };
        moment.and_then(|moment| u64::try_from(moment).ok()).ok_or_else(|| invalid(command))
    }
}

fn invalid(command: &str) -> Refused {
    Refused(format!("ERR invalid expire time in '{command}' command"))
}

/// What becomes of a key's deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime<'a> {
    /// There is none any more.
    Ends,
    /// It stays.
    Stays,
    /// It is another one.
    Is(Unit, &'a [u8]),
}

impl<'a> Lifetime<'a> {
    /// What becomes of it with this option too, `KEEPTTL` or one of those that give a key a deadline; there can be one only.
    pub(super) fn with(
        self,
        state: &State,
        option: &[u8],
        operands: &mut Operands<'a>,
    ) -> Result<Self, Refused> {
        let unit = Unit::parse(option);
        let is_kept = is(option, "KEEPTTL");
        if state.level == Level::FIRST && (is_kept || unit.is_some()) {
            return Err(Refused::new("ERR keys that expire are not supported by this version"));
        }
        if is_kept && !matches!(self, Self::Is(..)) {
            return Ok(Self::Stays);
        }
        let unit = unit.ok_or_else(syntax_error)?;
        let is_free = match self {
            Self::Ends => true,
            Self::Stays => false,
            Self::Is(other, _) => other == unit,
        };
        let amount = operands.next().filter(|_| is_free).ok_or_else(syntax_error)?;
        Ok(Self::Is(unit, amount))
    }
}

fn set_for(
    unit: Unit,
    command: &str,
    state: &mut State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let (key, amount, value) = (operands.required()?, operands.required()?, operands.required()?);
    let deadline = unit.deadline(state, amount, command)?;
    state.space.set_until(key, value, Some(deadline));
    state.happened(Class::String, "set", key);
    state.happened(Class::Generic, "expire", key);
    ok(reply)
}

fn setex(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    set_for(Unit::Seconds, "setex", state, operands, reply)
}

fn psetex(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    set_for(Unit::Millis, "psetex", state, operands, reply)
}

fn getex(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (mut lifetime, mut persist) = (Lifetime::Ends, false);
    while let Some(option) = operands.next() {
        if is(option, "PERSIST") && lifetime == Lifetime::Ends {
            persist = true;
        } else if persist || is(option, "KEEPTTL") {
            return Err(syntax_error());
        } else {
            lifetime = lifetime.with(state, option, &mut operands)?;
        }
    }
    let Some(record) = state.find(key, Kind::String)?.cloned() else {
        write::null(reply);
        return Ok(());
    };
    if let Lifetime::Is(unit, amount) = lifetime {
        let deadline = unit.deadline(state, amount, "getex")?;
        end_at(state, key, deadline);
    } else if persist && record.deadline().is_some() {
        state.set_deadline(key, None);
        state.happened(Class::Generic, "persist", key);
    }
    write_string(reply, Some(record.value()));
    Ok(())
}

/// Under which conditions a key gets another deadline.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    if_none: bool,
    if_any: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(operands: Operands<'_>) -> Result<Self, Refused> {
        let mut found = Self::default();
        for option in operands {
            let condition = [
                ("NX", &mut found.if_none),
                ("XX", &mut found.if_any),
                ("GT", &mut found.if_later),
                ("LT", &mut found.if_earlier),
            ];
            let condition = condition.into_iter().find(|(name, _)| is(option, name));
            let (_, is_set) = condition.ok_or_else(|| {
                Refused(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)))
            })?;
            *is_set = true;
        }
        if found.if_none && (found.if_any || found.if_later || found.if_earlier) {
            return Err(Refused::new("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if found.if_later && found.if_earlier {
            return Err(Refused::new("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(found)
    }

    /// A key without a deadline lives longest.
    fn allow(self, present: Option<u64>, moment: i64) -> bool {
        let present = present.map(|present| i64::try_from(present).unwrap_or(i64::MAX));
        !(self.if_none && present.is_some()
            || self.if_any && present.is_none()
            || self.if_later && present.is_none_or(|present| moment <= present)
            || self.if_earlier && present.is_some_and(|present| moment >= present))
    }
}

/// Gives a key a deadline; if that is over, the key is gone at once.
fn end_at(state: &mut State, key: &[u8], deadline: u64) {
    if deadline > state.now() {
        state.set_deadline(key, Some(deadline));
        state.happened(Class::Generic, "expire", key);
    } else {
        state.space.remove(key);
        state.happened(Class::Generic, "del", key);
    }
}

fn expire_in(
    unit: Unit,
    command: &str,
    state: &mut State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let (key, amount) = (operands.required()?, operands.required()?);
    let conditions = Conditions::parse(operands)?;
    let amount = number::integer(amount).ok_or_else(not_an_integer)?;
    let moment = unit.moment(state, amount)?.ok_or_else(|| invalid(command))?;
    let record = state.space.get(key);
    let allowed = record.is_some_and(|record| conditions.allow(record.deadline(), moment));
    if allowed {
        end_at(state, key, u64::try_from(moment).unwrap_or_default());
    }
    write::integer(reply, i64::from(allowed));
    Ok(())
}

fn expire(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(Unit::Seconds, "expire", state, operands, reply)
}

fn pexpire(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(Unit::Millis, "pexpire", state, operands, reply)
}

fn expireat(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(Unit::SecondsSince1970, "expireat", state, operands, reply)
}

fn pexpireat(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    expire_in(Unit::MillisSince1970, "pexpireat", state, operands, reply)
}

fn persist(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let has_deadline = state.space.get(key).is_some_and(|record| record.deadline().is_some());
    if has_deadline {
        state.set_deadline(key, None);
        state.happened(Class::Generic, "persist", key);
    }
    write::integer(reply, i64::from(has_deadline));
    Ok(())
}

/// Replies with what is made of a key's deadline; -1 without one, -2 without the key.
fn about(
    state: &State,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    told: impl FnOnce(u64) -> u64,
) -> Outcome {
    match state.space.get(operands.required()?).map(Record::deadline) {
        None => write::integer(reply, -2),
        Some(None) => write::integer(reply, -1),
        Some(Some(deadline)) => write::count(reply, told(deadline)),
    }
    Ok(())
}

fn in_seconds(millis: u64) -> u64 {
    millis.saturating_add(500) / 1_000
}

/// How long a key will be there: at least a millisecond, while it is.
fn left(state: &State, deadline: u64) -> u64 {
    deadline.saturating_sub(state.now()).max(1)
}

fn ttl(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| in_seconds(left(state, deadline)))
}

fn pttl(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| left(state, deadline))
}

fn expiretime(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, in_seconds)
}

fn pexpiretime(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    about(state, operands, reply, |deadline| deadline)
}
