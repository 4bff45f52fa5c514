//! The garbage collector: it marks what is reachable, frees all other objects, and compacts the strings.
//!
//! Scripts cannot observe a collection. It costs no steps, objects keep their IDs, tables keep their order
//! and their tombstones, and the newest string remains the newest. Strings move, so no [`Value`] may be held
//! only in a Rust variable while a collection can run: see [`Heap::roots`].

#![allow(clippy::inline_always, reason = "most values need little work, so a call would dominate")]

use std::collections::VecDeque;

use super::objects::{CELL_BYTES, Code, Heap, THREAD_BYTES, contents_bytes, function_bytes, table_bytes};
use crate::{
    strings::{LiveTexts, Relocation},
    table::Table,
    thread::{Status, Thread},
    value::{CellId, FunctionId, TableId, ThreadId, Value},
};

/// Frees everything that neither the heap's roots nor the `running` thread can reach. Returns the size of the
/// run's live data, which depends only on the script's state, not on earlier collections or runs.
pub(crate) fn collect<N: Copy>(heap: &mut Heap<N>, running: &mut Thread) -> usize {
    let mut marker = Marker::new(heap);
    marker.mark_roots(heap, running);
    while let Some(object) = marker.pending.pop_front() {
        marker.trace(heap, object);
    }
    let Marker { tables, functions, cells, threads, chunks, texts, bytes, .. } = marker;
    heap.tables.sweep(&tables);
    heap.functions.sweep(&functions);
    heap.cells.sweep(&cells);
    heap.threads.sweep(&threads);
    heap.chunks.sweep(&chunks);
    for_each_modifiable_table(heap, Table::release_spare_capacity);
    // Until the next collection, the run may allocate as much again as is live.
    let (text_bytes, relocation) = heap.strings.compact(texts, 2 * bytes);
    if let Some(relocation) = relocation {
        relocate(heap, running, relocation);
    }
    bytes + text_bytes
}

/// An object that is marked, but whose references may not be.
#[derive(Clone, Copy)]
enum Pending {
    Table(u32),
    Function(u32),
    Cell(u32),
    Thread(u32),
    Chunk(u32),
}

struct Marker {
    tables: Vec<bool>,
    functions: Vec<bool>,
    cells: Vec<bool>,
    threads: Vec<bool>,
    chunks: Vec<bool>,
    texts: LiveTexts,
    /// A queue, so that strings tend to be found in the order of their creation, which makes sorting them
    /// cheap.
    pending: VecDeque<Pending>,
    /// The size of the objects traced so far.
    bytes: usize,
}

impl Marker {
    fn new<N: Copy>(heap: &Heap<N>) -> Self {
        Self {
            tables: heap.tables.marks(),
            functions: heap.functions.marks(),
            cells: heap.cells.marks(),
            threads: heap.threads.marks(),
            chunks: heap.chunks.marks(),
            texts: heap.strings.live_texts(),
            pending: VecDeque::new(),
            bytes: 0,
        }
    }

    fn mark_roots<N: Copy>(&mut self, heap: &Heap<N>, running: &Thread) {
        for (id, original) in heap.modifiable_baseline() {
            let table = &heap.tables[id];
            self.bytes += contents_bytes(table).saturating_sub(original.map_or(0, contents_bytes));
            self.trace_table(table);
        }
        self.mark_all(&heap.cells.slots()[..heap.cells.kept()]);
        self.mark_all(&heap.roots);
        self.bytes += heap.buffered_bytes;
        self.trace_thread(running);
        for (id, thread) in heap.threads.slots().iter().enumerate() {
            if thread.status == Status::Active {
                self.mark_object(Pending::Thread(id as u32));
            }
        }
    }

    fn trace<N: Copy>(&mut self, heap: &Heap<N>, object: Pending) {
        match object {
            Pending::Table(id) => {
                self.bytes += table_bytes(&heap.tables[id]);
                self.trace_table(&heap.tables[id]);
            }
            Pending::Function(id) => {
                let function = &heap.functions[id];
                self.bytes += function_bytes(function.captures.len());
                function.captures.iter().for_each(|CellId(id)| self.mark_object(Pending::Cell(*id)));
                if let Code::Script(prototype) = function.code {
                    self.mark_object(Pending::Chunk(prototype.chunk));
                }
            }
            Pending::Cell(id) => {
                self.bytes += CELL_BYTES;
                self.mark(&heap.cells[id]);
            }
            Pending::Thread(id) => {
                self.bytes += THREAD_BYTES;
                self.trace_thread(&heap.threads[id]);
            }
            Pending::Chunk(id) => {
                self.bytes += heap.chunks[id].bytes();
                self.mark_all(&heap.chunks[id].constants);
            }
        }
    }

    /// The keys of tombstones are live too: storing such a key again restores its place in the order.
    #[inline(always)]
    fn trace_table(&mut self, table: &Table) {
        self.mark_all(table.list());
        for (key, value) in table.entries() {
            self.mark(key);
            self.mark(value);
        }
        if let Some(TableId(id)) = table.metatable {
            self.mark_object(Pending::Table(id));
        }
    }

    /// The function of each frame is on the stack, at `Frame::results_at`.
    fn trace_thread(&mut self, thread: &Thread) {
        self.bytes += thread.bytes();
        self.mark_all(&thread.stack);
    }

    #[inline(always)]
    fn mark_all(&mut self, values: &[Value]) {
        values.iter().for_each(|value| self.mark(value));
    }

    #[inline(always)]
    fn mark(&mut self, value: &Value) {
        match *value {
            Value::Nil | Value::Boolean(_) | Value::Number(_) | Value::Null => {}
            Value::String(text) => self.texts.add(text),
            Value::Table(TableId(id)) => self.mark_object(Pending::Table(id)),
            Value::Function(FunctionId(id)) => self.mark_object(Pending::Function(id)),
            Value::Thread(ThreadId(id)) => self.mark_object(Pending::Thread(id)),
            Value::Shared(CellId(id)) => self.mark_object(Pending::Cell(id)),
        }
    }

    #[inline(always)]
    fn mark_object(&mut self, object: Pending) {
        let is_marked = match object {
            Pending::Table(id) => &mut self.tables[id as usize],
            Pending::Function(id) => &mut self.functions[id as usize],
            Pending::Cell(id) => &mut self.cells[id as usize],
            Pending::Thread(id) => &mut self.threads[id as usize],
            Pending::Chunk(id) => &mut self.chunks[id as usize],
        };
        if !std::mem::replace(is_marked, true) {
            self.pending.push_back(object);
        }
    }
}

fn for_each_modifiable_table<N: Copy>(heap: &mut Heap<N>, mut visit: impl FnMut(&mut Table)) {
    for id in heap.modifiable_baseline().map(|(id, _)| id).collect::<Vec<_>>() {
        visit(&mut heap.tables[id]);
    }
    let kept = heap.tables.kept();
    heap.tables.slots_mut()[kept..].iter_mut().for_each(visit);
}

/// Updates every string value after a compaction. Free slots hold none.
fn relocate<N: Copy>(heap: &mut Heap<N>, running: &mut Thread, mut relocation: Relocation) {
    for_each_modifiable_table(heap, |table| table.update_values(|value| relocation.update(value)));
    let mut update = |values: &mut [Value]| values.iter_mut().for_each(|value| relocation.update(value));
    update(heap.cells.slots_mut());
    update(&mut heap.roots);
    update(&mut running.stack);
    heap.threads.slots_mut().iter_mut().for_each(|thread| update(&mut thread.stack));
    heap.chunks.slots_mut().iter_mut().for_each(|loaded| update(&mut loaded.constants));
}
