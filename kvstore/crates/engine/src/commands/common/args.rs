//! Parsing of arguments that several command families share.

use kvstore_resp::{is, number};

use crate::exec::Context;
use crate::spec::{CommandError, DATABASES, Operands, Outcome, invalid};
use crate::types::LongDouble;

pub(crate) fn integer(text: &[u8]) -> Outcome<i64> {
    number::integer(text).ok_or(CommandError::NotAnInteger)
}

/// An integer that fits `T`.
pub(crate) fn integer_in<T: TryFrom<i64>>(text: &[u8]) -> Option<T> {
    T::try_from(number::integer(text)?).ok()
}

/// Looks up `word` in `keywords`, ignoring case.
pub(crate) fn keyword<T, const N: usize>(word: &[u8], keywords: [(&str, T); N]) -> Option<T> {
    keywords.into_iter().find(|(name, _)| is(word, name)).map(|(_, value)| value)
}

/// Parses an integer of at least `min`, or fails with `message`.
pub(crate) fn at_least(min: usize, text: &[u8], message: &'static str) -> Outcome<usize> {
    let number = integer_in::<usize>(text);
    number.filter(|number| *number >= min).ok_or_else(|| invalid(message))
}

/// Parses an integer whose negation does not overflow.
pub(crate) fn negatable(text: &[u8]) -> Outcome<i64> {
    let count = integer(text)?;
    if count == i64::MIN {
        return Err(invalid(format!(
            "value is out of range, value must between {} and {}",
            -i64::MAX,
            i64::MAX
        )));
    }
    Ok(count)
}

/// Parses a database number, such as the argument of `SELECT`.
pub fn database_index(operand: &[u8]) -> Result<u8, CommandError> {
    let number = i32::try_from(integer(operand)?);
    existing_database(
        number
            .map_err(|_| invalid("value is out of range, value must between -2147483648 and 2147483647"))?,
    )
}

pub(crate) fn existing_database(number: i32) -> Outcome<u8> {
    let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    number.ok_or_else(|| invalid("DB index is out of range"))
}

/// Consumes leading operands that are among the `known` options, and returns them without duplicates.
pub(crate) fn take_options(operands: &mut Operands<'_>, known: &[&'static str]) -> Vec<&'static str> {
    let mut found = Vec::new();
    while let Some(next) = operands.clone().next()
        && let Some(option) = known.iter().find(|option| is(next, option))
    {
        operands.next();
        if !found.contains(option) {
            found.push(*option);
        }
    }
    found
}

/// Looks up a subcommand and checks its arity. An arity includes the subcommand; a negative one is a minimum.
pub(crate) fn subcommand(
    command: &str,
    known: &[(&'static str, isize)],
    operands: &Operands<'_>,
) -> Outcome<&'static str> {
    let name = operands.clone().required()?;
    let count = operands.clone().count();
    let Some((found, arity)) = known.iter().find(|(known, _)| is(name, known)) else {
        let name = String::from_utf8_lossy(name.get(..128).unwrap_or(name));
        return Err(invalid(format!("unknown subcommand '{name}'. Try {} HELP.", command.to_uppercase())));
    };
    if count == arity.unsigned_abs() || *arity < 0 && count > arity.unsigned_abs() {
        return Ok(found);
    }
    Err(CommandError::WrongArity(format!("{command}|{found}")))
}

/// The error for a known subcommand with invalid operands.
pub(crate) fn wrong_operands(command: &str, subcommand: &str) -> CommandError {
    invalid(format!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP."
    ))
}

/// Converts a timeout in seconds to milliseconds. 0 means no timeout.
pub(crate) fn parse_timeout(seconds: &[u8], now: u64) -> Outcome<u64> {
    let error = |reason: &str| invalid(format!("timeout is {reason}"));
    let seconds = LongDouble::parse(seconds).ok_or_else(|| error("not a float or out of range"))?;
    let millis = u64::try_from(seconds.thousandths())
        .map_err(|_| error(if seconds.thousandths() < 0 { "negative" } else { "out of range" }))?;
    // Redis requires the end time to fit an `i64`.
    if millis > (i64::MAX as u64).saturating_sub(now) {
        return Err(error("out of range"));
    }
    Ok(millis)
}

/// Validates the timeout of a blocking command. The server does the actual blocking.
pub(crate) fn check_timeout(ctx: &Context<'_>, seconds: &[u8]) -> Outcome {
    parse_timeout(seconds, ctx.clock()).map(drop)
}

/// Converts a limit of 0, which means unlimited, to `usize::MAX`.
pub(crate) const fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// Parses the optional count of a command that pops.
pub(crate) fn pop_count(text: &[u8]) -> Outcome<usize> {
    at_least(0, text, "value is out of range, must be positive")
}

/// Parses the arguments of `LMPOP` and `ZMPOP`: the keys, the end to pop from, and the count.
pub(crate) fn multi_pop<E>(
    mut operands: Operands<'_>,
    parse_end: fn(&[u8]) -> Outcome<E>,
) -> Outcome<(Vec<&[u8]>, E, usize)> {
    let keys = at_least(1, operands.required()?, "numkeys should be greater than 0")?;
    let keys = operands.by_ref().take(keys).collect();
    let end = parse_end(operands.next().ok_or(CommandError::Syntax)?)?;
    let mut count = None;
    while let Some(option) = operands.next() {
        let argument = operands.next().filter(|_| count.is_none() && is(option, "COUNT"));
        count = Some(at_least(1, argument.ok_or(CommandError::Syntax)?, "count should be greater than 0")?);
    }
    Ok((keys, end, count.unwrap_or(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_redis_reads_them() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("-0.0001", Ok(0)),
            ("1", Ok(1_000)),
            ("0.0001", Ok(1)),
            ("1.5", Ok(1_500)),
            ("0x10", Ok(16_000)),
            ("-1", Err("ERR timeout is negative")),
            ("-inf", Err("ERR timeout is negative")),
            ("inf", Err("ERR timeout is out of range")),
            ("9223372036854775.807", Err("ERR timeout is out of range")),
            ("nan", Err("ERR timeout is not a float or out of range")),
            ("", Err("ERR timeout is not a float or out of range")),
        ] {
            let found = parse_timeout(text.as_bytes(), 7).map_err(|error| error.to_string());
            assert_eq!(found, expected.map_err(String::from), "{text}");
        }
    }
}
