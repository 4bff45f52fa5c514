//! `string.format`, which follows C's `printf`.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, library_error, wrong_argument},
    number,
    value::Value,
};

/// The flags, width and precision of a conversion such as `%-5.2f`.
#[derive(Debug, Default)]
struct Form {
    left: bool,
    plus: bool,
    blank: bool,
    alternative: bool,
    zeros: bool,
    width: usize,
    precision: Option<usize>,
}

impl Form {
    /// Parses the text between `%` and the conversion specifier. Also returns its length.
    fn read(text: &[u8]) -> Result<(Self, usize), &'static str> {
        let mut form = Self::default();
        let flags = text.iter().take_while(|byte| b"-+ #0".contains(byte)).count();
        if flags > 5 {
            return Err("invalid format (repeated flags)");
        }
        for flag in &text[..flags] {
            match flag {
                b'-' => form.left = true,
                b'+' => form.plus = true,
                b' ' => form.blank = true,
                b'#' => form.alternative = true,
                _ => form.zeros = true,
            }
        }
        let (width, mut at) = digits(text, flags)?;
        form.width = width;
        if text.get(at) == Some(&b'.') {
            let precision;
            (precision, at) = digits(text, at + 1)?;
            form.precision = Some(precision);
        }
        Ok((form, at))
    }

    /// Appends `text`, padded to the field width with spaces.
    fn pad(&self, out: &mut Vec<u8>, text: &[u8]) {
        let missing = self.width.saturating_sub(text.len());
        let (before, behind) = if self.left { (0, missing) } else { (missing, 0) };
        out.extend(std::iter::repeat_n(b' ', before));
        out.extend_from_slice(text);
        out.extend(std::iter::repeat_n(b' ', behind));
    }

    /// Appends a sign and digits, with any zero padding between them.
    fn pad_number(&self, out: &mut Vec<u8>, sign: &str, digits: &str, may_have_zeros: bool) {
        let zeros = if self.zeros && !self.left && may_have_zeros {
            self.width.saturating_sub(sign.len() + digits.len())
        } else {
            0
        };
        self.pad(out, format!("{sign}{}{digits}", "0".repeat(zeros)).as_bytes());
    }

    const fn sign(&self, negative: bool) -> &'static str {
        match (negative, self.plus, self.blank) {
            (true, ..) => "-",
            (_, true, _) => "+",
            (_, _, true) => " ",
            _ => "",
        }
    }

    fn integer(&self, out: &mut Vec<u8>, conversion: u8, value: f64) {
        let signed = matches!(conversion, b'd' | b'i');
        let magnitude =
            if signed { number::to_integer(value).unsigned_abs() } else { number::to_unsigned(value) };
        let digits = match conversion {
            b'x' => format!("{magnitude:x}"),
            b'X' => format!("{magnitude:X}"),
            b'o' => format!("{magnitude:o}"),
            _ => magnitude.to_string(),
        };
        let digits = match self.precision {
            Some(0) if magnitude == 0 => String::new(),
            precision => format!("{digits:0>width$}", width = precision.unwrap_or(0)),
        };
        let prefix = match conversion {
            _ if signed => self.sign(number::to_integer(value) < 0),
            b'x' if self.alternative && magnitude != 0 => "0x",
            b'X' if self.alternative && magnitude != 0 => "0X",
            b'o' if self.alternative && !digits.starts_with('0') => "0",
            _ => "",
        };
        self.pad_number(out, prefix, &digits, self.precision.is_none());
    }

    fn real(&self, out: &mut Vec<u8>, conversion: u8, value: f64) {
        let magnitude = value.abs();
        let precision = self.precision.unwrap_or(6);
        let mut digits = match (number::not_finite(magnitude), conversion.to_ascii_lowercase()) {
            (Some(text), _) => text.to_owned(),
            (_, b'e') => number::scientific(magnitude, precision),
            (_, b'g') => number::general(magnitude, precision, self.alternative),
            _ => format!("{magnitude:.precision$}"),
        };
        if self.alternative && magnitude.is_finite() && !digits.contains('.') {
            digits.insert(digits.find('e').unwrap_or(digits.len()), '.');
        }
        if conversion.is_ascii_uppercase() {
            digits.make_ascii_uppercase();
        }
        let negative = value.is_sign_negative() && !value.is_nan();
        self.pad_number(out, self.sign(negative), &digits, magnitude.is_finite());
    }
}

/// Parses at most two digits. Returns their value and the offset after them.
fn digits(text: &[u8], from: usize) -> Result<(usize, usize), &'static str> {
    let digits = text[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits > 2 {
        return Err("invalid format (width or precision too long)");
    }
    let value = text[from..from + digits].iter().fold(0, |value, byte| value * 10 + usize::from(byte - b'0'));
    Ok((value, from + digits))
}

/// Implements `%q`: appends `text` as a Lua string literal.
fn quote(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => out.extend([b'\\', *byte]),
            b'\r' => out.extend_from_slice(b"\\r"),
            0 => out.extend_from_slice(b"\\000"),
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}

pub(super) fn format(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let template = check::text(m, arguments, 0)?;
    let mut out = Vec::new();
    let mut at = 0;
    let mut place = 0;
    while at < template.len() {
        let rest = &m.heap.strings.get(template)[at..];
        let literal = rest.iter().position(|byte| *byte == b'%').unwrap_or(rest.len());
        out.extend_from_slice(&rest[..literal]);
        at += literal + 1;
        let form = match rest.get(literal + 1..) {
            None => {
                m.heap.budget.bytes(literal)?;
                break;
            }
            Some([b'%', ..]) => {
                out.push(b'%');
                at += 1;
                m.heap.budget.bytes(literal + 1)?;
                continue;
            }
            Some(form) => {
                Form::read(form).map(|(read, len)| (read, len, form.get(len).copied().unwrap_or(0)))
            }
        };
        let (form, len, conversion) = form.map_err(|why| library_error(m, why))?;
        at += len + 1;
        place += 1;
        if place >= arguments.count {
            return Err(wrong_argument(m, place, "no value"));
        }
        let written = out.len();
        write(m, &mut out, &form, conversion, arguments, place)?;
        m.heap.budget.bytes(literal + out.len() - written)?;
        m.heap.budget.steps(10)?;
    }
    let text = m.heap.strings.add(&out);
    m.give(Value::String(text))
}

/// Formats one argument.
fn write(
    m: &mut Machine<'_>,
    out: &mut Vec<u8>,
    form: &Form,
    conversion: u8,
    arguments: Arguments,
    place: usize,
) -> Result<(), Fault> {
    match conversion {
        b'd' | b'i' | b'u' | b'x' | b'X' | b'o' => {
            form.integer(out, conversion, check::number(m, arguments, place)?);
        }
        b'e' | b'E' | b'f' | b'g' | b'G' => {
            let number = check::number(m, arguments, place)?;
            let written = out.len();
            form.real(out, conversion, number);
            // Formatting takes about 20 ns per digit.
            m.heap.budget.steps(20 + 3 * (out.len() - written) + 5 * form.precision.unwrap_or(0))?;
        }
        b'c' => {
            let code = check::integer(m, arguments, place)? as u8;
            form.pad(out, &[code]);
        }
        b's' | b'q' => {
            let text = check::text(m, arguments, place)?;
            m.heap.budget.charge_scan(text.len() * 2)?;
            if conversion == b'q' {
                // An escape sequence has up to four bytes.
                m.heap.budget.memory.check(4 * text.len())?;
                quote(out, m.heap.strings.get(text));
            } else {
                let shown = text.slice(0, form.precision.unwrap_or(usize::MAX));
                m.heap.budget.memory.check(shown.len())?;
                form.pad(out, m.heap.strings.get(shown));
            }
        }
        other => {
            let option = if other == 0 { String::new() } else { char::from(other).to_string() };
            return Err(library_error(m, &format!("invalid option '%{option}' to 'format'")));
        }
    }
    Ok(())
}
