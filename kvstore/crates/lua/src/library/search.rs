//! `string.find`, `match`, `gmatch` and `gsub`.

use super::{
    check::{self, offset},
    pattern::{Capture, Failure, Matcher},
};
use crate::{
    budget::Budget,
    fault::Fault,
    machine::{Arguments, Callable, Machine, calls, library_error, operators, wrong_argument},
    value::{Text, Value},
};

/// The range of a match, and its captures.
struct Found {
    from: usize,
    to: usize,
    captures: Vec<Capture>,
}

pub(super) fn find(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let (text, pattern) = (check::text(m, arguments, 0)?, check::text(m, arguments, 1)?);
    let from = start(m, arguments, text)?;
    let bytes = m.heap.strings.get(pattern);
    let is_plain =
        m.argument(arguments, 3).is_true() || !bytes.iter().any(|byte| b"^$*+?.([%-".contains(byte));
    if !is_plain {
        let Some(found) = search(m, text, pattern, from, true)? else { return m.give(Value::Nil) };
        m.push(Value::Number((found.from + 1) as f64));
        m.push(Value::Number(found.to as f64));
        return Ok(push_captures(m, text, &found, false)? + 2);
    }
    let strings = &m.heap.strings;
    let budget = &mut m.heap.budget;
    match find_plain(strings.get(text), strings.get(pattern), from, budget)? {
        Some(at) => m.give_all([Value::Number((at + 1) as f64), Value::Number((at + pattern.len()) as f64)]),
        None => m.give(Value::Nil),
    }
}

pub(super) fn first_match(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let (text, pattern) = (check::text(m, arguments, 0)?, check::text(m, arguments, 1)?);
    let from = start(m, arguments, text)?;
    match search(m, text, pattern, from, true)? {
        Some(found) => push_captures(m, text, &found, true),
        None => m.give(Value::Nil),
    }
}

/// The offset at which a search starts, taken from the third argument.
fn start(m: &mut Machine<'_>, arguments: Arguments, text: Text) -> Result<usize, Fault> {
    let place = check::optional_integer(m, arguments, 2, 1)?;
    Ok((offset(place, text.len()).max(0) as usize).min(text.len()))
}

/// Finds the first literal occurrence of `wanted` at or after `from`.
fn find_plain(text: &[u8], wanted: &[u8], from: usize, budget: &mut Budget) -> Result<Option<usize>, Fault> {
    let Some((first, others)) = wanted.split_first() else { return Ok(Some(from)) };
    let mut at = from;
    while let Some(skipped) = text[at..].iter().position(|byte| byte == first) {
        at += skipped;
        let rest = &text[at + 1..];
        budget
            .steps(1 + skipped / 16 + if rest.first() == others.first() { others.len() / 32 } else { 0 })?;
        if rest.starts_with(others) {
            return Ok(Some(at));
        }
        at += 1;
    }
    budget.charge_scan(text.len() - at)?;
    Ok(None)
}

/// Finds the first match at or after `from`. If `has_anchor` is set, a leading `^` anchors the match at
/// `from`.
fn search(
    m: &mut Machine<'_>,
    text: Text,
    pattern: Text,
    from: usize,
    has_anchor: bool,
) -> Result<Option<Found>, Fault> {
    let strings = &m.heap.strings;
    let budget = &mut m.heap.budget;
    let pattern = strings.get(pattern);
    let anchored = has_anchor && pattern.first() == Some(&b'^');
    let mut matcher = Matcher::new(strings.get(text), &pattern[usize::from(anchored)..], budget);
    let last = if anchored { from } else { text.len() };
    let found = (from..=last).find_map(|from| match matcher.matches(from) {
        Ok(Some(to)) => Some(Ok((from, to))),
        Ok(None) => None,
        Err(failure) => Some(Err(failure)),
    });
    let captures = std::mem::take(&mut matcher.captures);
    match found.transpose() {
        Ok(found) => Ok(found.map(|(from, to)| Found { from, to, captures })),
        Err(Failure::Pattern(why)) => Err(library_error(m, why)),
        Err(Failure::Budget(fault)) => Err(fault),
    }
}

/// Pushes the captures. If there are none and `or_all` is set, pushes the whole match.
fn push_captures(m: &mut Machine<'_>, text: Text, found: &Found, or_all: bool) -> Result<usize, Fault> {
    if found.captures.is_empty() && or_all {
        return m.give(Value::String(text.slice(found.from, found.to)));
    }
    for capture in &found.captures {
        let value = captured(m, text, *capture)?;
        m.push(value);
    }
    Ok(found.captures.len())
}

fn captured(m: &mut Machine<'_>, text: Text, capture: Capture) -> Result<Value, Fault> {
    match capture {
        Capture::Range(from, to) => Ok(Value::String(text.slice(from, to))),
        Capture::Place(at) => Ok(Value::Number((at + 1) as f64)),
        Capture::Open(_) => Err(library_error(m, "unfinished capture")),
    }
}

pub(super) fn global_match(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let (text, pattern) = (check::text(m, arguments, 0)?, check::text(m, arguments, 1)?);
    let state = [Value::String(text), Value::String(pattern), Value::Number(0.0)];
    let iterator = m.heap.new_native(Callable(next_match), &state)?;
    m.give(iterator)
}

fn next_match(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let state = [0, 1, 2].map(|place| m.heap.captured(arguments.function, place));
    let [Value::String(text), Value::String(pattern), Value::Number(from)] =
        state.map(|cell| m.heap.cell(cell))
    else {
        return Ok(0);
    };
    if from > text.len() as f64 {
        return Ok(0);
    }
    let Some(found) = search(m, text, pattern, from as usize, false)? else { return Ok(0) };
    // Advance past an empty match so that it is not found again.
    let next = found.to + usize::from(found.from == found.to);
    m.heap.set_cell(state[2], Value::Number(next as f64));
    push_captures(m, text, &found, true)
}

pub(super) fn substitute(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let mut text = check::stored_text(m, arguments, 0)?;
    let mut pattern = check::stored_text(m, arguments, 1)?;
    let replacement = match m.argument(arguments, 2) {
        Value::Number(number) => Value::String(m.number_text(number)?),
        value @ (Value::String(_) | Value::Table(_) | Value::Function(_)) => value,
        _ => return Err(wrong_argument(m, 2, "string/function/table expected")),
    };
    let most = check::optional_integer(m, arguments, 3, i64::MAX)?;
    let anchored = m.heap.strings.get(pattern).first() == Some(&b'^');
    let mut out = Vec::new();
    let mut copied = 0;
    let mut from = 0;
    let mut replaced = 0;
    while replaced < most && from <= text.len() {
        let Some(found) = search(m, text, pattern, from, true)? else { break };
        replaced += 1;
        append(m, &mut out, text.slice(copied, found.from))?;
        if let Value::String(template) = replacement {
            fill_in(m, &mut out, text, &found, template)?;
        } else {
            let value = m.buffering(out.len(), |m| look_up(m, text, &found, replacement))?;
            // The callback may have moved the strings.
            text = check::text(m, arguments, 0)?;
            pattern = check::text(m, arguments, 1)?;
            append_value(m, &mut out, value, text.slice(found.from, found.to))?;
        }
        copied = found.to;
        // After an empty match, skip one character. It is copied to the output unchanged.
        from = found.to + usize::from(found.from == found.to);
        if anchored {
            break;
        }
    }
    let result = if replaced == 0 {
        Value::String(text)
    } else {
        append(m, &mut out, text.slice(copied, text.len()))?;
        Value::String(m.heap.strings.add(&out))
    };
    m.give_all([result, Value::Number(replaced as f64)])
}

fn append(m: &mut Machine<'_>, out: &mut Vec<u8>, text: Text) -> Result<(), Fault> {
    m.heap.budget.bytes(text.len())?;
    out.extend_from_slice(m.heap.strings.get(text));
    Ok(())
}

/// The value that a table or function has for one match.
fn look_up(m: &mut Machine<'_>, text: Text, found: &Found, by: Value) -> Result<Value, Fault> {
    if let Value::Table(_) = by {
        let whole = Value::String(text.slice(found.from, found.to));
        let key = found.captures.first().map_or(Ok(whole), |capture| captured(m, text, *capture))?;
        return operators::index(m, by, key);
    }
    let at = m.thread.stack.len();
    m.push(by);
    let captures = push_captures(m, text, found, true)?;
    let results = calls::call_back(m, captures)?;
    let first = if results > 0 { m.thread.stack[at] } else { Value::Nil };
    m.thread.stack.truncate(at);
    Ok(first)
}

/// Appends the replacement `value`, or the text that `matched` if the value is false or nil.
fn append_value(m: &mut Machine<'_>, out: &mut Vec<u8>, value: Value, matched: Text) -> Result<(), Fault> {
    match value {
        Value::String(text) => append(m, out, text),
        Value::Number(number) => {
            let digits = m.number_text(number)?;
            append(m, out, digits)
        }
        _ if !value.is_true() => append(m, out, matched),
        other => Err(library_error(m, &format!("invalid replacement value (a {})", other.type_name()))),
    }
}

/// Expands a replacement string, in which `%0` is the whole match and `%1` to `%9` are its captures.
fn fill_in(
    m: &mut Machine<'_>,
    out: &mut Vec<u8>,
    text: Text,
    found: &Found,
    template: Text,
) -> Result<(), Fault> {
    let whole = Value::String(text.slice(found.from, found.to));
    let mut at = 0;
    while at < template.len() {
        let rest = &m.heap.strings.get(template)[at..];
        let literal = rest.iter().position(|byte| *byte == b'%').unwrap_or(rest.len());
        let digit = rest.get(literal + 1).copied();
        append(m, out, template.slice(at, at + literal))?;
        m.heap.budget.steps(1)?;
        at += literal + 2;
        let value = match digit {
            Some(b'0') => whole,
            Some(digit @ b'1'..=b'9') => match found.captures.get(usize::from(digit - b'1')) {
                Some(capture) => captured(m, text, *capture)?,
                None if digit == b'1' && found.captures.is_empty() => whole,
                None => return Err(library_error(m, "invalid capture index")),
            },
            Some(literal) => {
                m.heap.budget.memory.add(1)?;
                out.push(literal);
                continue;
            }
            None => continue,
        };
        let value = match value {
            Value::String(text) => text,
            Value::Number(number) => m.number_text(number)?,
            _ => continue,
        };
        append(m, out, value)?;
    }
    Ok(())
}
