//! Creating and accessing objects, and what they are charged.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use super::{arena::Arena, known::Known};
use crate::{
    budget::Budget,
    chunk::{Capture, Chunk, Constant, Op, Prototype},
    fault::Fault,
    strings::Strings,
    table::Table,
    thread::Thread,
    value::{CellId, FunctionId, TableId, Text, ThreadId, VALUE_BYTES, Value},
};

/// The bytes charged for each kind of object, including spare capacity. These are literals because type layout
/// may vary between compilers, and all replicas must charge the same.
const TABLE_BYTES: usize = 160;
const ITEM_BYTES: usize = 32;
const FIELD_BYTES: usize = 96;
const FUNCTION_BYTES: usize = 96;
const CHUNK_BYTES: usize = 512;
pub(super) const CELL_BYTES: usize = 2 * VALUE_BYTES;
pub(super) const THREAD_BYTES: usize = 512;

pub(super) fn table_bytes(table: &Table) -> usize {
    TABLE_BYTES + contents_bytes(table)
}

pub(super) fn contents_bytes(table: &Table) -> usize {
    table.list().len() * ITEM_BYTES + table.entries().len() * FIELD_BYTES
}

pub(super) const fn function_bytes(captures: usize) -> usize {
    FUNCTION_BYTES + captures * 8
}

/// The spare capacity, in objects, that each arena keeps between runs to avoid reallocation.
const SPARE_OBJECTS: usize = 1 << 12;
/// The spare capacity for a function library. It is small because there may be thousands of libraries, each
/// with its own heap.
const LIBRARY_SPARE_OBJECTS: usize = 1 << 7;

/// The body of a function.
///
/// `N` is the machine's representation of a native function. It is opaque to the heap.
#[derive(Clone, Copy)]
pub(crate) enum Code<N> {
    Script(Prototype),
    Native(N),
}

/// A closure.
pub(crate) struct Function<N> {
    pub(crate) code: Code<N>,
    /// The cells of its upvalues.
    pub(crate) captures: Box<[CellId]>,
}

impl<N> Default for Function<N> {
    fn default() -> Self {
        Self { code: Code::Script(Prototype::default()), captures: Box::default() }
    }
}

/// A chunk, and its constants as values of this heap.
#[derive(Default)]
pub(crate) struct Loaded {
    pub(crate) chunk: Arc<Chunk>,
    pub(crate) constants: Vec<Value>,
}

impl Loaded {
    pub(super) fn bytes(&self) -> usize {
        CHUNK_BYTES + self.chunk.size()
    }
}

/// Copies of everything that a run can modify in the baseline: the state from which every run starts. It
/// consists of the standard library, and any objects that a function library's top-level code created.
#[derive(Default)]
struct Baseline {
    cells: Vec<Value>,
    tables: BTreeMap<u32, Table>,
}

/// The number of objects in the standard library.
#[derive(Default)]
struct Builtins {
    tables: u32,
    functions: u32,
}

/// Owns every object that a `Value` can refer to.
pub(crate) struct Heap<N> {
    pub(crate) budget: Budget,
    pub(crate) strings: Strings,
    pub(super) tables: Arena<Table>,
    pub(super) functions: Arena<Function<N>>,
    pub(super) cells: Arena<Value>,
    pub(super) threads: Arena<Thread>,
    pub(super) chunks: Arena<Loaded>,
    /// Values that native code needs again after a callback, which may collect garbage. They are not on the
    /// thread's stack, because its size is charged.
    pub(crate) roots: Vec<Value>,
    /// The size of the buffers of native functions that are waiting for a callback.
    pub(crate) buffered_bytes: usize,
    builtins: Builtins,
    baseline: Baseline,
    spare_objects: usize,
    /// The metatable shared by all strings.
    pub(crate) string_metatable: Option<TableId>,
    /// The string for each variant of [`Known`], in declaration order.
    known: [Text; Known::NAMES.len()],
}

/// The parts of the heap that an instruction can use without allocating.
pub(crate) struct View<'h, N> {
    pub(crate) code: &'h [Op],
    pub(crate) constants: &'h [Value],
    pub(crate) functions: &'h [Function<N>],
    pub(crate) cells: &'h mut [Value],
    pub(crate) tables: &'h mut [Table],
    pub(crate) strings: &'h Strings,
}

impl<N: Copy> Heap<N> {
    pub(crate) fn new() -> Self {
        let mut strings = Strings::new();
        Self {
            known: Known::NAMES.map(|name| strings.add(name.as_bytes())),
            budget: Budget::UNLIMITED,
            strings,
            tables: Arena::default(),
            functions: Arena::default(),
            cells: Arena::default(),
            threads: Arena::default(),
            chunks: Arena::default(),
            roots: Vec::new(),
            buffered_bytes: 0,
            builtins: Builtins::default(),
            baseline: Baseline::default(),
            spare_objects: SPARE_OBJECTS,
            string_metatable: None,
        }
    }

    fn keep_all(&mut self) {
        self.strings.keep_all();
        self.tables.keep_all();
        self.functions.keep_all();
        self.cells.keep_all();
        self.chunks.keep_all();
    }

    /// Freezes everything allocated so far and retains it across runs.
    pub(crate) fn finish_library(&mut self) {
        for table in self.tables.slots_mut() {
            table.frozen = true;
        }
        self.keep_all();
        self.builtins =
            Builtins { tables: self.tables.kept() as u32, functions: self.functions.kept() as u32 };
    }

    /// Makes the current state the one from which every later run starts. No coroutine may exist, no garbage
    /// may have been collected, and later runs must reach the retained tables only through functions. Returns
    /// the cost, in steps, of restoring this state with [`clear`](Self::clear).
    pub(crate) fn set_baseline(&mut self) -> usize {
        // A function reaches a table only through an upvalue, so other tables are garbage and need no copy.
        let cells = self.cells.slots().to_vec();
        let mut tables = BTreeMap::new();
        let mut reached = cells.clone();
        while let Some(value) = reached.pop() {
            if let Value::Table(id) = value
                && !self.table(id).frozen
                && let Entry::Vacant(copy) = tables.entry(id.0)
            {
                copy.insert(Table::default()).reset_to(self.table(id));
                reached.extend(self.table(id).iter().flat_map(<[Value; 2]>::from));
            }
        }
        let steps = cells.len() / 2 + tables.values().map(|table| 4 + table.places()).sum::<usize>();
        self.baseline = Baseline { cells, tables };
        self.keep_all();
        self.spare_objects = LIBRARY_SPARE_OBJECTS;
        steps
    }

    /// The tables of the baseline that a run can modify, each with its original contents. `KEYS` and `ARGV`
    /// have none.
    pub(super) fn modifiable_baseline(&self) -> impl Iterator<Item = (u32, Option<&Table>)> {
        let inputs = (0..self.builtins.tables).filter(|id| !self.tables[*id].frozen);
        inputs.map(|id| (id, None)).chain(self.baseline.tables.iter().map(|(id, table)| (*id, Some(table))))
    }

    /// Frees everything that the last run allocated, and undoes its changes to the objects of the baseline.
    pub(crate) fn clear(&mut self) {
        let spare = self.spare_objects;
        self.strings.clear(256 * spare);
        self.tables.clear(spare);
        self.functions.clear(spare);
        self.cells.clear(spare);
        self.threads.clear(spare);
        self.chunks.clear(spare);
        self.roots.clear();
        self.roots.shrink_to(spare);
        self.buffered_bytes = 0;
        self.cells.slots_mut().copy_from_slice(&self.baseline.cells);
        for (id, original) in &self.baseline.tables {
            self.tables[*id].reset_to(original);
        }
        self.budget.memory.release();
    }

    /// Loads a chunk and returns its main function.
    pub(crate) fn load(&mut self, chunk: &Arc<Chunk>) -> Result<FunctionId, Fault> {
        self.budget.bytes(chunk.size())?;
        self.budget.memory.add(CHUNK_BYTES)?;
        let text = self.strings.add(&chunk.text);
        let constants = chunk.constants.iter().map(|constant| match *constant {
            Constant::Number(number) => Value::Number(number),
            Constant::String { start, len } => Value::String(Text { start: text.start + start, len }),
        });
        let id = self.chunks.add(Loaded { chunk: Arc::clone(chunk), constants: constants.collect() });
        let whole = chunk.prototypes.last().copied().unwrap_or_default();
        self.new_function(Code::Script(Prototype { chunk: id, ..whole }), Box::default())
    }

    /// A view for the code of `chunk`.
    #[inline]
    pub(crate) fn view(&mut self, chunk: u32) -> View<'_, N> {
        let loaded = &self.chunks[chunk];
        View {
            code: &loaded.chunk.code,
            constants: &loaded.constants,
            functions: self.functions.slots(),
            cells: self.cells.slots_mut(),
            tables: self.tables.slots_mut(),
            strings: &self.strings,
        }
    }

    pub(crate) fn chunk_at(&self, chunk: u32) -> &Loaded {
        &self.chunks[chunk]
    }

    /// The function at index `place` of `chunk`.
    pub(crate) fn prototype(&self, chunk: u32, place: u32) -> Prototype {
        Prototype { chunk, ..self.chunks[chunk].chunk.prototypes[place as usize] }
    }

    /// Describes the upvalue at index `place` of `prototype`.
    pub(crate) fn capture(&self, prototype: Prototype, place: u16) -> Capture {
        self.chunks[prototype.chunk].chunk.captures[prototype.captures as usize + usize::from(place)]
    }

    pub(crate) fn new_string(&mut self, bytes: &[u8]) -> Result<Value, Fault> {
        self.budget.bytes(bytes.len())?;
        Ok(Value::String(self.strings.add(bytes)))
    }

    #[inline]
    pub(crate) fn new_table(&mut self, list: usize, fields: usize) -> Result<TableId, Fault> {
        self.budget.bytes(TABLE_BYTES + list * ITEM_BYTES + fields * FIELD_BYTES)?;
        Ok(TableId(self.tables.add(Table::with_capacity(list, fields))))
    }

    pub(crate) fn new_list(&mut self, list: Vec<Value>) -> Result<TableId, Fault> {
        self.budget.bytes(TABLE_BYTES + list.len() * ITEM_BYTES)?;
        Ok(TableId(self.tables.add(Table::from_list(list))))
    }

    /// Replaces a table, even a frozen library table, with a list of `strings`.
    pub(crate) fn replace_with_strings(&mut self, table: TableId, strings: &[&[u8]]) -> Result<(), Fault> {
        self.budget.bytes(strings.iter().map(|string| string.len() + ITEM_BYTES).sum())?;
        self.tables[table.0]
            .reset_to_list(strings.iter().map(|string| Value::String(self.strings.add(string))));
        Ok(())
    }

    pub(crate) fn table(&self, table: TableId) -> &Table {
        &self.tables[table.0]
    }

    /// Only for setting the metatable and sorting the list. Growth must go through [`set`](Self::set) or a
    /// similar method, which charges for it.
    pub(crate) fn table_mut(&mut self, table: TableId) -> &mut Table {
        &mut self.tables[table.0]
    }

    /// A raw lookup, which ignores the metatable.
    pub(crate) fn get(&self, table: TableId, key: Value) -> Value {
        self.table(table).get(key, &self.strings)
    }

    /// Charges for a lookup, which reads the whole key.
    pub(crate) const fn charge_for_key(&mut self, key: Value) -> Result<(), Fault> {
        match key {
            Value::String(text) => self.budget.charge_scan(text.len()),
            _ => Ok(()),
        }
    }

    pub(crate) const fn known(&self, name: Known) -> Value {
        Value::String(self.known[name as usize])
    }

    /// A raw lookup of a predefined key.
    pub(crate) fn get_known(&self, table: TableId, name: Known) -> Value {
        self.get(table, self.known(name))
    }

    /// A raw store, which ignores the metatable. `key` must not be nil or NaN, and the table must not be
    /// frozen.
    pub(crate) fn set(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Fault> {
        self.change(table, |table, strings| table.set(key, value, strings))
    }

    /// Stores the next item of a list, if that is what `table[key] = value` does. Returns whether it did. This
    /// is only a shortcut for the most common way of filling a table.
    #[inline]
    pub(crate) fn try_append(&mut self, table: Value, key: Value, value: Value) -> Result<bool, Fault> {
        let (Value::Table(table), Value::Number(key)) = (table, key) else { return Ok(false) };
        let table = &mut self.tables[table.0];
        if value.is_nil() || !table.is_plain_append(key) {
            return Ok(false);
        }
        self.budget.bytes(ITEM_BYTES)?;
        table.append(value);
        Ok(true)
    }

    /// A raw store under a string key.
    pub(crate) fn set_named(&mut self, table: TableId, name: &[u8], value: Value) -> Result<(), Fault> {
        let name = self.new_string(name)?;
        self.set(table, name, value)
    }

    /// Applies `change` to a table and charges for any growth.
    pub(crate) fn change<R>(
        &mut self,
        table: TableId,
        change: impl FnOnce(&mut Table, &Strings) -> R,
    ) -> Result<R, Fault> {
        let table = &mut self.tables[table.0];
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

    pub(crate) fn new_function(
        &mut self,
        code: Code<N>,
        captures: Box<[CellId]>,
    ) -> Result<FunctionId, Fault> {
        self.budget.bytes(function_bytes(captures.len()))?;
        Ok(FunctionId(self.functions.add(Function { code, captures })))
    }

    /// Creates a native closure with `values` as its upvalues.
    pub(crate) fn new_native(&mut self, native: N, values: &[Value]) -> Result<Value, Fault> {
        let mut cells = Vec::with_capacity(values.len());
        for value in values {
            cells.push(self.new_cell(*value)?);
        }
        Ok(Value::Function(self.new_function(Code::Native(native), cells.into())?))
    }

    pub(crate) fn code(&self, function: FunctionId) -> Code<N> {
        self.functions[function.0].code
    }

    /// Whether `value` is a Lua function, as opposed to a native one.
    pub(crate) fn is_script_function(&self, value: Value) -> bool {
        matches!(value, Value::Function(function) if matches!(self.code(function), Code::Script(_)))
    }

    pub(crate) fn new_cell(&mut self, value: Value) -> Result<CellId, Fault> {
        self.budget.bytes(CELL_BYTES)?;
        Ok(CellId(self.cells.add(value)))
    }

    pub(crate) fn cell(&self, cell: CellId) -> Value {
        self.cells[cell.0]
    }

    pub(crate) fn set_cell(&mut self, cell: CellId, value: Value) {
        self.cells[cell.0] = value;
    }

    /// The cell of a closure's upvalue.
    pub(crate) fn captured(&self, function: FunctionId, place: u16) -> CellId {
        self.functions[function.0].captures[usize::from(place)]
    }

    /// Creates a coroutine that will run `function`.
    pub(crate) fn new_thread(&mut self, function: Value) -> Result<ThreadId, Fault> {
        self.budget.bytes(THREAD_BYTES)?;
        Ok(ThreadId(self.threads.add(Thread { stack: vec![function], ..Thread::default() })))
    }

    pub(crate) fn thread(&self, thread: ThreadId) -> &Thread {
        &self.threads[thread.0]
    }

    pub(crate) fn thread_mut(&mut self, thread: ThreadId) -> &mut Thread {
        &mut self.threads[thread.0]
    }

    /// An object ID for `tostring`, or `None` for an object of the standard library. IDs count from the end
    /// of the standard library, so they stay the same if a release adds to it.
    pub(crate) fn number_of(&self, value: Value) -> Option<u32> {
        let number = match value {
            Value::Table(TableId(id)) => self.tables.serial(id).checked_sub(self.builtins.tables),
            Value::Function(FunctionId(id)) => self.functions.serial(id).checked_sub(self.builtins.functions),
            Value::Thread(ThreadId(id)) => Some(self.threads.serial(id)),
            _ => None,
        };
        number.map(|number| number.wrapping_add(1))
    }
}
