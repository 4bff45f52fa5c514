//! Storage for strings, tables, functions, coroutines and loaded chunks. Garbage is collected during a run,
//! and when the run ends, the heap is reset to a baseline that is identical for every run.

mod arena;
mod collector;
mod known;
mod objects;

pub(crate) use self::{
    collector::collect,
    known::Known,
    objects::{Code, Heap, View},
};
