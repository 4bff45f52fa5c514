//! Storage for strings, tables, functions and loaded chunks. There is no garbage collector: when a run ends,
//! the heap is reset to a baseline that is identical for every run.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use super::{
    budget::{Budget, Fault},
    chunk::{Capture, Chunk, Constant, Op, Prototype},
    strings::Strings,
    table::Table,
    thread::Thread,
    value::{CellId, FunctionId, TableId, Text, ThreadId, VALUE_BYTES, Value},
};

/// The bytes charged for a table, a list item, a field and a function, including spare capacity. These are
/// literals because type layout may vary between compilers, and all replicas must charge the same.
const TABLE_BYTES: usize = 160;
const ITEM_BYTES: usize = 32;
const FIELD_BYTES: usize = 96;
const FUNCTION_BYTES: usize = 96;

/// The spare capacity, in objects, that each arena keeps between runs to avoid reallocation.
const SPARE_OBJECTS: usize = 1 << 12;
/// The spare capacity for a function library. It is small because there may be thousands of libraries, each
/// with its own heap.
const LIBRARY_SPARE_OBJECTS: usize = 1 << 7;

/// The body of a function.
///
/// `N` is the machine's representation of a native function. It is opaque to the heap.
#[derive(Clone, Copy)]
pub(super) enum Code<N> {
    Script(Prototype),
    Native(N),
}

/// A closure. Its upvalues are stored contiguously in [`Heap::captures`].
#[derive(Clone, Copy)]
pub(super) struct Function<N> {
    pub(super) code: Code<N>,
    pub(super) captures: u32,
}

/// A chunk whose code and constants have been appended to the heap.
pub(super) struct Loaded {
    pub(super) chunk: Arc<Chunk>,
    /// Offset of the chunk's first instruction in `Heap::code`.
    pub(super) code: usize,
}

/// The length of each arena.
#[derive(Default)]
struct Lengths {
    text: usize,
    tables: usize,
    functions: usize,
    captures: usize,
    cells: usize,
    code: usize,
    constants: usize,
    prototypes: usize,
    chunks: usize,
}

/// The state from which every run starts: the standard library, and any objects that a function library's
/// top-level code created.
#[derive(Default)]
struct Baseline {
    lengths: Lengths,
    /// Copies of everything that a run can modify.
    cells: Vec<Value>,
    tables: BTreeMap<usize, Table>,
}

/// Owns every object that a `Value` can refer to.
pub(super) struct Heap<N> {
    pub(super) budget: Budget,
    pub(super) strings: Strings,
    tables: Vec<Table>,
    functions: Vec<Function<N>>,
    captures: Vec<CellId>,
    cells: Vec<Value>,
    pub(super) threads: Vec<Thread>,
    pub(super) code: Vec<Op>,
    constants: Vec<Value>,
    prototypes: Vec<Prototype>,
    chunks: Vec<Loaded>,
    /// The length of each arena after the standard library was built.
    library: Lengths,
    baseline: Baseline,
    spare_objects: usize,
    /// The metatable shared by all strings.
    pub(super) string_metatable: Option<TableId>,
    /// The string for each variant of [`Known`], in declaration order.
    known: [Text; Known::NAMES.len()],
}

/// The parts of the heap that an instruction can use without allocating.
pub(super) struct View<'h> {
    pub(super) code: &'h [Op],
    pub(super) constants: &'h [Value],
    pub(super) captures: &'h [CellId],
    pub(super) cells: &'h mut [Value],
    pub(super) tables: &'h mut [Table],
    pub(super) strings: &'h Strings,
}

/// Keys that the interpreter itself looks up in tables: metamethod names and reply fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    Index,
    NewIndex,
    Call,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Concat,
    Equal,
    Less,
    LessOrEqual,
    ToString,
    Metatable,
    Err,
    Ok,
    Double,
    Map,
    Set,
    BigNumber,
    Verbatim,
    String,
    Format,
}

impl Known {
    const NAMES: [&str; 25] = [
        "__index",
        "__newindex",
        "__call",
        "__add",
        "__sub",
        "__mul",
        "__div",
        "__mod",
        "__pow",
        "__unm",
        "__concat",
        "__eq",
        "__lt",
        "__le",
        "__tostring",
        "__metatable",
        "err",
        "ok",
        "double",
        "map",
        "set",
        "big_number",
        "verbatim_string",
        "string",
        "format",
    ];
}

impl<N: Copy> Heap<N> {
    pub(super) fn new() -> Self {
        let mut strings = Strings::new();
        Self {
            known: Known::NAMES.map(|name| strings.add(name.as_bytes())),
            budget: Budget::UNLIMITED,
            strings,
            tables: Vec::new(),
            functions: Vec::new(),
            captures: Vec::new(),
            cells: Vec::new(),
            threads: Vec::new(),
            code: Vec::new(),
            constants: Vec::new(),
            prototypes: Vec::new(),
            chunks: Vec::new(),
            library: Lengths::default(),
            baseline: Baseline::default(),
            spare_objects: SPARE_OBJECTS,
            string_metatable: None,
        }
    }

    fn lengths(&self) -> Lengths {
        Lengths {
            text: self.strings.len(),
            tables: self.tables.len(),
            functions: self.functions.len(),
            captures: self.captures.len(),
            cells: self.cells.len(),
            code: self.code.len(),
            constants: self.constants.len(),
            prototypes: self.prototypes.len(),
            chunks: self.chunks.len(),
        }
    }

    /// Freezes everything allocated so far and retains it across runs.
    pub(super) fn finish_library(&mut self) {
        for table in &mut self.tables {
            table.frozen = true;
        }
        (self.library, self.baseline.lengths) = (self.lengths(), self.lengths());
    }

    /// Makes the current state the one from which every later run starts. No coroutine may exist, and later
    /// runs must reach the retained tables only through functions. Returns the cost, in steps, of restoring
    /// this state with [`clear`](Self::clear).
    pub(super) fn set_baseline(&mut self) -> usize {
        // A function reaches a table only through an upvalue, so other tables are garbage and need no copy.
        let (mut tables, mut reached) = (BTreeMap::new(), self.cells.clone());
        while let Some(value) = reached.pop() {
            if let Value::Table(id) = value
                && !self.table(id).frozen
                && let Entry::Vacant(copy) = tables.entry(id.0 as usize)
            {
                copy.insert(Table::default()).reset_to(self.table(id));
                reached.extend(self.table(id).iter().flat_map(<[Value; 2]>::from));
            }
        }
        let steps = self.cells.len() / 2 + tables.values().map(|table| 4 + table.places()).sum::<usize>();
        self.baseline = Baseline { lengths: self.lengths(), cells: self.cells.clone(), tables };
        self.spare_objects = LIBRARY_SPARE_OBJECTS;
        steps
    }

    /// Frees everything that the last run allocated, and undoes its changes to the objects of the baseline.
    pub(super) fn clear(&mut self) {
        fn truncate<T>(arena: &mut Vec<T>, len: usize, spare: usize) {
            arena.truncate(len);
            arena.shrink_to(2 * len + spare);
        }
        let Baseline { lengths, cells, tables } = &self.baseline;
        let spare = self.spare_objects;
        self.strings.truncate(lengths.text, 256 * spare);
        truncate(&mut self.tables, lengths.tables, spare);
        truncate(&mut self.functions, lengths.functions, spare);
        truncate(&mut self.captures, lengths.captures, spare);
        truncate(&mut self.cells, lengths.cells, spare);
        truncate(&mut self.threads, 0, spare);
        truncate(&mut self.code, lengths.code, 16 * spare);
        truncate(&mut self.constants, lengths.constants, spare);
        truncate(&mut self.prototypes, lengths.prototypes, spare);
        truncate(&mut self.chunks, lengths.chunks, spare);
        self.cells.copy_from_slice(cells);
        for (id, original) in tables {
            self.tables[*id].reset_to(original);
        }
    }

    /// Loads a chunk and returns its main function.
    pub(super) fn load(&mut self, chunk: &Arc<Chunk>) -> Result<FunctionId, Fault> {
        self.budget.bytes(chunk.size())?;
        let (code, constants, prototypes) = (self.code.len(), self.constants.len(), self.prototypes.len());
        let text = self.strings.add(&chunk.text);
        self.code.extend_from_slice(&chunk.code);
        self.constants.extend(chunk.constants.iter().map(|constant| match *constant {
            Constant::Number(number) => Value::Number(number),
            Constant::String { start, len } => Value::String(Text { start: text.start + start, len }),
        }));
        self.prototypes.extend(chunk.prototypes.iter().map(|prototype| Prototype {
            start: prototype.start + code as u32,
            chunk: self.chunks.len() as u32,
            constants: constants as u32,
            prototypes: prototypes as u32,
            ..*prototype
        }));
        self.chunks.push(Loaded { chunk: Arc::clone(chunk), code });
        let whole = self.prototypes.last().copied().unwrap_or_default();
        self.new_function(Code::Script(whole), &[])
    }

    pub(super) fn view(&mut self) -> View<'_> {
        let Self { code, constants, captures, cells, tables, strings, .. } = self;
        View { code, constants, captures, cells, tables, strings }
    }

    pub(super) fn chunk_at(&self, chunk: u32) -> &Loaded {
        &self.chunks[chunk as usize]
    }

    pub(super) fn prototype(&self, place: usize) -> Prototype {
        self.prototypes[place]
    }

    /// Describes the upvalue at index `place` of `prototype`.
    pub(super) fn capture(&self, prototype: Prototype, place: u16) -> Capture {
        self.chunks[prototype.chunk as usize].chunk.captures[prototype.captures as usize + usize::from(place)]
    }

    pub(super) fn constant(&self, place: usize) -> Value {
        self.constants[place]
    }

    pub(super) fn new_string(&mut self, bytes: &[u8]) -> Result<Value, Fault> {
        self.budget.bytes(bytes.len())?;
        Ok(Value::String(self.strings.add(bytes)))
    }

    pub(super) fn new_table(&mut self, list: usize, fields: usize) -> Result<TableId, Fault> {
        self.budget.bytes(TABLE_BYTES + list * ITEM_BYTES + fields * FIELD_BYTES)?;
        Ok(self.push_table(Table::with_capacity(list, fields)))
    }

    pub(super) fn new_list(&mut self, list: Vec<Value>) -> Result<TableId, Fault> {
        self.budget.bytes(TABLE_BYTES + list.len() * ITEM_BYTES)?;
        Ok(self.push_table(Table::from_list(list)))
    }

    /// Replaces a table, even a frozen library table, with a list of `strings`.
    pub(super) fn replace_with_strings(&mut self, table: TableId, strings: &[&[u8]]) -> Result<(), Fault> {
        self.budget.bytes(strings.iter().map(|string| string.len() + ITEM_BYTES).sum())?;
        let list = strings.iter().map(|string| Value::String(self.strings.add(string))).collect();
        self.tables[table.0 as usize] = Table::from_list(list);
        Ok(())
    }

    fn push_table(&mut self, table: Table) -> TableId {
        self.tables.push(table);
        TableId(self.tables.len() as u32 - 1)
    }

    pub(super) fn table(&self, table: TableId) -> &Table {
        &self.tables[table.0 as usize]
    }

    /// Only for setting the metatable and sorting the list. Growth must go through [`set`](Self::set) or a
    /// similar method, which charges for it.
    pub(super) fn table_mut(&mut self, table: TableId) -> &mut Table {
        &mut self.tables[table.0 as usize]
    }

    /// A raw lookup, which ignores the metatable.
    pub(super) fn get(&self, table: TableId, key: Value) -> Value {
        self.table(table).get(key, &self.strings)
    }

    /// Charges for a lookup, which reads the whole key.
    pub(super) const fn charge_for_key(&mut self, key: Value) -> Result<(), Fault> {
        match key {
            Value::String(text) => self.budget.charge_scan(text.len()),
            _ => Ok(()),
        }
    }

    /// A raw lookup of a predefined key.
    pub(super) fn get_known(&self, table: TableId, name: Known) -> Value {
        self.get(table, Value::String(self.known[name as usize]))
    }

    /// A raw store, which ignores the metatable. `key` must not be nil or NaN, and the table must not be
    /// frozen.
    pub(super) fn set(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Fault> {
        self.change(table, |table, strings| table.set(key, value, strings))
    }

    /// A raw store under a string key.
    pub(super) fn set_named(&mut self, table: TableId, name: &[u8], value: Value) -> Result<(), Fault> {
        let name = self.new_string(name)?;
        self.set(table, name, value)
    }

    /// Applies `change` to a table and charges for any growth.
    pub(super) fn change<R>(
        &mut self,
        table: TableId,
        change: impl FnOnce(&mut Table, &Strings) -> R,
    ) -> Result<R, Fault> {
        let table = &mut self.tables[table.0 as usize];
        let before = (table.list().len(), table.places());
        let result = change(table, &self.strings);
        let after = (table.list().len(), table.places());
        if after != before {
            let items = after.0.saturating_sub(before.0);
            let fields = (after.1 - after.0).saturating_sub(before.1 - before.0);
            self.budget.bytes(items * ITEM_BYTES + fields * FIELD_BYTES)?;
        }
        Ok(result)
    }

    pub(super) fn new_function(&mut self, code: Code<N>, captures: &[CellId]) -> Result<FunctionId, Fault> {
        self.budget.bytes(FUNCTION_BYTES + captures.len() * 8)?;
        self.functions.push(Function { code, captures: self.captures.len() as u32 });
        self.captures.extend_from_slice(captures);
        Ok(FunctionId(self.functions.len() as u32 - 1))
    }

    /// Creates a native closure with `values` as its upvalues.
    pub(super) fn new_native(&mut self, native: N, values: &[Value]) -> Result<Value, Fault> {
        let mut cells = Vec::with_capacity(values.len());
        for value in values {
            cells.push(self.new_cell(*value)?);
        }
        Ok(Value::Function(self.new_function(Code::Native(native), &cells)?))
    }

    pub(super) fn function(&self, function: FunctionId) -> Function<N> {
        self.functions[function.0 as usize]
    }

    /// Whether `value` is a Lua function, as opposed to a native one.
    pub(super) fn is_script_function(&self, value: Value) -> bool {
        matches!(value, Value::Function(function) if matches!(self.function(function).code, Code::Script(_)))
    }

    pub(super) fn new_cell(&mut self, value: Value) -> Result<CellId, Fault> {
        self.budget.bytes(VALUE_BYTES * 2)?;
        self.cells.push(value);
        Ok(CellId(self.cells.len() as u32 - 1))
    }

    pub(super) fn cell(&self, cell: CellId) -> Value {
        self.cells[cell.0 as usize]
    }

    pub(super) fn set_cell(&mut self, cell: CellId, value: Value) {
        self.cells[cell.0 as usize] = value;
    }

    /// The cell of a closure's upvalue.
    pub(super) fn captured(&self, captures: u32, place: u16) -> CellId {
        self.captures[captures as usize + usize::from(place)]
    }

    /// An object ID for `tostring`, or `None` for an object of the standard library. IDs count from the end
    /// of the standard library, so they stay the same if a release adds to it.
    pub(super) fn number_of(&self, value: Value) -> Option<u32> {
        match value {
            Value::Table(TableId(id)) => id.checked_sub(self.library.tables as u32).map(|id| id + 1),
            Value::Function(FunctionId(id)) => id.checked_sub(self.library.functions as u32).map(|id| id + 1),
            Value::Thread(ThreadId(id)) => Some(id + 1),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_of_a_function_library_releases_the_memory_of_a_large_call() {
        let mut heap = Heap::<()>::new();
        heap.set_baseline();
        for _ in 0..10_000 {
            heap.new_table(0, 0).unwrap();
        }
        heap.clear();
        assert!(heap.tables.capacity() * size_of::<Table>() < 32 << 10);
    }
}
