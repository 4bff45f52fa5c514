//! The `math` library. Functions whose results vary between platforms use the portable `libm` crate.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, library_error, wrong_argument},
    number,
    value::Value,
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("abs", |m, arguments| apply(m, arguments, f64::abs)),
    ("acos", |m, arguments| apply(m, arguments, libm::acos)),
    ("asin", |m, arguments| apply(m, arguments, libm::asin)),
    ("atan", |m, arguments| apply(m, arguments, libm::atan)),
    ("atan2", |m, arguments| apply_to_two(m, arguments, libm::atan2)),
    ("ceil", |m, arguments| apply(m, arguments, f64::ceil)),
    ("cos", |m, arguments| apply(m, arguments, libm::cos)),
    ("cosh", |m, arguments| apply(m, arguments, libm::cosh)),
    ("deg", |m, arguments| apply(m, arguments, |radians| radians / (std::f64::consts::PI / 180.0))),
    ("exp", |m, arguments| apply(m, arguments, libm::exp)),
    ("floor", |m, arguments| apply(m, arguments, f64::floor)),
    ("fmod", |m, arguments| apply_to_two(m, arguments, |left, right| left % right)),
    ("frexp", split_exponent),
    ("ldexp", |m, arguments| {
        apply_to_two(m, arguments, |value, power| libm::ldexp(value, number::to_integer(power) as i32))
    }),
    ("log", |m, arguments| apply(m, arguments, libm::log)),
    ("log10", |m, arguments| apply(m, arguments, libm::log10)),
    ("max", |m, arguments| extreme(m, arguments, |value, largest| value > largest)),
    ("min", |m, arguments| extreme(m, arguments, |value, smallest| value < smallest)),
    ("mod", |m, arguments| apply_to_two(m, arguments, |left, right| left % right)),
    ("modf", split_fraction),
    ("pow", |m, arguments| apply_to_two(m, arguments, libm::pow)),
    ("rad", |m, arguments| apply(m, arguments, |degrees| degrees * (std::f64::consts::PI / 180.0))),
    ("random", random),
    ("randomseed", seed_random),
    ("sin", |m, arguments| apply(m, arguments, libm::sin)),
    ("sinh", |m, arguments| apply(m, arguments, libm::sinh)),
    ("sqrt", |m, arguments| apply(m, arguments, f64::sqrt)),
    ("tan", |m, arguments| apply(m, arguments, libm::tan)),
    ("tanh", |m, arguments| apply(m, arguments, libm::tanh)),
];

pub(super) const CONSTANTS: &[(&str, Value)] =
    &[("huge", Value::Number(f64::INFINITY)), ("pi", Value::Number(std::f64::consts::PI))];

fn apply(m: &mut Machine<'_>, arguments: Arguments, function: impl Fn(f64) -> f64) -> Result<usize, Fault> {
    let value = check::number(m, arguments, 0)?;
    m.heap.budget.steps(2)?;
    m.give_number(function(value))
}

fn apply_to_two(
    m: &mut Machine<'_>,
    arguments: Arguments,
    function: impl Fn(f64, f64) -> f64,
) -> Result<usize, Fault> {
    // Check the second argument first, so that errors match what scripts see in Redis.
    let other = check::number(m, arguments, 1)?;
    let one = check::number(m, arguments, 0)?;
    m.heap.budget.steps(2)?;
    m.give_number(function(one, other))
}

/// Implements `min` and `max`. The first argument wins a tie.
fn extreme(
    m: &mut Machine<'_>,
    arguments: Arguments,
    is_better: impl Fn(f64, f64) -> bool,
) -> Result<usize, Fault> {
    let mut best = check::number(m, arguments, 0)?;
    for place in 1..arguments.count {
        let value = check::number(m, arguments, place)?;
        if is_better(value, best) {
            best = value;
        }
    }
    m.give_number(best)
}

fn split_exponent(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let (mantissa, exponent) = libm::frexp(check::number(m, arguments, 0)?);
    m.give_all([Value::Number(mantissa), Value::Number(f64::from(exponent))])
}

fn split_fraction(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let value = check::number(m, arguments, 0)?;
    let fraction = if value.is_infinite() { 0.0 } else { value - value.trunc() };
    m.give_all([Value::Number(value.trunc()), Value::Number(fraction.copysign(value))])
}

fn random(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let fraction = next_random(&mut m.options.random);
    let (least, most, last) = match arguments.count {
        0 => return m.give_number(fraction),
        1 => (1.0, check::number(m, arguments, 0)?.trunc(), 0),
        2 => (check::number(m, arguments, 0)?.trunc(), check::number(m, arguments, 1)?.trunc(), 1),
        _ => return Err(library_error(m, "wrong number of arguments")),
    };
    if least <= most {
        m.give_number((fraction * (most - least + 1.0)).floor() + least)
    } else {
        Err(wrong_argument(m, last, "interval is empty"))
    }
}

fn seed_random(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    m.options.random = number::to_integer(check::number(m, arguments, 0)?) as u64;
    Ok(0)
}

/// Returns the next number in `[0, 1)`, using `SplitMix64`.
fn next_random(state: &mut u64) -> f64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^= mixed >> 31;
    (mixed >> 11) as f64 / (1_u64 << 53) as f64
}
