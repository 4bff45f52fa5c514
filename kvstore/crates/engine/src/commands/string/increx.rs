//! `INCREX`: a counter with bounds and a TTL, as a rate limiter needs it.

use std::fmt::Display;

use crate::{commands::prelude::*, types::LongDouble};

operations! {
    group = "string";
    /// Increments a number within bounds, and changes its TTL. Returns the result and the increment applied.
    INCREX = writes(720, increx).named("increx", -2, Keys::ONE).deny_oom().fast().timed();
}

/// The arithmetic of `BYINT` or `BYFLOAT`.
trait Number: Copy + Default + Display {
    const RANGE: [Self; 2];
    const EVENT: &str;
    /// `what` names the number in the error.
    fn read(text: &[u8], what: &str) -> Outcome<Self>;
    /// An integer that has the order of the number.
    fn order(self) -> i128;
    fn sum(self, other: Self) -> Option<Self>;
    fn difference(self, other: Self) -> Option<Self>;
    fn write(self, reply: &mut BytesMut);
}

impl Number for i64 {
    const RANGE: [Self; 2] = [Self::MIN, Self::MAX];
    const EVENT: &str = "incrby";

    fn read(text: &[u8], what: &str) -> Outcome<Self> {
        number::integer(text).ok_or_else(|| invalid(format!("{what} is not an integer or out of range")))
    }

    fn order(self) -> i128 {
        self.into()
    }

    fn sum(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn difference(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn write(self, reply: &mut BytesMut) {
        write::integer(reply, self);
    }
}

impl Number for LongDouble {
    const RANGE: [Self; 2] = [Self::MAX.negated(), Self::MAX];
    const EVENT: &str = "incrbyfloat";

    fn read(text: &[u8], what: &str) -> Outcome<Self> {
        Self::parse(text).ok_or_else(|| invalid(format!("{what} is not a valid float")))
    }

    fn order(self) -> i128 {
        self.rank()
    }

    fn sum(self, other: Self) -> Option<Self> {
        self.plus(other)
    }

    fn difference(self, other: Self) -> Option<Self> {
        self.plus(other.negated())
    }

    fn write(self, reply: &mut BytesMut) {
        write::double_as(reply, &self.to_string());
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// `SATURATE`: a result beyond a bound becomes that bound. Otherwise the key stays unchanged.
    saturates: bool,
    /// `None` keeps the TTL.
    ttl: Option<TtlOption<'a>>,
    /// `ENX`
    keeps_existing_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(mut operands: Operands<'a>) -> Outcome<Self> {
        let mut found = Self::default();
        while let Some(option) = operands.next() {
            let mut argument = || operands.next().ok_or(CommandError::Syntax);
            match &option.to_ascii_uppercase()[..] {
                b"BYINT" if found.increment.is_none() => {
                    found.increment = Some(Increment::Integer(i64::read(argument()?, "Increment")?));
                }
                b"BYFLOAT" if found.increment.is_none() => {
                    let amount = LongDouble::read(argument()?, "Increment")?;
                    if !amount.is_finite() {
                        return Err(invalid("BYFLOAT increment cannot be Infinity"));
                    }
                    found.increment = Some(Increment::Float(amount));
                }
                b"LBOUND" if found.lower.is_none() => found.lower = Some(argument()?),
                b"UBOUND" if found.upper.is_none() => found.upper = Some(argument()?),
                b"SATURATE" if !found.saturates => found.saturates = true,
                b"ENX" if !found.keeps_existing_ttl && found.ttl != Some(TtlOption::Clear) => {
                    found.keeps_existing_ttl = true;
                }
                b"PERSIST" if found.ttl.is_none() && !found.keeps_existing_ttl => {
                    found.ttl = Some(TtlOption::Clear);
                }
                _ => {
                    let unit = TimeUnit::parse(option).filter(|_| found.ttl.is_none());
                    found.ttl = Some(TtlOption::Set(unit.ok_or(CommandError::Syntax)?, argument()?));
                }
            }
        }
        Ok(found)
    }

    fn bounds<N: Number>(&self) -> Outcome<[N; 2]> {
        let [min, max] = N::RANGE;
        let lower = self.lower.map_or(Ok(min), |text| N::read(text, "LBOUND"))?;
        let upper = self.upper.map_or(Ok(max), |text| N::read(text, "UBOUND"))?;
        if lower.order() > upper.order() {
            return Err(invalid("LBOUND can't be greater than UBOUND"));
        }
        Ok([lower, upper])
    }
}

fn increx(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let options = Options::parse(operands)?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(amount) => increment(ctx, key, amount, &options, reply),
        Increment::Float(amount) => increment(ctx, key, amount, &options, reply),
    }
}

fn increment<N: Number>(
    ctx: &mut Context<'_>,
    key: &[u8],
    amount: N,
    options: &Options<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let [lower, upper] = options.bounds::<N>()?;
    let zero = N::default();
    let new_expiry = match options.ttl {
        Some(TtlOption::Set(unit, amount)) => Some(unit.expires_at(ctx, amount, "increx")?),
        _ if options.keeps_existing_ttl => return Err(invalid("ENX flag requires an expiration")),
        _ => None,
    };
    let old =
        ctx.string(key)?.map_or(Ok(zero), |text| N::read(text.as_flat().unwrap_or_default(), "value"))?;
    old.sum(zero).ok_or_else(|| invalid("value cannot be Infinity"))?;
    write::array(reply, 2);
    let new = match old.sum(amount) {
        Some(sum) if (lower.order()..=upper.order()).contains(&sum.order()) => sum,
        _ if !options.saturates => {
            [old, zero].iter().for_each(|number| number.write(reply));
            return Ok(());
        }
        sum if sum.map_or(amount.order() < 0, |sum| sum.order() < lower.order()) => lower,
        _ => upper,
    };
    let applied = new.difference(old).ok_or_else(|| invalid("applied increment would overflow"))?;
    [new, applied].iter().for_each(|number| number.write(reply));

    let old_expiry = ctx.get(key).and_then(Record::expires_at);
    let new_expiry = new_expiry.filter(|_| !options.keeps_existing_ttl || old_expiry.is_none());
    if new_expiry.is_some_and(|time| ctx.has_passed(time)) {
        ctx.delete(key);
        return Ok(());
    }
    let persists = options.ttl == Some(TtlOption::Clear) && old_expiry.is_some();
    ctx.set_with_expiry(key, new.to_string().as_bytes(), new_expiry.or(old_expiry).filter(|_| !persists));
    ctx.notify(Classes::STRING, N::EVENT, key);
    if persists || new_expiry.is_some() {
        ctx.notify(Classes::GENERIC, if persists { "persist" } else { "expire" }, key);
    }
    Ok(())
}
