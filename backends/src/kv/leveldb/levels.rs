//! The tables of a database at one moment.

use std::{io, slice, sync::Arc};

use super::{block::Entry, cursor::Run, table::Table};

/// As in LevelDB.
pub(super) const LEVELS: usize = 7;

/// The tables at level 0 may overlap, and the newest is first. Each further level is a [`Run`] with older data.
#[derive(Clone, Default)]
pub(super) struct Levels(pub(super) [Vec<Arc<Table>>; LEVELS]);

impl Levels {
    /// Empty beyond the last.
    pub(super) fn level(&self, level: usize) -> Run<'_> {
        self.0.get(level).map_or(&[], Vec::as_slice)
    }

    /// Each with its level.
    pub(super) fn tables(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        self.0.iter().enumerate().flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)))
    }

    /// Newest first.
    pub(super) fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        self.runs_upto(LEVELS)
    }

    pub(super) fn runs_upto(&self, level: usize) -> impl Iterator<Item = Run<'_>> {
        self.level(0).iter().map(slice::from_ref).chain((1..=level).map(|level| self.level(level)))
    }

    pub(super) fn runs_below(&self, level: usize) -> Vec<Run<'_>> {
        (level + 1..LEVELS).map(|level| self.level(level)).collect()
    }

    /// Tables at level 0 must be newer than all others.
    pub(super) fn insert(
        &mut self,
        level: usize,
        tables: impl IntoIterator<Item = Arc<Table>>,
    ) -> Option<()> {
        let all = self.0.get_mut(level)?;
        all.extend(tables);
        all.sort_by(|one, other| {
            if level == 0 { other.number.cmp(&one.number) } else { one.first_key().cmp(other.first_key()) }
        });
        Some(())
    }

    pub(super) fn remove(&mut self, tables: &[Arc<Table>]) {
        for level in &mut self.0 {
            level.retain(|table| tables.iter().all(|removed| removed.number != table.number));
        }
    }
}

/// Passes the newest version of `key` to `read`.
pub(super) fn find<'a, T>(
    runs: impl IntoIterator<Item = Run<'a>>,
    key: &[u8],
    read: impl Fn(&Table, Entry<'_>) -> T,
) -> io::Result<Option<T>> {
    for run in runs {
        let table = run.get(run.partition_point(|table| table.last_key() < key));
        if let Some(table) = table.filter(|table| table.first_key() <= key)
            && let Some(found) = table.find(key, |entry| read(table, entry))?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Whether a deletion of `key` on top of `older` hides a value. That and its earlier versions then count as waste.
pub(super) fn hide(older: &[Run<'_>], key: &[u8]) -> io::Result<bool> {
    let note = |table: &Table, entry: Entry<'_>| entry.value().inspect(|_| table.note_waste(entry)).is_some();
    let mut runs = older.iter().copied();
    let mut is_hiding = false;
    while find(&mut runs, key, note)? == Some(true) {
        is_hiding = true;
    }
    Ok(is_hiding)
}
