//! Chooses and runs one compaction.
//!
//! A level that is too large moves a table to the next. A [wasteful](Table::is_wasteful) table is rewritten at its own level. Either
//! drops the entries that a newer table hides, and the deletions that hide nothing. So deleted values leave the disk without a
//! compaction of all the levels in between.

use std::{io, sync::Arc};

use super::{
    builder::Builder,
    cursor::{Caching, Run, merge, overlap},
    levels::{self, LEVELS, Levels},
    table::Table,
};
use crate::kv::{engine::Scan, layers::successor};

const TABLE_BYTES: u64 = 4 << 20;
/// Level 0 is compacted at this many tables, or at the size of level 1.
const FIRST_TABLES: usize = 4;
/// The size of level 1. Each further one has ten times as much.
const LEVEL_BYTES: u64 = 16 << 20;

pub(super) struct Compaction {
    from: usize,
    /// That level or the next.
    pub(super) to: usize,
    /// At level `from`.
    upper: Vec<Arc<Table>>,
    /// At the next level.
    lower: Vec<Arc<Table>>,
}

impl Compaction {
    /// `None` if none is due.
    pub(super) fn choose(levels: &Levels) -> io::Result<Option<Self>> {
        let fullest = (0..LEVELS - 1).map(|level| (fill_percent(levels, level), level)).max();
        if let Some((100.., level)) = fullest {
            return Self::moving_down(levels, level).map(Some);
        }
        // The deepest first, after which the deletions above it can go too.
        match levels.tables().filter(|(_, table)| table.is_wasteful()).last() {
            Some((0, _)) => Self::moving_down(levels, 0).map(Some),
            Some((level, table)) => {
                Ok(Some(Self { from: level, to: level, upper: vec![Arc::clone(table)], lower: Vec::new() }))
            }
            None => Ok(None),
        }
    }

    fn moving_down(levels: &Levels, from: usize) -> io::Result<Self> {
        let next = levels.level(from + 1);
        let below = |first, last| next.get(overlap(next, first, last)).unwrap_or_default();
        let cost = |table: &&'_ Arc<Table>| {
            let range = overlap(next, table.first_key(), table.last_key());
            bytes_of(next.get(range).unwrap_or_default()) * 1024 / table.bytes.max(1)
        };
        let all = levels.level(from);
        let upper =
            if from == 0 { all.to_vec() } else { Vec::from_iter(all.iter().min_by_key(cost).cloned()) };
        let (first, last) = span(&upper);
        let mut lower = Vec::new();
        // A commit usually has keys at both ends, and none in most tables in between. A small table is merged anyway.
        for table in below(first, last) {
            if table.bytes < TABLE_BYTES / 4 || has_keys_in(&upper, table)? {
                lower.push(Arc::clone(table));
            }
        }
        Ok(Self { from, to: from + 1, upper, lower })
    }

    pub(super) fn inputs(&self) -> Vec<Arc<Table>> {
        [&*self.upper, &self.lower].concat()
    }

    /// Returns the tables that replace the inputs. `create` begins one, and fails if the compaction should end.
    pub(super) fn run(
        &self,
        levels: &Levels,
        create: impl Fn() -> io::Result<Builder>,
    ) -> io::Result<Vec<Arc<Table>>> {
        let inputs = self.inputs();
        let is_input = |table: &Table| inputs.iter().any(|input| input.number == table.number);
        let (first, last) = span(&inputs);
        let target = levels.level(self.to);
        if self.from > 0 && self.to > self.from && overlap(target, first, last).is_empty() {
            return Ok(inputs);
        }
        // No output may span a table that stays.
        let mut fences =
            target.iter().filter(|table| !is_input(table)).map(|table| table.first_key()).peekable();
        let older = levels.runs_below(self.to);
        let mut outputs = Vec::new();
        let mut open: Option<Builder> = None;
        let scan = Scan { start: first, end: &successor(last.into()), is_reverse: false };
        merge(
            levels.runs_upto(self.from).chain([&*self.lower]),
            scan,
            Caching::Bypass,
            |table, entry, is_newest| {
                if !is_newest
                    || !is_input(table)
                    || (entry.value().is_none() && !levels::hide(&older, entry.key)?)
                {
                    return Ok(true);
                }
                let has_passed_fence =
                    std::iter::from_fn(|| fences.next_if(|fence| *fence < entry.key)).count() > 0;
                if let Some(full) = open.take_if(|builder| has_passed_fence || builder.bytes() >= TABLE_BYTES)
                {
                    outputs.push(Arc::new(full.finish()?));
                }
                let builder = match &mut open {
                    Some(builder) => builder,
                    None => open.insert(create()?),
                };
                builder.add(entry).map(|()| true)
            },
        )?;
        outputs.extend(open.map(Builder::finish).transpose()?.map(Arc::new));
        Ok(outputs)
    }
}

fn fill_percent(levels: &Levels, level: usize) -> u64 {
    let tables = levels.level(level);
    let by_count = if level == 0 { tables.len() * 100 / FIRST_TABLES } else { 0 };
    (bytes_of(tables) * 100 / (LEVEL_BYTES * 10_u64.pow(level.saturating_sub(1) as u32))).max(by_count as u64)
}

pub(super) fn bytes_of(tables: Run<'_>) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

/// The lowest and the highest key.
fn span(tables: &[Arc<Table>]) -> (&[u8], &[u8]) {
    let first = tables.iter().map(|table| table.first_key()).min();
    let last = tables.iter().map(|table| table.last_key()).max();
    first.zip(last).unwrap_or_default()
}

fn has_keys_in(upper: &[Arc<Table>], table: &Table) -> io::Result<bool> {
    let scan = Scan { start: table.first_key(), end: &successor(table.last_key().into()), is_reverse: false };
    let mut is_found = false;
    merge(upper.chunks(1), scan, Caching::Bypass, |_, _, _| {
        is_found = true;
        Ok(false)
    })?;
    Ok(is_found)
}
