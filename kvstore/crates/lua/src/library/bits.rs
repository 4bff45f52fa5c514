//! The `bit` library: 32-bit bitwise operations.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("arshift", |m, arguments| shift(m, arguments, |bits, by| bits >> by)),
    ("band", |m, arguments| combine(m, arguments, |all, bits| all & bits)),
    ("bnot", |m, arguments| change(m, arguments, |bits| !bits)),
    ("bor", |m, arguments| combine(m, arguments, |all, bits| all | bits)),
    ("bswap", |m, arguments| change(m, arguments, i32::swap_bytes)),
    ("bxor", |m, arguments| combine(m, arguments, |all, bits| all ^ bits)),
    ("lshift", |m, arguments| shift(m, arguments, |bits, by| bits << by)),
    ("rol", |m, arguments| shift(m, arguments, i32::rotate_left)),
    ("ror", |m, arguments| shift(m, arguments, i32::rotate_right)),
    ("rshift", |m, arguments| shift(m, arguments, |bits, by| (bits as u32 >> by) as i32)),
    ("tobit", |m, arguments| change(m, arguments, |bits| bits)),
    ("tohex", to_hex),
];

/// The low 32 bits of a numeric argument. Adding `SHIFT` (2^52 + 2^51) aligns the integer part with the low
/// bits of the mantissa. Numbers too large for this yield whatever bits end up there.
fn bits(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<i32, Fault> {
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    Ok(crate::number::bits(check::number(m, arguments, place)? + SHIFT) as i32)
}

fn change(m: &mut Machine<'_>, arguments: Arguments, function: impl Fn(i32) -> i32) -> Result<usize, Fault> {
    let bits = bits(m, arguments, 0)?;
    m.give_number(f64::from(function(bits)))
}

fn combine(
    m: &mut Machine<'_>,
    arguments: Arguments,
    function: impl Fn(i32, i32) -> i32,
) -> Result<usize, Fault> {
    let mut all = bits(m, arguments, 0)?;
    for place in 1..arguments.count {
        all = function(all, bits(m, arguments, place)?);
    }
    m.give_number(f64::from(all))
}

fn shift(
    m: &mut Machine<'_>,
    arguments: Arguments,
    function: impl Fn(i32, u32) -> i32,
) -> Result<usize, Fault> {
    let shifted = bits(m, arguments, 0)?;
    let by = bits(m, arguments, 1)?;
    m.give_number(f64::from(function(shifted, by as u32 & 31)))
}

/// Formats up to eight hexadecimal digits. A negative digit count selects uppercase.
fn to_hex(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let value = bits(m, arguments, 0)?;
    let wanted = if arguments.count > 1 { bits(m, arguments, 1)? } else { 8 };
    let digits = if wanted < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let kept = wanted.unsigned_abs().min(8) as usize;
    m.give_string(&digits.as_bytes()[8 - kept..])
}
