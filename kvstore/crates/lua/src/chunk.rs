//! A compiled script: instructions for a machine with a stack.

/// One instruction. It takes its operands from the top of the stack, the last one first, and leaves its result there.
/// Local variables are the lowest places of a function's part of the stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    /// That many times `nil`.
    Nil(u16),
    Boolean(bool),
    Constant(u32),
    /// A local variable.
    Local(u16),
    SetLocal(u16),
    /// A variable of a function around this one.
    Captured(u16),
    SetCaptured(u16),
    Global(u32),
    SetGlobal(u32),
    /// Table → its field of that name.
    Field(u32),
    /// Table, key → value.
    Index,
    /// Table, value →.
    SetField(u32),
    /// Table, key, value →.
    SetIndex,
    /// Value →. Table and key lie that far below it and stay.
    SetBelow(u16),
    /// Object → its method of that name, object.
    Method(u32),
    /// → a table with room for that much.
    Table {
        list: u16,
        fields: u16,
    },
    /// Table, value → table.
    AddField(u32),
    /// Table, key, value → table.
    AddItem,
    /// Table, values → table. They are its items from `first` on, counted from 0.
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
    /// Joins that many strings.
    Concat(u16),
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Jump(i32),
    /// Condition →.
    JumpIfFalse(i32),
    /// Condition →.
    JumpIfTrue(i32),
    /// `and`: keeps a false value and jumps, or drops a true one.
    JumpOrDropTrue(i32),
    /// `or`: keeps a true value and jumps, or drops a false one.
    JumpOrDropFalse(i32),
    /// Function, arguments → results.
    Call {
        arguments: Count,
        results: Count,
    },
    /// Function, arguments → results, which the next instruction returns. A function of a script takes the place of the
    /// one that calls it.
    TailCall {
        arguments: Count,
    },
    /// Values →.
    Return(Count),
    /// → a function with what it captures.
    Closure(u32),
    /// → the arguments behind the named ones.
    Rest(Count),
    /// → the same as a table, with their number as `n`.
    RestTable,
    /// Checks a loop's start, limit and step; jumps behind the loop if there is nothing to do, else → the counter.
    ForPrepare(i32),
    /// Goes back to the loop's body while there is something to do, → the counter.
    ForNext(i32),
    /// Calls a loop's iterator: → that many variables.
    ForEach(u16),
    /// Leaves a loop when the first of that many variables is `nil`.
    ForEachEnd {
        variables: u16,
        jump: i32,
    },
    /// Drops that many values.
    Drop(u16),
}

/// How many values an instruction takes or leaves: a number, or one plus all that the instruction before left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count(u16);

impl Count {
    const OPEN: u16 = 1 << 15;
    /// As many as there are.
    pub(super) const ALL: Self = Self(Self::OPEN);
    pub(super) const NONE: Self = Self(0);
    pub(super) const ONE: Self = Self(1);

    /// So many; below 2^15, which the compiler sees to.
    pub(super) const fn exactly(values: u16) -> Self {
        Self(values)
    }

    /// So many, and all that the instruction before left.
    pub(super) const fn and_all(values: u16) -> Self {
        Self(values | Self::OPEN)
    }

    pub(super) const fn plus(self, more: u16) -> Self {
        Self(self.0 + more)
    }

    pub(super) const fn is_open(self) -> bool {
        self.0 & Self::OPEN != 0
    }

    /// The number without what is open.
    pub(super) const fn fixed(self) -> usize {
        (self.0 & !Self::OPEN) as usize
    }
}

/// A function of a script.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prototype {
    /// Its first instruction.
    pub(super) start: u32,
    /// How many arguments have names.
    pub(super) parameters: u16,
    /// Whether it keeps the others.
    pub(super) takes_rest: bool,
    /// Its captures among the chunk's.
    pub(super) captures: u32,
    pub(super) captured: u16,
    /// Where its chunk's constants and functions begin, once it is loaded, and which chunk that is.
    pub(super) constants: u32,
    pub(super) prototypes: u32,
    pub(super) chunk: u32,
}

/// A variable that a function takes from the one around it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capture {
    pub(super) name: u32,
    /// Whether it is a local variable there, or itself captured.
    pub(super) is_local: bool,
    pub(super) place: u16,
}

/// Where a local variable has its place, for error messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalName {
    pub(super) name: u32,
    pub(super) place: u16,
    pub(super) from: u32,
    pub(super) until: u32,
}

/// A constant.
#[derive(Clone, Copy, Debug)]
pub(super) enum Constant {
    Number(f64),
    /// A range of the chunk's text.
    String {
        start: u32,
        len: u32,
    },
}

/// All functions of one source text. Places count from the chunk's beginning.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    /// What error messages call it.
    pub(super) name: Vec<u8>,
    pub(super) code: Vec<Op>,
    /// The line of each instruction.
    pub(super) lines: Vec<u32>,
    pub(super) text: Vec<u8>,
    pub(super) constants: Vec<Constant>,
    /// The whole text's function is the last.
    pub(super) prototypes: Vec<Prototype>,
    pub(super) captures: Vec<Capture>,
    pub(super) locals: Vec<LocalName>,
}

impl Chunk {
    /// The bytes of a constant string.
    pub(super) fn string(&self, constant: u32) -> &[u8] {
        match self.constants.get(constant as usize) {
            Some(Constant::String { start, len }) => &self.text[*start as usize..][..*len as usize],
            _ => b"?",
        }
    }

    pub(super) fn is_string(&self, constant: u32) -> bool {
        matches!(self.constants.get(constant as usize), Some(Constant::String { .. }))
    }

    /// About how many bytes it takes.
    pub(super) const fn size(&self) -> usize {
        self.code.len() * 12 + self.constants.len() * 16 + self.text.len() + self.locals.len() * 16
    }
}

const _: () = assert!(size_of::<Op>() == 8);
