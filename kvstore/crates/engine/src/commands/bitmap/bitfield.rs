//! `BITFIELD` and `BITFIELD_RO`.

use super::bits::{offset, out_of_range};
use crate::commands::prelude::*;
use crate::spec::KeyFlags;
use crate::store::{CHUNK_BYTES, StringBuf};
use crate::types::BitField;

operations! {
    group = "bitmap";

    /// Gets, sets and increments integers of arbitrary width within a string.
    BITFIELD = writes(307, bitfield).named("bitfield", -2, Keys::ONE).deny_oom()
        .access_by_options(key::VARIABLE, bitfield_key_flags);
    /// Gets integers of arbitrary width within a string.
    BITFIELD_RO = reads(308, bitfield_ro).named("bitfield_ro", -2, Keys::ONE).fast();
}

/// Parses a type such as `u8`, and an offset: in bits or, after `#`, in multiples of the field's width.
fn parse_field(ctx: &Context<'_>, kind: &[u8], at: &[u8]) -> Outcome<BitField> {
    let (is_signed, width) = match kind {
        [b'i', width @ ..] => (true, width),
        [b'u', width @ ..] => (false, width),
        _ => (false, &[][..]),
    };
    let max = if is_signed { 64 } else { 63 };
    let bits = number::integer(width).filter(|bits| (1..=max).contains(bits)).ok_or_else(|| {
        invalid(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        )
    })?;
    let offset = match at {
        [b'#', index @ ..] => {
            let first = number::integer(index).and_then(|index| index.checked_mul(bits));
            number::digits(first.unwrap_or(-1), |at| offset(ctx, at))?
        }
        at => offset(ctx, at)?,
    };
    let field = BitField { is_signed, bits: bits as u32, offset };
    if field.end() > ctx.max_string_bytes() { Err(out_of_range()) } else { Ok(field) }
}

/// How to handle a value that does not fit the field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Overflow {
    /// Discard the high bits.
    #[default]
    Wrap,
    /// Clamp to the field's range.
    Saturate,
    /// Leave the field unchanged and reply with a null.
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn parse(ctx: &Context<'_>, operands: Operands<'_>) -> Outcome<Vec<(BitField, Step)>> {
    let operands: Vec<&[u8]> = operands.collect();
    let mut rest = &operands[..];
    let mut steps = Vec::new();
    let mut overflow = Overflow::default();
    while let [name, arguments @ ..] = rest {
        rest = match arguments {
            [kind, at, rest @ ..] if is(name, "GET") => {
                steps.push((parse_field(ctx, kind, at)?, Step::Get));
                rest
            }
            [kind, at, number, rest @ ..] if is(name, "SET") || is(name, "INCRBY") => {
                let field = parse_field(ctx, kind, at)?;
                let number = integer(number)?;
                let step = if is(name, "SET") { Step::Set } else { Step::Add };
                steps.push((field, step(number, overflow)));
                rest
            }
            [given, rest @ ..] if is(name, "OVERFLOW") => {
                let known = [("WRAP", Overflow::Wrap), ("SAT", Overflow::Saturate), ("FAIL", Overflow::Fail)];
                overflow = keyword(given, known).ok_or_else(|| invalid("Invalid OVERFLOW type specified"))?;
                rest
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    Ok(steps)
}

/// Executes the steps and writes a reply for each.
fn run(steps: &[(BitField, Step)], value: &mut StringBuf, reply: &mut BytesMut) {
    write::array(reply, steps.len());
    for (field, step) in steps {
        let old = field.get(value.view());
        let (wanted, overflow) = match *step {
            Step::Get => (old, Overflow::Wrap),
            Step::Set(number, overflow) if field.is_signed => (number.into(), overflow),
            Step::Set(number, overflow) => ((number as u64).into(), overflow),
            Step::Add(number, overflow) => (old + i128::from(number), overflow),
        };
        let new = match overflow {
            Overflow::Wrap => field.wrap(wanted),
            Overflow::Saturate | Overflow::Fail => field.saturate(wanted),
        };
        if overflow == Overflow::Fail && new != wanted {
            write::null(reply);
            continue;
        }
        if new != old {
            field.set(value, new);
        }
        // A field has at most 64 bits.
        write::integer(reply, if matches!(step, Step::Add(..)) { new } else { old } as i64);
    }
}

/// The string length that the written fields require, or `None` if no field is written.
fn written_bytes(steps: &[(BitField, Step)]) -> Option<usize> {
    let written = steps.iter().filter(|(_, step)| !matches!(step, Step::Get));
    written.map(|(field, _)| field.end()).max()
}

fn bitfield(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let steps = parse(ctx, operands)?;
    ctx.charge(cost::BITFIELD_OPERATION, steps.len());
    let present = ctx.string(key)?.unwrap_or_default();
    let Some(end) = written_bytes(&steps) else { return reply_fields(&steps, present, reply) };
    ctx.charge_string_offset(end);
    ctx.charge_string_write(present, end);
    let mut value = StringBuf::from(present);
    value.pad(end);
    run(&steps, &mut value, reply);
    let value = value.view();
    let is_changed = |(field, _): &(BitField, Step)| value.read(field.bytes()) != present.read(field.bytes());
    // An unchanged value keeps its revision.
    if value.len() != present.len() || steps.iter().any(is_changed) {
        // Each field after the first may lie in a different chunk.
        ctx.charge(cost::STRING_PASS, value.len().min((steps.len() - 1) * CHUNK_BYTES));
        ctx.put_string(key, value, ctx.get(key).and_then(Record::expires_at));
        ctx.notify(Classes::STRING, "setbit", key);
    }
    Ok(())
}

fn bitfield_ro(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let steps = parse(ctx, operands)?;
    ctx.charge(cost::BITFIELD_OPERATION, steps.len());
    if written_bytes(&steps).is_some() {
        return Err(invalid("BITFIELD_RO only supports the GET subcommand"));
    }
    reply_fields(&steps, ctx.string(key)?.unwrap_or_default(), reply)
}

/// Replies to steps that only read.
fn reply_fields(steps: &[(BitField, Step)], value: StringRef<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, steps.len());
    steps.iter().for_each(|(field, _)| write::integer(reply, field.get(value) as i64));
    Ok(())
}

/// `BITFIELD` needs write permission unless all its operations are `GET` or `OVERFLOW`.
fn bitfield_key_flags(args: &mut dyn Iterator<Item = &[u8]>) -> KeyFlags {
    let mut args = args.skip(2);
    while let Some(operation) = args.next() {
        let is_read = is(operation, "GET") && args.nth(1).is_some()
            || is(operation, "OVERFLOW") && args.next().is_some();
        if !is_read {
            return key::READ_AND_UPDATE;
        }
    }
    key::READ
}
