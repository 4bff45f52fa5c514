//! Operator semantics, including metamethods.

use super::Machine;
use crate::{
    budget::Fault,
    heap::Known,
    number,
    value::{TableId, Text, Value},
};

/// Maximum length of an `__index` or `__newindex` chain.
const MAX_CHAIN: usize = 100;
/// Maximum length of a formatted number.
const NUMBER_BYTES: usize = 24;

impl Machine<'_> {
    pub(crate) fn metatable(&self, value: Value) -> Option<TableId> {
        match value {
            Value::Table(table) => self.heap.table(table).metatable,
            Value::String(_) => self.heap.string_metatable,
            _ => None,
        }
    }

    pub(crate) fn metamethod(&self, value: Value, name: Known) -> Value {
        self.metatable(value).map_or(Value::Nil, |metatable| self.heap.get_known(metatable, name))
    }

    /// Evaluates `object[key]`.
    pub(crate) fn index(&mut self, object: Value, key: Value) -> Result<Value, Fault> {
        self.heap.charge_for_key(key)?;
        if let Value::Table(table) = object {
            let value = self.heap.get(table, key);
            if !value.is_nil() || self.heap.table(table).metatable.is_none() {
                return Ok(value);
            }
        }
        let mut asked = object;
        for _ in 0..MAX_CHAIN {
            let handler = self.metamethod(asked, Known::Index);
            match (handler, asked) {
                (Value::Nil, Value::Table(_)) => return Ok(Value::Nil),
                (Value::Nil, _) => return Err(self.index_error(asked, object)),
                (Value::Function(_), _) => return self.call_value(handler, &[asked, key]),
                _ => {}
            }
            if let Value::Table(table) = handler {
                let value = self.heap.get(table, key);
                if !value.is_nil() {
                    return Ok(value);
                }
            }
            asked = handler;
        }
        Err(self.operation_error("loop in gettable"))
    }

    /// Executes `object[key] = value`.
    pub(crate) fn set_index(&mut self, object: Value, key: Value, value: Value) -> Result<(), Fault> {
        self.heap.charge_for_key(key)?;
        let mut asked = object;
        for _ in 0..MAX_CHAIN {
            if let Value::Table(table) = asked {
                let has_metatable = self.heap.table(table).metatable.is_some();
                if !has_metatable || !self.heap.get(table, key).is_nil() {
                    return self.set_raw(table, key, value);
                }
            }
            let handler = self.metamethod(asked, Known::NewIndex);
            match (handler, asked) {
                (Value::Nil, Value::Table(table)) => return self.set_raw(table, key, value),
                (Value::Nil, _) => return Err(self.index_error(asked, object)),
                (Value::Function(_), _) => return self.call_value(handler, &[asked, key, value]).map(|_| ()),
                _ => asked = handler,
            }
        }
        Err(self.operation_error("loop in settable"))
    }

    /// Executes `table[key] = value` without invoking metamethods.
    pub(crate) fn set_raw(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Fault> {
        if self.heap.table(table).frozen {
            return Err(self.operation_error("Attempt to modify a readonly table"));
        }
        match key {
            Value::Nil => Err(self.operation_error("table index is nil")),
            Value::Number(number) if number.is_nan() => Err(self.operation_error("table index is NaN")),
            _ => self.heap.set(table, key, value),
        }
    }

    /// Coerces a number or a numeric string to a number.
    pub(crate) fn as_number(&mut self, value: Value) -> Result<Option<f64>, Fault> {
        Ok(match value {
            Value::Number(number) => Some(number),
            Value::String(text) => {
                self.heap.budget.steps(text.len() / 4)?;
                number::parse(self.heap.strings.get(text))
            }
            _ => None,
        })
    }

    /// Applies an arithmetic operation to the top two values on the stack.
    pub(super) fn calculate(
        &mut self,
        name: Known,
        operation: impl Fn(f64, f64) -> f64,
    ) -> Result<(), Fault> {
        let right = self.pop();
        let left = self.pop();
        let result = match (left, right) {
            (Value::Number(left), Value::Number(right)) => Value::Number(operation(left, right)),
            _ => match (self.as_number(left)?, self.as_number(right)?) {
                (Some(left), Some(right)) => Value::Number(operation(left, right)),
                (number, _) => match self.binary_metamethod(name, left, right)? {
                    Some(result) => result,
                    None if number.is_none() => {
                        return Err(self.type_error("perform arithmetic on", left, 1));
                    }
                    None => return Err(self.type_error("perform arithmetic on", right, 0)),
                },
            },
        };
        self.push(result);
        Ok(())
    }

    /// Calls the metamethod of the left operand, or else that of the right. `None` if neither has one.
    fn binary_metamethod(&mut self, name: Known, left: Value, right: Value) -> Result<Option<Value>, Fault> {
        let handler = match self.metamethod(left, name) {
            Value::Nil => self.metamethod(right, name),
            handler => handler,
        };
        if handler.is_nil() { Ok(None) } else { self.call_value(handler, &[left, right]).map(Some) }
    }

    pub(super) fn negate(&mut self) -> Result<(), Fault> {
        let value = self.pop();
        let result = match self.as_number(value)? {
            Some(number) => Value::Number(-number),
            None => match self.binary_metamethod(Known::Negate, value, value)? {
                Some(result) => result,
                None => return Err(self.type_error("perform arithmetic on", value, 0)),
            },
        };
        self.push(result);
        Ok(())
    }

    pub(super) fn length(&mut self) -> Result<(), Fault> {
        let length = match self.pop() {
            Value::String(text) => text.len(),
            Value::Table(table) => self.heap.table(table).length(),
            other => return Err(self.type_error("get length of", other, 0)),
        };
        self.push(Value::Number(length as f64));
        Ok(())
    }

    /// Concatenates the top `count` values on the stack.
    pub(super) fn concat(&mut self, count: usize) -> Result<(), Fault> {
        let from = self.thread.stack.len() - count;
        let values = &self.thread.stack[from..];
        let result = if values.iter().all(|value| matches!(value, Value::String(_) | Value::Number(_))) {
            self.join(from)?
        } else {
            self.concat_pairs(from)?
        };
        self.thread.stack.truncate(from);
        self.push(result);
        Ok(())
    }

    /// Concatenates the stack values starting at `from`, which must all be strings or numbers.
    fn join(&mut self, from: usize) -> Result<Value, Fault> {
        let values = &self.thread.stack[from..];
        let length = |value: &Value| if let Value::String(text) = value { text.len() } else { NUMBER_BYTES };
        let (first, others) = match values {
            [Value::String(text), others @ ..] => (*text, others),
            all => (Text::default(), all),
        };
        let copied = if self.heap.strings.is_newest(first) { 0 } else { first.len() };
        self.heap.budget.bytes(copied + others.iter().map(length).sum::<usize>())?;
        let mut result = first;
        for value in others {
            result = match value {
                Value::String(text) => self.heap.strings.join(result, *text),
                Value::Number(number) => {
                    self.heap.budget.steps(number::steps(*number))?;
                    self.heap.strings.join_number(result, *number)
                }
                _ => result,
            };
        }
        Ok(Value::String(result))
    }

    /// Concatenates pairwise from the right, because some operands need `__concat`.
    fn concat_pairs(&mut self, from: usize) -> Result<Value, Fault> {
        let is_text = |value| matches!(value, Value::String(_) | Value::Number(_));
        let mut right = self.thread.stack[self.thread.stack.len() - 1];
        for at in (from..self.thread.stack.len() - 1).rev() {
            let left = self.thread.stack[at];
            right = if is_text(left) && is_text(right) {
                let end = self.thread.stack.len();
                self.thread.stack.extend([left, right]);
                let joined = self.join(end)?;
                self.thread.stack.truncate(end);
                joined
            } else if let Some(result) = self.binary_metamethod(Known::Concat, left, right)? {
                result
            } else {
                let above = self.thread.stack.len() - 1 - at;
                let (wrong, above) = if is_text(left) { (right, above - 1) } else { (left, above) };
                return Err(self.type_error("concatenate", wrong, above));
            };
        }
        Ok(right)
    }

    pub(super) fn equal(&mut self, left: Value, right: Value) -> Result<bool, Fault> {
        if let (Value::String(one), Value::String(other)) = (left, right) {
            self.heap.budget.charge_scan(one.len().min(other.len()))?;
        }
        if self.heap.strings.same(left, right) {
            return Ok(true);
        }
        let (Value::Table(_), Value::Table(_)) = (left, right) else { return Ok(false) };
        Ok(self.shared_metamethod(Known::Equal, left, right)?.is_some_and(Value::is_true))
    }

    /// Calls a metamethod only if both operands have the same one.
    fn shared_metamethod(&mut self, name: Known, left: Value, right: Value) -> Result<Option<Value>, Fault> {
        let handler = self.metamethod(left, name);
        if handler.is_nil() || !self.heap.strings.same(handler, self.metamethod(right, name)) {
            return Ok(None);
        }
        self.call_value(handler, &[left, right]).map(Some)
    }

    /// Compares two strings. `None` unless both operands are strings.
    fn order(&mut self, left: Value, right: Value) -> Result<Option<std::cmp::Ordering>, Fault> {
        let (Value::String(left), Value::String(right)) = (left, right) else { return Ok(None) };
        self.heap.budget.charge_scan(left.len().min(right.len()))?;
        Ok(Some(self.heap.strings.get(left).cmp(self.heap.strings.get(right))))
    }

    pub(crate) fn less(&mut self, left: Value, right: Value) -> Result<bool, Fault> {
        if let (Value::Number(left), Value::Number(right)) = (left, right) {
            return Ok(left < right);
        }
        if let Some(order) = self.order(left, right)? {
            return Ok(order.is_lt());
        }
        match self.shared_metamethod(Known::Less, left, right)? {
            Some(result) => Ok(result.is_true()),
            None => Err(self.order_error(left, right)),
        }
    }

    pub(super) fn less_or_equal(&mut self, left: Value, right: Value) -> Result<bool, Fault> {
        if let (Value::Number(left), Value::Number(right)) = (left, right) {
            return Ok(left <= right);
        }
        if let Some(order) = self.order(left, right)? {
            return Ok(order.is_le());
        }
        if let Some(result) = self.shared_metamethod(Known::LessOrEqual, left, right)? {
            return Ok(result.is_true());
        }
        match self.shared_metamethod(Known::Less, right, left)? {
            Some(result) => Ok(!result.is_true()),
            None => Err(self.order_error(left, right)),
        }
    }
}
