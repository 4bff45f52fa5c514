//! Operator semantics, including metamethods.

use super::{
    calls::call_value,
    errors::{check_writable, index_error, operation_error, order_error, type_error},
    state::Machine,
};
use crate::{
    fault::Fault,
    heap::Known,
    number,
    value::{TableId, Text, Value},
};

/// Maximum length of an `__index` or `__newindex` chain.
const MAX_CHAIN: usize = 100;

/// Evaluates `object[key]`.
#[inline]
pub(crate) fn index(m: &mut Machine<'_>, object: Value, key: Value) -> Result<Value, Fault> {
    m.heap.charge_for_key(key)?;
    if let Value::Table(table) = object {
        let value = m.heap.get(table, key);
        if !value.is_nil() || m.heap.table(table).metatable.is_none() {
            return Ok(value);
        }
    }
    let mut current = object;
    for _ in 0..MAX_CHAIN {
        let handler = m.metamethod(current, Known::Index);
        match (handler, current) {
            (Value::Nil, Value::Table(_)) => return Ok(Value::Nil),
            (Value::Nil, _) => return Err(index_error(m, current, object)),
            (Value::Function(_), _) => return call_value(m, handler, &[current, key]),
            _ => {}
        }
        if let Value::Table(table) = handler {
            let value = m.heap.get(table, key);
            if !value.is_nil() {
                return Ok(value);
            }
        }
        current = handler;
    }
    Err(operation_error(m, "loop in gettable"))
}

/// Executes `object[key] = value`.
#[inline]
pub(crate) fn set_index(m: &mut Machine<'_>, object: Value, key: Value, value: Value) -> Result<(), Fault> {
    m.heap.charge_for_key(key)?;
    let mut current = object;
    for _ in 0..MAX_CHAIN {
        if let Value::Table(table) = current {
            let has_metatable = m.heap.table(table).metatable.is_some();
            if !has_metatable || !m.heap.get(table, key).is_nil() {
                return set_raw(m, table, key, value);
            }
        }
        let handler = m.metamethod(current, Known::NewIndex);
        match (handler, current) {
            (Value::Nil, Value::Table(table)) => return set_raw(m, table, key, value),
            (Value::Nil, _) => return Err(index_error(m, current, object)),
            (Value::Function(_), _) => return call_value(m, handler, &[current, key, value]).map(|_| ()),
            _ => current = handler,
        }
    }
    Err(operation_error(m, "loop in settable"))
}

/// Executes `table[key] = value` without invoking metamethods.
pub(crate) fn set_raw(m: &mut Machine<'_>, table: TableId, key: Value, value: Value) -> Result<(), Fault> {
    check_writable(m, table)?;
    match key {
        Value::Nil => Err(operation_error(m, "table index is nil")),
        Value::Number(number) if number.is_nan() => Err(operation_error(m, "table index is NaN")),
        _ => m.heap.set(table, key, value),
    }
}

/// Applies an arithmetic operation to the top two values on the stack.
pub(super) fn calculate(
    m: &mut Machine<'_>,
    name: Known,
    operation: impl Fn(f64, f64) -> f64,
) -> Result<(), Fault> {
    let right = m.pop();
    let left = m.pop();
    let result = match (left, right) {
        (Value::Number(left), Value::Number(right)) => Value::Number(operation(left, right)),
        _ => match (m.as_number(left)?, m.as_number(right)?) {
            (Some(left), Some(right)) => Value::Number(operation(left, right)),
            (number, _) => match binary_metamethod(m, name, left, right)? {
                Some(result) => result,
                None if number.is_none() => {
                    return Err(type_error(m, "perform arithmetic on", left, 1));
                }
                None => return Err(type_error(m, "perform arithmetic on", right, 0)),
            },
        },
    };
    m.push(result);
    Ok(())
}

/// Calls the metamethod of the left operand, or else that of the right. `None` if neither has one.
fn binary_metamethod(
    m: &mut Machine<'_>,
    name: Known,
    left: Value,
    right: Value,
) -> Result<Option<Value>, Fault> {
    let handler = match m.metamethod(left, name) {
        Value::Nil => m.metamethod(right, name),
        handler => handler,
    };
    if handler.is_nil() { Ok(None) } else { call_value(m, handler, &[left, right]).map(Some) }
}

pub(super) fn negate(m: &mut Machine<'_>) -> Result<(), Fault> {
    let value = m.pop();
    let result = match m.as_number(value)? {
        Some(number) => Value::Number(-number),
        None => match binary_metamethod(m, Known::Negate, value, value)? {
            Some(result) => result,
            None => return Err(type_error(m, "perform arithmetic on", value, 0)),
        },
    };
    m.push(result);
    Ok(())
}

#[inline]
pub(super) fn length(m: &mut Machine<'_>) -> Result<(), Fault> {
    let length = match m.pop() {
        Value::String(text) => text.len(),
        Value::Table(table) => m.heap.table(table).length(),
        other => return Err(type_error(m, "get length of", other, 0)),
    };
    m.push(Value::Number(length as f64));
    Ok(())
}

/// Concatenates the top `count` values on the stack.
pub(super) fn concat(m: &mut Machine<'_>, count: usize) -> Result<(), Fault> {
    let from = m.thread.stack.len() - count;
    let values = &m.thread.stack[from..];
    let result = if values.iter().all(|value| matches!(value, Value::String(_) | Value::Number(_))) {
        join(m, from)?
    } else {
        concat_pairs(m, from)?
    };
    m.thread.stack.truncate(from);
    m.push(result);
    Ok(())
}

/// Concatenates the stack values starting at `from`, which must all be strings or numbers.
fn join(m: &mut Machine<'_>, from: usize) -> Result<Value, Fault> {
    let length = |value: &Value| if let Value::String(text) = value { text.len() } else { number::MAX_BYTES };
    let (first, others) = first_text(&m.thread.stack[from..]);
    let copied = if m.heap.strings.is_newest(first) { 0 } else { first.len() };
    let bytes = copied + others.iter().map(length).sum::<usize>();
    m.collect_if_due(bytes)?;
    m.heap.budget.bytes(bytes)?;
    let (first, others) = first_text(&m.thread.stack[from..]);
    let mut result = first;
    for value in others {
        result = match value {
            Value::String(text) => m.heap.strings.join(result, *text),
            Value::Number(number) => {
                m.heap.budget.steps(number::steps(*number))?;
                m.heap.strings.join_number(result, *number)
            }
            _ => result,
        };
    }
    Ok(Value::String(result))
}

/// The string that a concatenation extends, and the values that it appends.
fn first_text(values: &[Value]) -> (Text, &[Value]) {
    match values {
        [Value::String(text), others @ ..] => (*text, others),
        all => (Text::default(), all),
    }
}

/// Concatenates pairwise from the right, because some operands need `__concat`.
fn concat_pairs(m: &mut Machine<'_>, from: usize) -> Result<Value, Fault> {
    let is_text = |value| matches!(value, Value::String(_) | Value::Number(_));
    let mut right = m.thread.stack[m.thread.stack.len() - 1];
    for at in (from..m.thread.stack.len() - 1).rev() {
        let left = m.thread.stack[at];
        right = if is_text(left) && is_text(right) {
            let end = m.thread.stack.len();
            m.thread.stack.extend([left, right]);
            let joined = join(m, end)?;
            m.thread.stack.truncate(end);
            joined
        } else if let Some(result) = binary_metamethod(m, Known::Concat, left, right)? {
            result
        } else {
            let above = m.thread.stack.len() - 1 - at;
            let (wrong, above) = if is_text(left) { (right, above - 1) } else { (left, above) };
            return Err(type_error(m, "concatenate", wrong, above));
        };
    }
    Ok(right)
}

#[inline]
pub(super) fn equal(m: &mut Machine<'_>, left: Value, right: Value) -> Result<bool, Fault> {
    if let (Value::String(one), Value::String(other)) = (left, right) {
        m.heap.budget.charge_scan(one.len().min(other.len()))?;
    }
    if m.heap.strings.same(left, right) {
        return Ok(true);
    }
    let (Value::Table(_), Value::Table(_)) = (left, right) else { return Ok(false) };
    Ok(shared_metamethod(m, Known::Equal, left, right)?.is_some_and(Value::is_true))
}

/// Calls a metamethod only if both operands have the same one.
fn shared_metamethod(
    m: &mut Machine<'_>,
    name: Known,
    left: Value,
    right: Value,
) -> Result<Option<Value>, Fault> {
    let handler = m.metamethod(left, name);
    if handler.is_nil() || !m.heap.strings.same(handler, m.metamethod(right, name)) {
        return Ok(None);
    }
    call_value(m, handler, &[left, right]).map(Some)
}

/// Compares two strings. `None` unless both operands are strings.
fn order(m: &mut Machine<'_>, left: Value, right: Value) -> Result<Option<std::cmp::Ordering>, Fault> {
    let (Value::String(left), Value::String(right)) = (left, right) else { return Ok(None) };
    m.heap.budget.charge_scan(left.len().min(right.len()))?;
    Ok(Some(m.heap.strings.get(left).cmp(m.heap.strings.get(right))))
}

#[inline]
pub(crate) fn less(m: &mut Machine<'_>, left: Value, right: Value) -> Result<bool, Fault> {
    if let (Value::Number(left), Value::Number(right)) = (left, right) {
        return Ok(left < right);
    }
    if let Some(order) = order(m, left, right)? {
        return Ok(order.is_lt());
    }
    match shared_metamethod(m, Known::Less, left, right)? {
        Some(result) => Ok(result.is_true()),
        None => Err(order_error(m, left, right)),
    }
}

#[inline]
pub(super) fn less_or_equal(m: &mut Machine<'_>, left: Value, right: Value) -> Result<bool, Fault> {
    if let (Value::Number(left), Value::Number(right)) = (left, right) {
        return Ok(left <= right);
    }
    if let Some(order) = order(m, left, right)? {
        return Ok(order.is_le());
    }
    if let Some(result) = shared_metamethod(m, Known::LessOrEqual, left, right)? {
        return Ok(result.is_true());
    }
    match shared_metamethod(m, Known::Less, right, left)? {
        Some(result) => Ok(!result.is_true()),
        None => Err(order_error(m, left, right)),
    }
}
