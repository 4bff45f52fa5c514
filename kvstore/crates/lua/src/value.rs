//! Values: all of them fit into 16 bytes and are copied freely.

/// What a value takes.
pub(super) const VALUE_BYTES: usize = 16;
const _: () = assert!(size_of::<Value>() <= VALUE_BYTES);

/// A string: a range of the text that [`Strings`](super::strings::Strings) keeps, which made it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Text {
    pub(super) start: u32,
    pub(super) len: u32,
}

impl Text {
    pub(super) const fn len(self) -> usize {
        self.len as usize
    }

    /// The part between two offsets, which are cut to what there is.
    pub(super) fn slice(self, from: usize, to: usize) -> Self {
        let to = to.min(self.len());
        let from = from.min(to);
        Self { start: self.start + from as u32, len: (to - from) as u32 }
    }
}

/// A table, by its place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableId(pub(super) u32);

/// A function, by its place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FunctionId(pub(super) u32);

/// A coroutine, by its place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ThreadId(pub(super) u32);

/// A variable that closures share, by its place in the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CellId(pub(super) u32);

/// A value of a script.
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
    /// In the slot of a local variable only: closures share it, and its value is in this cell.
    Shared(CellId),
}

impl Value {
    /// Whether a condition takes it for true.
    pub(super) const fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    pub(super) const fn is_nil(self) -> bool {
        matches!(self, Self::Nil)
    }

    /// What `type` says.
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
