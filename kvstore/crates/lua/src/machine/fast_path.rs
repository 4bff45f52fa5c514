//! The fast path of the dispatch loop: instructions that cost exactly one step, and that neither call,
//! allocate nor fail.
//!
//! It works on borrowed slices instead of the `Machine`, so that the compiler can keep its state in
//! registers. It is only an optimization: the `execute` module implements every instruction, with the same
//! result and cost.

#![allow(clippy::inline_always, reason = "a call would force the state from registers into memory")]

use super::state::{Callable, Machine};
use crate::{
    budget::BYTES_PER_STEP,
    chunk::{Op, jump},
    fault::Fault,
    heap::View,
    number,
    thread::Frame,
    value::{TableId, Value},
};

/// The number of free stack slots that the fast path reserves. It leaves an instruction that needs more to
/// `execute`.
const SPARE_SLOTS: usize = 6;

/// Executes instructions from `next` on. Returns the first one that is left to `execute`, after charging its
/// step and setting `m.next` to the index after it.
///
/// The budget is checked only at jumps and charged at the end. Overrunning it is unobservable, because no
/// instruction here reaches the host, and an exhausted run is discarded.
#[inline]
pub(super) fn run(m: &mut Machine<'_>, frame: &Frame, next: usize) -> Result<Op, Fault> {
    // Entering the loop takes as long as several instructions, so skip it if it would probably end at once.
    match m.heap.chunk_at(frame.prototype.chunk).chunk.code[next] {
        op @ (Op::Call { .. }
        | Op::TailCall { .. }
        | Op::Return(_)
        | Op::Closure(_)
        | Op::Concat(_)
        | Op::Table { .. }
        | Op::SetIndex
        | Op::AddField(_)
        | Op::AddList { .. }
        | Op::ForEach(_)) => {
            m.next = next + 1;
            m.heap.budget.steps(1)?;
            Ok(op)
        }
        _ => run_loop(m, frame, next),
    }
}

#[inline(never)]
fn run_loop(m: &mut Machine<'_>, frame: &Frame, mut next: usize) -> Result<Op, Fault> {
    let allowed = m.heap.budget.steps_left();
    let top = m.thread.stack.len();
    m.thread.stack.extend([Value::Nil; SPARE_SLOTS]);
    let mut path = FastPath {
        heap: m.heap.view(frame.prototype.chunk),
        stack: Stack { slots: &mut m.thread.stack, top },
        frame,
        globals: m.globals,
    };
    // `steps` counts the instructions up to and including the last jump; `target` is where that jump led.
    let mut steps = 0;
    let mut target = next;
    while let Some(flow) = path.step(next) {
        next += 1;
        if let Flow::Jump(distance) = flow {
            steps += (next - target) as u64;
            next = jump(next, distance);
            target = next;
            if steps > allowed {
                break;
            }
        }
    }
    // Every function ends with a `Return`, which is left to `execute`, so `next` is in bounds.
    let op = path.heap.code[next];
    let top = path.stack.top;
    m.thread.stack.truncate(top);
    m.next = next + 1;
    m.heap.budget.charge(steps + (m.next - target) as u64)?;
    Ok(op)
}

/// Where execution continues after an instruction.
enum Flow {
    Next,
    Jump(i32),
}

struct FastPath<'m> {
    heap: View<'m, Callable>,
    stack: Stack<'m>,
    frame: &'m Frame,
    globals: TableId,
}

impl FastPath<'_> {
    /// Executes the instruction `at`, or returns `None` and changes nothing.
    #[inline(always)]
    fn step(&mut self, at: usize) -> Option<Flow> {
        let Self { heap, stack, frame, globals } = self;
        let constant = |place: u32| heap.constants.get(place as usize);
        match *heap.code.get(at)? {
            Op::Boolean(value) => stack.push(Value::Boolean(value))?,
            Op::Constant(place) => stack.push(*constant(place)?)?,
            Op::Local(slot) => match *stack.slots.get(frame.base + usize::from(slot))? {
                // Copy the tag and the payload separately. They may just have been written by two stores, and
                // one wide load of both would stall the CPU.
                Value::Number(number) => stack.push(Value::Number(number))?,
                Value::Shared(cell) => stack.push(*heap.cells.get(cell.0 as usize)?)?,
                value => stack.push(value)?,
            },
            Op::SetLocal(slot) => {
                let (value, locals) = stack.slots.get_mut(..stack.top)?.split_last_mut()?;
                match locals.get_mut(frame.base + usize::from(slot))? {
                    Value::Shared(cell) => *heap.cells.get_mut(cell.0 as usize)? = *value,
                    local => *local = *value,
                }
                stack.top -= 1;
            }
            Op::Captured(place) => {
                let cell = heap.functions.get(frame.function.0 as usize)?.captures.get(usize::from(place))?;
                stack.push(*heap.cells.get(cell.0 as usize)?)?;
            }
            Op::Global(name) => stack.push(lookup(heap, &Value::Table(*globals), constant(name)?)?)?,
            Op::Field(name) => {
                let [object] = stack.operands()?;
                *object = lookup(heap, object, constant(name)?)?;
            }
            Op::Index => {
                let [object, key] = stack.operands()?;
                *object = lookup(heap, object, key)?;
                stack.top -= 1;
            }
            Op::SetField(name) => {
                let [object, value] = stack.operands()?;
                overwrite(heap, object, constant(name)?, value)?;
                stack.top -= 2;
            }
            Op::SetIndex => {
                let [object, key, value] = stack.operands()?;
                overwrite(heap, object, key, value)?;
                stack.top -= 3;
            }
            Op::Length => {
                let [object] = stack.operands()?;
                let Value::Table(table) = object else { return None };
                *object = Value::Number(heap.tables.get(table.0 as usize)?.length() as f64);
            }
            Op::Add => stack.on_numbers(|left, right| Value::Number(left + right))?,
            Op::Subtract => stack.on_numbers(|left, right| Value::Number(left - right))?,
            Op::Multiply => stack.on_numbers(|left, right| Value::Number(left * right))?,
            Op::Divide => stack.on_numbers(|left, right| Value::Number(left / right))?,
            Op::Modulo => stack.on_numbers(|left, right| Value::Number(number::modulo(left, right)))?,
            Op::Equal => stack.on_numbers(|left, right| Value::Boolean(left == right))?,
            Op::NotEqual => stack.on_numbers(|left, right| Value::Boolean(left != right))?,
            Op::Less => stack.on_numbers(|left, right| Value::Boolean(left < right))?,
            Op::LessOrEqual => stack.on_numbers(|left, right| Value::Boolean(left <= right))?,
            Op::Greater => stack.on_numbers(|left, right| Value::Boolean(left > right))?,
            Op::GreaterOrEqual => stack.on_numbers(|left, right| Value::Boolean(left >= right))?,
            Op::Jump(distance) => return Some(Flow::Jump(distance)),
            Op::JumpIfFalse(distance) => {
                let [condition] = stack.operands()?;
                let flow = if condition.is_true() { Flow::Next } else { Flow::Jump(distance) };
                stack.top -= 1;
                return Some(flow);
            }
            Op::ForNext(distance) => {
                let state = stack.slots.get_mut(..=stack.top)?.last_chunk_mut()?;
                let [Value::Number(counter), Value::Number(limit), Value::Number(step), variable] = state
                else {
                    return None;
                };
                if number::is_in_loop(*counter + *step, *limit, *step) {
                    *counter += *step;
                    *variable = Value::Number(*counter);
                    stack.top += 1;
                    return Some(Flow::Jump(distance));
                }
            }
            Op::ForEachEnd { variables, .. } => {
                let upto_first = stack.slots.get_mut(..=stack.top - usize::from(variables))?;
                let [control, first] = upto_first.last_chunk_mut().filter(|[_, first]| !first.is_nil())?;
                *control = *first;
            }
            Op::Drop(count) => stack.top -= usize::from(count),
            _ => return None,
        }
        Some(Flow::Next)
    }
}

/// A value stack of fixed capacity. `slots[..top]` are in use.
struct Stack<'m> {
    slots: &'m mut [Value],
    top: usize,
}

impl Stack<'_> {
    #[inline]
    fn push(&mut self, value: Value) -> Option<()> {
        *self.slots.get_mut(self.top)? = value;
        self.top += 1;
        Some(())
    }

    /// The top `N` values.
    #[inline]
    fn operands<const N: usize>(&mut self) -> Option<&mut [Value; N]> {
        self.slots.get_mut(..self.top)?.last_chunk_mut()
    }

    /// Replaces the top two values with the result of `operation`, if both are numbers.
    #[inline]
    fn on_numbers(&mut self, operation: impl Fn(f64, f64) -> Value) -> Option<()> {
        let operands = self.operands()?;
        let [Value::Number(left), Value::Number(right)] = *operands else { return None };
        operands[0] = operation(left, right);
        self.top -= 1;
        Some(())
    }
}

/// Whether looking up `key` costs no additional steps.
const fn is_short(key: &Value) -> bool {
    !matches!(key, Value::String(text) if text.len() >= BYTES_PER_STEP)
}

/// Returns `object[key]` unless it is `nil`. That case is left to `execute`, because a metamethod may apply.
#[inline(always)]
fn lookup(heap: &View<'_, Callable>, object: &Value, key: &Value) -> Option<Value> {
    let (Value::Table(table), true) = (object, is_short(key)) else { return None };
    heap.tables.get(table.0 as usize)?.slot(key, heap.strings).copied().filter(|value| !value.is_nil())
}

/// Executes `object[key] = value` if the key already has a value. Other stores are left to `execute`, because
/// a metamethod may apply or the table may grow.
#[inline(always)]
fn overwrite(heap: &mut View<'_, Callable>, object: &Value, key: &Value, value: &Value) -> Option<()> {
    let (Value::Table(table), true) = (object, is_short(key)) else { return None };
    let table = heap.tables.get_mut(table.0 as usize).filter(|table| !table.frozen)?;
    *table.slot_mut(key, heap.strings).filter(|old| !old.is_nil())? = *value;
    Some(())
}
