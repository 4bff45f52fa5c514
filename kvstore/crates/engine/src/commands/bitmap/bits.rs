//! Commands on single bits and on ranges of bits.

use std::ops::Range;

use crate::commands::prelude::*;
use crate::types::{Bitwise, count_ones, first_bit, is_set, mask};

operations! {
    group = "bitmap";

    /// Counts the set bits in a string, or in a range of it.
    BITCOUNT = reads(302, bitcount).named("bitcount", -2, Keys::ONE);
    /// Stores a bitwise combination of strings.
    BITOP = writes(303, bitop).named("bitop", -4, Keys::between(2, -1, 1)).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
    /// Returns the offset of the first set or clear bit.
    BITPOS = reads(304, bitpos).named("bitpos", -3, Keys::ONE);
    /// Returns the bit at an offset.
    GETBIT = reads(305, getbit).named("getbit", 3, Keys::ONE).fast();
    /// Sets or clears a bit and returns its previous value.
    SETBIT = writes(306, setbit).named("setbit", 4, Keys::ONE).deny_oom();
}

/// The maximum total size of the sources of `BITOP` before cluster version 4.
const MAX_READ_BYTES: usize = 256 << 20;

/// Parses a bit offset, which must lie within a string of the maximum size.
pub(super) fn offset(ctx: &Context<'_>, text: &[u8]) -> Outcome<usize> {
    let offset = integer_in::<usize>(text);
    offset.filter(|offset| offset / 8 < ctx.max_string_bytes()).ok_or_else(out_of_range)
}

pub(super) fn out_of_range() -> CommandError {
    invalid("bit offset is not an integer or out of range")
}

fn getbit(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let offset = offset(ctx, operands.required()?)?;
    let value = ctx.string(key)?.unwrap_or_default();
    reply_integer(reply, is_set(value, offset))
}

fn setbit(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let offset = offset(ctx, operands.required()?)?;
    let bit = keyword(operands.required()?, [("0", false), ("1", true)]);
    let bit = bit.ok_or_else(|| invalid("bit is not an integer or out of range"))?;
    let value = ctx.string(key)?.unwrap_or_default();
    let byte = value.byte(offset / 8);
    let was = is_set(value, offset);
    // An unchanged value keeps its revision.
    if byte.is_none() || was != bit {
        let byte = byte.unwrap_or_default();
        let byte = if bit { byte | mask(offset) } else { byte & !mask(offset) };
        ctx.charge_string_offset(offset / 8);
        ctx.charge_string_write(value, offset / 8 + 1);
        ctx.keyspace_mut().overwrite(key, offset / 8, &[byte]);
        ctx.notify(Classes::STRING, "setbit", key);
    }
    reply_integer(reply, was)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn parse(option: Option<&[u8]>) -> Outcome<Self> {
        keyword(option.unwrap_or(b"BYTE"), [("BYTE", Self::Byte), ("BIT", Self::Bit)])
            .ok_or(CommandError::Syntax)
    }

    /// The bit offsets of the inclusive range `first..=last`, clamped to the string. Negative positions count
    /// from the end.
    fn bits(self, bytes: usize, first: i64, last: i64) -> Range<usize> {
        let unit_bits = if self == Self::Byte { 8 } else { 1 };
        let len = (bytes * 8 / unit_bits) as i64;
        let from_start =
            |position: i64| if position < 0 { position.saturating_add(len).max(0) } else { position };
        let first = from_start(first).min(len);
        let end = from_start(last).min(len - 1) + 1;
        first as usize * unit_bits..end.max(first) as usize * unit_bits
    }
}

fn bitcount(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let value = ctx.string(operands.required()?)?.unwrap_or_default();
    let bits = match operands.clone().count() {
        0 => 0..value.len() * 8,
        2 | 3 => {
            let first = integer(operands.required()?)?;
            let last = integer(operands.required()?)?;
            let unit = Unit::parse(operands.next())?;
            // Redis checks this before it clamps the range.
            if first < 0 && last < 0 && first > last { 0..0 } else { unit.bits(value.len(), first, last) }
        }
        _ => return Err(CommandError::Syntax),
    };
    ctx.try_charge(cost::STRING_PASS, bits.len() / 8)?;
    reply_count(reply, count_ones(value, &bits))
}

fn bitpos(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let wanted = match integer(operands.required()?)? {
        0 => false,
        1 => true,
        _ => return Err(invalid("The bit argument must be 1 or 0.")),
    };
    if operands.clone().count() > 3 {
        return Err(CommandError::Syntax);
    }
    let first = operands.next().map(integer).transpose()?;
    let last = operands.next();
    let unit = Unit::parse(operands.next())?;
    let last = last.map(integer).transpose()?;
    let Some(value) = ctx.string(key)? else {
        // A missing key counts as all zeros.
        return reply_integer(reply, if wanted { -1 } else { 0 });
    };
    let bits = unit.bits(value.len(), first.unwrap_or(0), last.unwrap_or(-1));
    let found = first_bit(value, &bits, wanted);
    ctx.charge(cost::STRING_PASS, (found.unwrap_or(bits.end) - bits.start) / 8);
    let found = found.map(|offset| offset as i64);
    // Without an explicit end, the string counts as padded with zeros.
    let zeros_follow = !wanted && last.is_none() && !bits.is_empty();
    reply_integer(reply, found.unwrap_or(if zeros_follow { bits.end as i64 } else { -1 }))
}

fn bitop(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let name = operands.required()?;
    let destination = operands.required()?;
    let known = [("AND", Bitwise::And), ("OR", Bitwise::Or), ("XOR", Bitwise::Xor), ("NOT", Bitwise::Not)];
    let newer = [
        ("DIFF", Bitwise::Diff),
        ("DIFF1", Bitwise::Diff1),
        ("ANDOR", Bitwise::AndOr),
        ("ONE", Bitwise::One),
    ];
    let newer = keyword(name, newer).filter(|_| ctx.behavior().has_redis_8_options);
    let operation = keyword(name, known).or(newer).ok_or(CommandError::Syntax)?;
    if operation.singles_out_first() && operands.clone().count() < 2 {
        let name = name.to_ascii_uppercase();
        return Err(invalid(format!(
            "BITOP {} must be called with at least two source keys.",
            name.escape_ascii()
        )));
    }
    if operation == Bitwise::Not && operands.clone().count() > 1 {
        return Err(invalid("BITOP NOT must be called with a single source key."));
    }
    operands.clone().required()?;
    let sources = operands.map(|key| ctx.string(key).map(Option::unwrap_or_default));
    let sources = sources.collect::<Outcome<Vec<_>>>()?;
    let read_bytes: usize = sources.iter().map(|source| source.len()).sum();
    if ctx.behavior().has_chunked_strings {
        ctx.try_charge(cost::BITOP_BYTES, read_bytes)?;
        // The result is hashed and stored.
        ctx.charge(cost::STRING_BYTES, sources.iter().map(|source| source.len()).max().unwrap_or_default());
    } else if read_bytes > MAX_READ_BYTES {
        return Err(invalid(format!(
            "the values have {read_bytes} bytes, BITOP may read {MAX_READ_BYTES}; name fewer keys at once"
        )));
    } else {
        ctx.charge(cost::BITOP_BYTES, read_bytes);
    }
    let result = operation.apply(sources);
    if result.view().is_empty() {
        ctx.delete(destination);
    } else {
        ctx.put_string(destination, result.view(), None);
        ctx.notify(Classes::STRING, "set", destination);
    }
    reply_count(reply, result.view().len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec,
        op::EXEC,
        testing::{context, execute, new_store, run},
    };

    #[test]
    fn shorter_sources_count_as_padded_with_zeros() {
        let mut store = new_store();
        store.space.set(b"long", b"\xf0\xff\x0f");
        store.space.set(b"short", b"\xff");
        let mut result = |name: &str, keys: &[&str]| {
            run(&mut store, BITOP, &[&[name, "to"], keys].concat());
            store.space.get(b"to").unwrap().value().to_vec()
        };
        assert_eq!(result("AND", &["long", "short", "long"]), b"\xf0\0\0");
        assert_eq!(result("OR", &["short", "missing", "long"]), b"\xff\xff\x0f");
        assert_eq!(result("XOR", &["short", "long", "missing"]), b"\x0f\xff\x0f");
        assert_eq!(result("AND", &["missing", "long"]), b"\0\0\0");
        assert_eq!(result("NOT", &["long"]), b"\x0f\0\xf0");
    }

    #[test]
    fn a_short_transaction_cannot_fill_the_memory() {
        let mut store = new_store();
        let set = |key: u8| codec::encoded(0, SETBIT.code, [&[key][..], b"134217727", b"1"]);
        let commands: Vec<_> = (0..100).map(set).collect();
        let operands = [&b"0"[..]].into_iter().chain(commands.iter().map(|command| &command[..]));
        let mut ctx = context(&mut store);
        ctx.charge(cost::SCRIPT_STEPS, (ctx.budget() as usize - 400_000) * 4);
        let error = execute(&mut ctx, EXEC, &operands.collect::<Vec<_>>()).unwrap_err().to_string();
        assert!(error.contains("takes too long; nothing of it has happened"), "{error}");
        assert!(store.space.is_empty());
    }
}
