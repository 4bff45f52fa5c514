//! The `table` library.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, calls, check_writable, library_error, operators},
    number,
    value::{Text, VALUE_BYTES, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("concat", concat),
    ("foreach", for_each),
    ("foreachi", for_each_item),
    ("getn", length),
    ("insert", insert),
    ("maxn", largest_number),
    ("remove", remove),
    ("setn", set_length),
    ("sort", sort),
];

fn concat(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let separator = check::optional_text(m, arguments, 1)?.unwrap_or_default();
    let table = check::table(m, arguments, 0)?;
    let from = check::optional_integer(m, arguments, 2, 1)?;
    let to = check::optional_integer(m, arguments, 3, m.heap.table(table).length() as i64)?;
    let mut joined = Text::default();
    for place in from..=to {
        let value = m.heap.get(table, Value::Number(place as f64));
        let separator = if place == from { Text::default() } else { separator };
        m.heap.budget.steps(1)?;
        m.heap.budget.bytes(separator.len())?;
        joined = m.heap.strings.join(joined, separator);
        joined = match value {
            Value::String(text) => {
                m.heap.budget.bytes(text.len())?;
                m.heap.strings.join(joined, text)
            }
            Value::Number(number) => {
                m.heap.budget.steps(number::steps(number))?;
                m.heap.budget.bytes(number::MAX_BYTES)?;
                m.heap.strings.join_number(joined, number)
            }
            other => {
                let kind = other.type_name();
                let why = format!("invalid value ({kind}) at index {place} in table for 'concat'");
                return Err(library_error(m, &why));
            }
        };
    }
    m.give(Value::String(joined))
}

/// Calls a function for each key and value, until it returns a value other than `nil`.
fn for_each(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let function = check::function(m, arguments, 1)?;
    let mut from = 0;
    while let Some((key, value, next)) = m.heap.table(table).item_from(from) {
        m.heap.budget.steps(next.saturating_sub(from) / 4)?;
        from = next;
        let result = calls::call_value(m, function, &[key, value])?;
        if !result.is_nil() {
            return m.give(result);
        }
    }
    Ok(0)
}

fn for_each_item(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let function = check::function(m, arguments, 1)?;
    for place in 1..=m.heap.table(table).length() {
        let place = Value::Number(place as f64);
        let result = calls::call_value(m, function, &[place, m.heap.get(table, place)])?;
        if !result.is_nil() {
            return m.give(result);
        }
    }
    Ok(0)
}

fn length(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    m.give_number(m.heap.table(table).length() as f64)
}

fn set_length(m: &mut Machine<'_>, _: Arguments) -> Result<usize, Fault> {
    Err(library_error(m, "'setn' is obsolete"))
}

fn largest_number(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    m.heap.budget.steps(m.heap.table(table).places() / 4)?;
    let numbers = m.heap.table(table).iter().filter_map(|(key, _)| match key {
        Value::Number(number) => Some(number),
        _ => None,
    });
    let largest = numbers.fold(0.0, f64::max);
    m.give_number(largest)
}

fn insert(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    check_writable(m, table)?;
    let end = m.heap.table(table).length() as i64 + 1;
    let (place, value) = match arguments.count {
        2 => (end, m.argument(arguments, 1)),
        3 => (check::integer(m, arguments, 1)?, m.argument(arguments, 2)),
        _ => return Err(library_error(m, "wrong number of arguments to 'insert'")),
    };
    let moved = usize::try_from(end.saturating_sub(place)).unwrap_or(0);
    let is_listed = place >= 1 && moved > 0 && !value.is_nil();
    if is_listed {
        m.heap.budget.steps(moved / 16)?;
        let insert_at = place as usize - 1;
        if m.heap.change(table, |table, strings| table.insert_into_list(insert_at, value, strings))? {
            return Ok(0);
        }
    }
    for to in (place + 1..=end).rev() {
        m.heap.budget.steps(1)?;
        let value = m.heap.get(table, Value::Number((to - 1) as f64));
        m.heap.set(table, Value::Number(to as f64), value)?;
    }
    m.heap.set(table, Value::Number(place as f64), value)?;
    Ok(0)
}

fn remove(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    check_writable(m, table)?;
    let end = m.heap.table(table).length() as i64;
    let place = check::optional_integer(m, arguments, 1, end)?;
    if !(1..=end).contains(&place) {
        return Ok(0);
    }
    m.heap.budget.steps((end - place) as usize / 16)?;
    if let Some(value) = m.heap.table_mut(table).remove_from_list(place as usize - 1) {
        return m.give(value);
    }
    let removed = m.heap.get(table, Value::Number(place as f64));
    for to in place..end {
        m.heap.budget.steps(1)?;
        let value = m.heap.get(table, Value::Number((to + 1) as f64));
        m.heap.set(table, Value::Number(to as f64), value)?;
    }
    m.heap.set(table, Value::Number(end as f64), Value::Nil)?;
    m.give(removed)
}

fn sort(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    check_writable(m, table)?;
    let order = match m.argument(arguments, 1) {
        Value::Nil => None,
        _ => Some(check::function(m, arguments, 1)?),
    };
    let length = m.heap.table(table).length();
    m.heap.budget.bytes(length * VALUE_BYTES)?;
    // The comparisons may collect garbage, so the values stay among the roots, and their positions are sorted.
    let first = m.heap.roots.len();
    let mut roots = std::mem::take(&mut m.heap.roots);
    roots.extend_from_slice(&m.heap.table(table).list()[..length]);
    m.heap.roots = roots;
    let sorted = m.buffering(length * VALUE_BYTES, |m| {
        merge_sort((first as u32..(first + length) as u32).collect(), |left, right| {
            m.heap.budget.steps(1)?;
            let left = m.heap.roots[left as usize];
            let right = m.heap.roots[right as usize];
            match order {
                Some(order) => calls::call_value(m, order, &[left, right]).map(Value::is_true),
                None => operators::less(m, left, right),
            }
        })
    });
    let sorted = sorted.map(|sorted| sorted.iter().map(|at| m.heap.roots[*at as usize]).collect::<Vec<_>>());
    m.heap.roots.truncate(first);
    m.heap.table_mut(table).replace_list(&sorted?);
    Ok(0)
}

/// Terminates after O(n log n) comparisons even if the comparator is inconsistent.
fn merge_sort(
    mut values: Vec<u32>,
    mut is_less: impl FnMut(u32, u32) -> Result<bool, Fault>,
) -> Result<Vec<u32>, Fault> {
    let mut merged = Vec::with_capacity(values.len());
    let mut width = 1;
    while width < values.len() {
        for pair in values.chunks(2 * width) {
            let (mut left, mut right) = pair.split_at(width.min(pair.len()));
            while let ([first, lefts @ ..], [second, rights @ ..]) = (left, right) {
                if is_less(*second, *first)? {
                    merged.push(*second);
                    right = rights;
                } else {
                    merged.push(*first);
                    left = lefts;
                }
            }
            merged.extend_from_slice(left);
            merged.extend_from_slice(right);
        }
        std::mem::swap(&mut values, &mut merged);
        merged.clear();
        width *= 2;
    }
    Ok(values)
}
