//! Compiled scripts: bytecode for a stack machine.

/// An instruction. It pops its operands, last operand first, and pushes its result. Local variables occupy
/// the lowest slots of a function's stack frame.
///
/// Stack effects are written as `operands → results`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    /// Pushes this many `nil` values.
    Nil(u16),
    Boolean(bool),
    Constant(u32),
    /// Pushes a local variable.
    Local(u16),
    SetLocal(u16),
    /// Pushes an upvalue: a variable of an enclosing function.
    Captured(u16),
    SetCaptured(u16),
    Global(u32),
    SetGlobal(u32),
    /// `table → value` of the named field.
    Field(u32),
    /// `table, key → value`
    Index,
    /// `table, value →`
    SetField(u32),
    /// `table, key, value →`
    SetIndex,
    /// `value →`. The table and key are this many slots below the value and remain on the stack.
    SetBelow(u16),
    /// `object → method, object`
    Method(u32),
    /// `→ table` with the given capacities.
    Table {
        list: u16,
        fields: u16,
    },
    /// `table, value → table`
    AddField(u32),
    /// `table, key, value → table`
    AddItem,
    /// `table, values → table`. Stores the values as list items, starting at the zero-based index `first`.
    AddList {
        first: u32,
        values: Count,
    },
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Not,
    Length,
    /// Concatenates this many values.
    Concat(u16),
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Jump(i32),
    /// `condition →`
    JumpIfFalse(i32),
    /// `condition →`
    JumpIfTrue(i32),
    /// `and`: jumps if the top value is false, and otherwise pops it.
    JumpOrDropTrue(i32),
    /// `or`: jumps if the top value is true, and otherwise pops it.
    JumpOrDropFalse(i32),
    /// `function, arguments → results`
    Call {
        arguments: Count,
        results: Count,
    },
    /// `function, arguments → results`, which the next instruction returns. If the callee is a Lua function,
    /// its frame replaces the caller's.
    TailCall {
        arguments: Count,
    },
    /// `values →`
    Return(Count),
    /// `→ closure`
    Closure(u32),
    /// `→ varargs`
    Vararg(Count),
    /// `→ table` of the varargs, with their count in the field `n`.
    VarargTable,
    /// Validates the start, limit and step of a numeric `for`. Pushes the counter, or jumps past the loop if
    /// it has no iterations.
    ForPrepare(i32),
    /// If iterations remain, pushes the next counter and jumps back to the loop body.
    ForNext(i32),
    /// Calls the iterator of a generic `for` and pushes this many loop variables.
    ForEach(u16),
    /// Exits a generic `for` if the first loop variable is `nil`.
    ForEachEnd {
        variables: u16,
        jump: i32,
    },
    /// Pops this many values.
    Drop(u16),
}

/// The target of a jump, given the index of the instruction after it.
pub(super) const fn jump(next: usize, distance: i32) -> usize {
    next.wrapping_add_signed(distance as isize)
}

/// The number of values that an instruction pops or pushes. An *open* count adds all results of the previous
/// instruction to a fixed number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count(u16);

impl Count {
    const OPEN: u16 = 1 << 15;
    /// An open count with no fixed part.
    pub(super) const ALL: Self = Self(Self::OPEN);
    pub(super) const NONE: Self = Self(0);
    pub(super) const ONE: Self = Self(1);

    /// A fixed count. The compiler guarantees `values < 2^15`.
    pub(super) const fn exactly(values: u16) -> Self {
        Self(values)
    }

    /// `values` plus all results of the previous instruction.
    pub(super) const fn and_all(values: u16) -> Self {
        Self(values | Self::OPEN)
    }

    pub(super) const fn plus(self, more: u16) -> Self {
        Self(self.0 + more)
    }

    pub(super) const fn is_open(self) -> bool {
        self.0 & Self::OPEN != 0
    }

    /// The fixed part of the count.
    pub(super) const fn fixed(self) -> usize {
        (self.0 & !Self::OPEN) as usize
    }
}

/// A compiled Lua function.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prototype {
    /// Index of the first instruction.
    pub(super) start: u32,
    /// Number of named parameters.
    pub(super) parameters: u16,
    /// Whether the function is variadic.
    pub(super) is_vararg: bool,
    /// Index of the function's first entry in `Chunk::captures`.
    pub(super) captures: u32,
    pub(super) captured: u16,
    /// The index of the chunk in the heap, once it is loaded.
    pub(super) chunk: u32,
}

/// An upvalue: a variable captured from the enclosing function.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capture {
    pub(super) name: u32,
    /// True if `place` refers to a local of the enclosing function, false if to one of its upvalues.
    pub(super) is_local: bool,
    pub(super) place: u16,
}

/// The stack slot and live range of a local variable, for error messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalName {
    pub(super) name: u32,
    pub(super) place: u16,
    pub(super) from: u32,
    pub(super) until: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Constant {
    Number(f64),
    /// A range of `Chunk::text`.
    String {
        start: u32,
        len: u32,
    },
}

/// All functions compiled from one source text. Indices are relative to the chunk.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// The chunk name shown in error messages.
    pub(super) name: Vec<u8>,
    pub(super) code: Vec<Op>,
    /// The source line of each instruction.
    pub(super) lines: Vec<u32>,
    pub(super) text: Vec<u8>,
    pub(super) constants: Vec<Constant>,
    /// The main function comes last.
    pub(super) prototypes: Vec<Prototype>,
    pub(super) captures: Vec<Capture>,
    pub(super) locals: Vec<LocalName>,
}

impl Chunk {
    /// The bytes of a string constant.
    pub(super) fn string(&self, constant: u32) -> &[u8] {
        match self.constants.get(constant as usize) {
            Some(Constant::String { start, len }) => &self.text[*start as usize..][..*len as usize],
            _ => b"?",
        }
    }

    pub(super) fn is_string(&self, constant: u32) -> bool {
        matches!(self.constants.get(constant as usize), Some(Constant::String { .. }))
    }

    /// Approximate memory use in bytes.
    pub(super) const fn size(&self) -> usize {
        self.code.len() * 12 + self.constants.len() * 16 + self.text.len() + self.locals.len() * 16
    }
}

const _: () = assert!(size_of::<Op>() == 8);
