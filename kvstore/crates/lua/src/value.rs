//! Lua values. Every value is `Copy` and fits in 16 bytes.

/// The size of a value for memory accounting.
pub(super) const VALUE_BYTES: usize = 16;
const _: () = assert!(size_of::<Value>() <= VALUE_BYTES);

/// A string: a range of the [`Strings`](super::strings::Strings) arena that created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Text {
    pub(super) start: u32,
    pub(super) len: u32,
}

impl Text {
    pub(super) const fn len(self) -> usize {
        self.len as usize
    }

    /// The substring `from..to`, with both offsets clamped to the string.
    pub(super) fn slice(self, from: usize, to: usize) -> Self {
        let to = to.min(self.len());
        let from = from.min(to);
        Self { start: self.start + from as u32, len: (to - from) as u32 }
    }
}

/// The index of a table in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableId(pub(super) u32);

/// The index of a function in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FunctionId(pub(super) u32);

/// The index of a coroutine in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ThreadId(pub(super) u32);

/// The index in the heap of a variable that closures share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CellId(pub(super) u32);

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Value {
    #[default]
    Nil,
    Boolean(bool),
    Number(f64),
    String(Text),
    Table(TableId),
    Function(FunctionId),
    Thread(ThreadId),
    /// `cjson.null`.
    Null,
    /// A captured local, whose value lives in this cell. Appears only in the stack slot of a local variable.
    Shared(CellId),
}

impl Value {
    /// Lua truthiness: everything except `nil` and `false` is true.
    pub(super) const fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    pub(super) const fn is_nil(self) -> bool {
        matches!(self, Self::Nil)
    }

    /// The result of Lua's `type` function.
    pub(super) const fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table(_) => "table",
            Self::Function(_) => "function",
            Self::Thread(_) => "thread",
            Self::Null | Self::Shared(_) => "userdata",
        }
    }
}
