//! Argument access and validation, with the error messages of the reference Lua implementation.

use super::super::{
    budget::Fault,
    machine::{Arguments, Machine},
    number,
    value::{TableId, Text, Value},
};

/// Converts a one-based position, which counts from the end if negative, to a zero-based offset.
pub(super) const fn offset(place: i64, length: usize) -> i64 {
    if place < 0 { place.saturating_add(length as i64) } else { place.saturating_sub(1) }
}

/// Argument positions are zero-based here and one-based in error messages.
impl Machine<'_> {
    /// The argument at `place`, or `nil` if it is absent.
    pub(super) fn argument(&self, arguments: Arguments, place: usize) -> Value {
        if place < arguments.count { self.thread.stack[arguments.first + place] } else { Value::Nil }
    }

    pub(super) fn arguments(&self, arguments: Arguments) -> &[Value] {
        &self.thread.stack[arguments.first..arguments.first + arguments.count]
    }

    /// Pushes a single result and returns the result count.
    pub(super) fn give(&mut self, value: Value) -> Result<usize, Fault> {
        self.push(value);
        Ok(1)
    }

    pub(super) fn give_number(&mut self, number: f64) -> Result<usize, Fault> {
        self.give(Value::Number(number))
    }

    pub(super) fn give_string(&mut self, bytes: &[u8]) -> Result<usize, Fault> {
        let string = self.heap.new_string(bytes)?;
        self.give(string)
    }

    /// Builds the error `bad argument #1 to 'name' (why)`.
    pub(super) fn wrong_argument(&mut self, place: usize, why: &str) -> Fault {
        if let Err(fault) = self.charge_for_name() {
            return fault;
        }
        let (name, is_method) = self.called_name();
        self.library_error(&match (place + 1).checked_sub(usize::from(is_method)) {
            Some(0) => format!("calling '{name}' on bad self ({why})"),
            Some(place) => format!("bad argument #{place} to '{name}' ({why})"),
            None => format!("bad argument to '{name}' ({why})"),
        })
    }

    pub(super) fn wrong_type(&mut self, arguments: Arguments, place: usize, expected: &str) -> Fault {
        let got =
            if place < arguments.count { self.argument(arguments, place).type_name() } else { "no value" };
        self.wrong_argument(place, &format!("{expected} expected, got {got}"))
    }

    /// A required argument of any type.
    pub(super) fn any(&mut self, arguments: Arguments, place: usize) -> Result<Value, Fault> {
        if place < arguments.count {
            Ok(self.argument(arguments, place))
        } else {
            Err(self.wrong_argument(place, "value expected"))
        }
    }

    pub(super) fn table(&mut self, arguments: Arguments, place: usize) -> Result<TableId, Fault> {
        match self.argument(arguments, place) {
            Value::Table(table) => Ok(table),
            _ => Err(self.wrong_type(arguments, place, "table")),
        }
    }

    pub(super) fn function(&mut self, arguments: Arguments, place: usize) -> Result<Value, Fault> {
        match self.argument(arguments, place) {
            function @ Value::Function(_) => Ok(function),
            _ => Err(self.wrong_type(arguments, place, "function")),
        }
    }

    /// A string argument. A number is coerced to a string.
    pub(super) fn text(&mut self, arguments: Arguments, place: usize) -> Result<Text, Fault> {
        match self.argument(arguments, place) {
            Value::String(text) => Ok(text),
            Value::Number(number) => self.number_text(number),
            _ => Err(self.wrong_type(arguments, place, "string")),
        }
    }

    pub(super) fn number_text(&mut self, number: f64) -> Result<Text, Fault> {
        self.heap.budget.steps(number::steps(number))?;
        self.heap.budget.bytes(24)?;
        Ok(self.heap.strings.join_number(Text::default(), number))
    }

    pub(super) fn optional_text(
        &mut self,
        arguments: Arguments,
        place: usize,
    ) -> Result<Option<Text>, Fault> {
        if self.argument(arguments, place).is_nil() {
            Ok(None)
        } else {
            self.text(arguments, place).map(Some)
        }
    }

    pub(super) fn number(&mut self, arguments: Arguments, place: usize) -> Result<f64, Fault> {
        match self.as_number(self.argument(arguments, place))? {
            Some(number) => Ok(number),
            None => Err(self.wrong_type(arguments, place, "number")),
        }
    }

    pub(super) fn integer(&mut self, arguments: Arguments, place: usize) -> Result<i64, Fault> {
        self.number(arguments, place).map(number::to_integer)
    }

    pub(super) fn optional_integer(
        &mut self,
        arguments: Arguments,
        place: usize,
        otherwise: i64,
    ) -> Result<i64, Fault> {
        if self.argument(arguments, place).is_nil() { Ok(otherwise) } else { self.integer(arguments, place) }
    }
}
