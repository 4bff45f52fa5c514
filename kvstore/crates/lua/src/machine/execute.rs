//! The instruction dispatch loop.

use super::{Machine, Running};
use crate::{
    budget::Fault,
    chunk::{Count, Op, Prototype},
    heap::{Code, Known},
    number,
    thread::Frame,
    value::{CellId, Value},
};

impl Machine<'_> {
    /// Runs the innermost frame until it returns.
    pub(super) fn execute(&mut self) -> Result<(), Fault> {
        self.running = Running::Script;
        let mut frame = self.frame();
        let mut next = frame.next;
        loop {
            let op = self.heap.code[next];
            next += 1;
            self.next = next;
            self.heap.budget.steps(1)?;
            match op {
                Op::Nil(count) => self.push_nils(count),
                Op::Boolean(value) => self.push(Value::Boolean(value)),
                Op::Constant(place) => self.push(self.constant(&frame, place)),
                Op::Local(slot) => self.push(self.local(&frame, slot)),
                Op::SetLocal(slot) => self.set_local(&frame, slot),
                Op::Captured(place) => self.push(self.heap.cell(self.heap.captured(frame.captures, place))),
                Op::SetCaptured(place) => {
                    let value = self.pop();
                    self.heap.set_cell(self.heap.captured(frame.captures, place), value);
                }
                Op::Global(name) => {
                    let value = self.index(Value::Table(self.globals), self.constant(&frame, name))?;
                    self.push(value);
                }
                Op::SetGlobal(name) => {
                    let value = self.pop();
                    self.set_index(Value::Table(self.globals), self.constant(&frame, name), value)?;
                }
                Op::Field(name) => {
                    let table = self.pop();
                    let value = self.index(table, self.constant(&frame, name))?;
                    self.push(value);
                }
                Op::Index => {
                    let key = self.pop();
                    let table = self.pop();
                    let value = self.index(table, key)?;
                    self.push(value);
                }
                Op::SetField(name) => {
                    let value = self.pop();
                    let table = self.pop();
                    self.set_index(table, self.constant(&frame, name), value)?;
                }
                Op::SetIndex => {
                    let value = self.pop();
                    let key = self.pop();
                    let table = self.pop();
                    self.set_index(table, key, value)?;
                }
                Op::SetBelow(distance) => {
                    let value = self.pop();
                    let key = self.thread.stack.len() - 1 - usize::from(distance);
                    self.set_index(self.thread.stack[key - 1], self.thread.stack[key], value)?;
                }
                Op::Method(name) => {
                    let object = self.pop();
                    let method = self.index(object, self.constant(&frame, name))?;
                    self.push(method);
                    self.push(object);
                }
                Op::Table { list, fields } => {
                    let table = self.heap.new_table(usize::from(list), usize::from(fields))?;
                    self.push(Value::Table(table));
                }
                Op::AddField(name) => {
                    let value = self.pop();
                    self.add_item(self.constant(&frame, name), value)?;
                }
                Op::AddItem => {
                    let value = self.pop();
                    let key = self.pop();
                    self.add_item(key, value)?;
                }
                Op::AddList { first, values } => self.add_list(first as usize, values)?,
                Op::Add => self.calculate(Known::Add, |left, right| left + right)?,
                Op::Subtract => self.calculate(Known::Subtract, |left, right| left - right)?,
                Op::Multiply => self.calculate(Known::Multiply, |left, right| left * right)?,
                Op::Divide => self.calculate(Known::Divide, |left, right| left / right)?,
                Op::Modulo => self.calculate(Known::Modulo, number::modulo)?,
                Op::Power => self.calculate(Known::Power, libm::pow)?,
                Op::Negate => self.negate()?,
                Op::Not => {
                    let value = self.pop();
                    self.push(Value::Boolean(!value.is_true()));
                }
                Op::Length => self.length()?,
                Op::Concat(count) => self.concat(usize::from(count))?,
                Op::Equal | Op::NotEqual => {
                    let right = self.pop();
                    let left = self.pop();
                    let equal = self.equal(left, right)?;
                    self.push(Value::Boolean(equal == (op == Op::Equal)));
                }
                Op::Less | Op::Greater => {
                    let (left, right) = self.pop_ordered(op == Op::Greater);
                    let value = self.less(left, right)?;
                    self.push(Value::Boolean(value));
                }
                Op::LessOrEqual | Op::GreaterOrEqual => {
                    let (left, right) = self.pop_ordered(op == Op::GreaterOrEqual);
                    let value = self.less_or_equal(left, right)?;
                    self.push(Value::Boolean(value));
                }
                Op::Jump(distance) => next = jump(next, distance),
                Op::JumpIfFalse(distance) => {
                    if !self.pop().is_true() {
                        next = jump(next, distance);
                    }
                }
                Op::JumpIfTrue(distance) => {
                    if self.pop().is_true() {
                        next = jump(next, distance);
                    }
                }
                Op::JumpOrDropTrue(distance) | Op::JumpOrDropFalse(distance) => {
                    let keeps = matches!(op, Op::JumpOrDropFalse(_));
                    if self.thread.stack.last().is_some_and(|value| value.is_true() == keeps) {
                        next = jump(next, distance);
                    } else {
                        self.pop();
                    }
                }
                Op::Call { arguments, results } => {
                    let arguments = self.count(arguments);
                    let caller = self.thread.frames.len() - 1;
                    self.thread.frames[caller].next = next;
                    if self.call(arguments, results)? {
                        frame = self.frame();
                        next = frame.next;
                    }
                }
                Op::TailCall { arguments } => {
                    if self.tail_call(&frame, arguments)? {
                        frame = self.frame();
                        next = frame.next;
                    }
                }
                Op::Return(count) => {
                    let count = self.count(count);
                    if self.return_values(count) {
                        return Ok(());
                    }
                    frame = self.frame();
                    next = frame.next;
                }
                Op::Closure(place) => self.closure(&frame, place)?,
                Op::Vararg(wanted) => self.varargs(&frame, wanted)?,
                Op::VarargTable => self.vararg_table(&frame)?,
                Op::ForPrepare(distance) => {
                    if !self.for_prepare()? {
                        next = jump(next, distance);
                    }
                }
                Op::ForNext(distance) => {
                    if self.for_next() {
                        next = jump(next, distance);
                    }
                }
                Op::ForEach(variables) => {
                    let iterator = self.thread.stack.len() - 3;
                    self.thread.stack.extend_from_within(iterator..);
                    let caller = self.thread.frames.len() - 1;
                    self.thread.frames[caller].next = next;
                    if self.call(2, Count::exactly(variables))? {
                        frame = self.frame();
                        next = frame.next;
                    }
                }
                Op::ForEachEnd { variables, jump: distance } => {
                    let first = self.thread.stack.len() - usize::from(variables);
                    if self.thread.stack[first].is_nil() {
                        self.thread.stack.truncate(first);
                        next = jump(next, distance);
                    } else {
                        self.thread.stack[first - 1] = self.thread.stack[first];
                    }
                }
                Op::Drop(count) => {
                    let left = self.thread.stack.len() - usize::from(count);
                    self.thread.stack.truncate(left);
                }
            }
        }
    }

    /// The innermost frame.
    fn frame(&self) -> Frame {
        self.thread.frames[self.thread.frames.len() - 1]
    }

    fn constant(&self, frame: &Frame, place: u32) -> Value {
        self.heap.constant((frame.prototype.constants + place) as usize)
    }

    fn local(&self, frame: &Frame, slot: u16) -> Value {
        match self.thread.stack[frame.base + usize::from(slot)] {
            Value::Shared(cell) => self.heap.cell(cell),
            value => value,
        }
    }

    fn set_local(&mut self, frame: &Frame, slot: u16) {
        let value = self.pop();
        match &mut self.thread.stack[frame.base + usize::from(slot)] {
            Value::Shared(cell) => self.heap.set_cell(*cell, value),
            slot => *slot = value,
        }
    }

    fn push_nils(&mut self, count: u16) {
        let length = self.thread.stack.len() + usize::from(count);
        self.thread.stack.resize(length, Value::Nil);
    }

    /// Pops two operands, in reverse order if `swapped`.
    fn pop_ordered(&mut self, swapped: bool) -> (Value, Value) {
        let right = self.pop();
        let left = self.pop();
        if swapped { (right, left) } else { (left, right) }
    }

    /// Stores an entry in the table under construction.
    fn add_item(&mut self, key: Value, value: Value) -> Result<(), Fault> {
        let table = self.thread.stack.last().copied().unwrap_or_default();
        self.set_index(table, key, value)
    }

    fn add_list(&mut self, first: usize, values: Count) -> Result<(), Fault> {
        let from = self.thread.stack.len() - self.count(values);
        let (below, values) = self.thread.stack.split_at(from);
        if let Some(Value::Table(table)) = below.last() {
            self.heap.budget.steps(values.len() / 4)?;
            self.heap.change(*table, |table, strings| table.set_list(first, values, strings))?;
        }
        self.thread.stack.truncate(from);
        Ok(())
    }

    /// Returns true if a Lua function has replaced the current frame. A native function runs to completion,
    /// and the next instruction returns its results.
    fn tail_call(&mut self, frame: &Frame, arguments: Count) -> Result<bool, Fault> {
        let arguments = self.count(arguments);
        let caller = self.thread.frames.len() - 1;
        self.thread.frames[caller].next = self.next;
        if !self.call(arguments, Count::ALL)? {
            return Ok(false);
        }
        // Replace the caller's frame and its part of the value stack.
        let mut called = self.frame();
        let moved = called.results_at - frame.results_at;
        self.thread.stack.drain(frame.results_at..called.results_at);
        called.base -= moved;
        called.results_at = frame.results_at;
        called.results = frame.results;
        called.from_native = frame.from_native;
        called.is_tail_call = true;
        self.thread.frames.truncate(caller);
        self.thread.frames.push(called);
        Ok(true)
    }

    /// Pops the innermost frame. Returns whether control goes back to native code.
    fn return_values(&mut self, count: usize) -> bool {
        let Some(frame) = self.thread.frames.pop() else { return true };
        self.leave_results(frame.results_at, count, frame.results);
        frame.from_native
    }

    fn closure(&mut self, frame: &Frame, place: u32) -> Result<(), Fault> {
        let prototype = self.heap.prototype((frame.prototype.prototypes + place) as usize);
        let mut captures = Vec::with_capacity(usize::from(prototype.captured));
        for place in 0..prototype.captured {
            captures.push(self.capture(frame, prototype, place)?);
        }
        let function = self.heap.new_function(Code::Script(prototype), &captures)?;
        self.push(Value::Function(function));
        Ok(())
    }

    /// Returns the cell for an upvalue of a new closure. A local moves into a cell when it is first captured.
    fn capture(&mut self, frame: &Frame, prototype: Prototype, place: u16) -> Result<CellId, Fault> {
        let capture = self.heap.capture(prototype, place);
        if !capture.is_local {
            return Ok(self.heap.captured(frame.captures, capture.place));
        }
        let slot = frame.base + usize::from(capture.place);
        if let Value::Shared(cell) = self.thread.stack[slot] {
            return Ok(cell);
        }
        let cell = self.heap.new_cell(self.thread.stack[slot])?;
        self.thread.stack[slot] = Value::Shared(cell);
        Ok(cell)
    }

    /// The number of varargs in a frame. They are stored directly below its locals.
    const fn vararg_count(frame: &Frame) -> usize {
        frame.base - frame.results_at - 1
    }

    fn varargs(&mut self, frame: &Frame, wanted: Count) -> Result<(), Fault> {
        let from = frame.base - Self::vararg_count(frame);
        let at = self.thread.stack.len();
        let count = if wanted.is_open() {
            Self::vararg_count(frame)
        } else {
            Self::vararg_count(frame).min(wanted.fixed())
        };
        self.heap.budget.steps(count / 8)?;
        self.thread.stack.extend_from_within(from..from + count);
        self.leave_results(at, count, wanted);
        Ok(())
    }

    fn vararg_table(&mut self, frame: &Frame) -> Result<(), Fault> {
        let from = frame.base - Self::vararg_count(frame);
        let table = self.heap.new_list(self.thread.stack[from..frame.base].to_vec())?;
        self.heap.set_named(table, b"n", Value::Number(Self::vararg_count(frame) as f64))?;
        self.push(Value::Table(table));
        Ok(())
    }

    /// Coerces the start, limit and step of a loop to numbers. Pushes the counter if the loop runs at all.
    fn for_prepare(&mut self) -> Result<bool, Fault> {
        let from = self.thread.stack.len() - 3;
        for (offset, what) in ["initial value", "limit", "step"].into_iter().enumerate() {
            let Some(number) = self.as_number(self.thread.stack[from + offset])? else {
                return Err(self.operation_error(&format!("'for' {what} must be a number")));
            };
            self.thread.stack[from + offset] = Value::Number(number);
        }
        let start = self.thread.stack[from];
        Ok(self.continue_loop(start))
    }

    fn for_next(&mut self) -> bool {
        match self.thread.stack[self.thread.stack.len() - 3..] {
            [Value::Number(counter), _, Value::Number(step)] => {
                self.continue_loop(Value::Number(counter + step))
            }
            _ => false,
        }
    }

    /// Pushes the loop counter and returns true if it is within the limit.
    fn continue_loop(&mut self, counter: Value) -> bool {
        let from = self.thread.stack.len() - 3;
        let within = match (counter, &self.thread.stack[from + 1..]) {
            (Value::Number(counter), [Value::Number(limit), Value::Number(step)]) => {
                if *step > 0.0 {
                    counter <= *limit
                } else {
                    *limit <= counter
                }
            }
            _ => false,
        };
        if within {
            self.thread.stack[from] = counter;
            self.push(counter);
        }
        within
    }
}

const fn jump(next: usize, distance: i32) -> usize {
    next.wrapping_add_signed(distance as isize)
}
