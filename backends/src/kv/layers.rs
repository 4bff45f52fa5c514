//! Sorted changes that lie on top of each other, and scans through them.

use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use super::engine::{Scan, Visit};

/// A scan reads little at first, because many want only one key.
const FIRST_PAGE_KEYS: usize = 4;
const MAX_PAGE_KEYS: usize = 1_024;
const MAX_PAGE_BYTES: usize = 1 << 20;

/// `None` deletes a key.
pub(super) type Layer = BTreeMap<Bytes, Option<Bytes>>;

/// Receives a change, and returns whether to continue.
pub(super) type VisitChange<'a> = dyn FnMut(Bytes, Option<Bytes>) -> bool + 'a;

pub(super) trait Source {
    fn changes(&self, scan: Scan<'_>, visit: &mut VisitChange<'_>) -> io::Result<()>;
}

impl Source for Layer {
    fn changes(&self, scan: Scan<'_>, visit: &mut VisitChange<'_>) -> io::Result<()> {
        scan.order(self.range::<[u8], _>(scan.bounds()))
            .all(|(key, value)| visit(key.clone(), value.clone()));
        Ok(())
    }
}

/// Oldest first. A clone is cheap, and does not see later changes.
#[derive(Clone, Default)]
pub(super) struct Layers(pub(super) Vec<Arc<Layer>>);

impl Layers {
    /// A layer that a clone shares is copied only for changes of half its size, which keeps the depth logarithmic. Unless
    /// something lies `below`, the lowest layer needs no deletions.
    pub(super) fn add(&mut self, mut changes: Layer, is_anything_below: bool) {
        while let Some(top) =
            self.0.pop_if(|top| Arc::strong_count(top) == 1 || top.len() <= 2 * changes.len())
        {
            let mut merged = Arc::unwrap_or_clone(top);
            for (key, value) in changes {
                if value.is_some() || is_anything_below || !self.0.is_empty() {
                    merged.insert(key, value);
                } else {
                    merged.remove(&key);
                }
            }
            changes = merged;
        }
        self.0.push(Arc::new(changes));
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.0.iter().rev().find_map(|layer| layer.get(key))
    }

    pub(super) fn sources(&self) -> impl Iterator<Item = &dyn Source> {
        self.0.iter().map(|layer| &**layer as _)
    }
}

/// Reads a range in pages, from either end.
pub(super) struct Cursor<'a> {
    /// Oldest first.
    sources: Vec<&'a dyn Source>,
    unread: Range<Vec<u8>>,
    page_keys: usize,
    /// The entries that were read from the lower and the upper end, and not returned yet. The outermost come first.
    read: [VecDeque<(Bytes, Bytes)>; 2],
}

impl<'a> Cursor<'a> {
    pub(super) const fn new(sources: Vec<&'a dyn Source>, keys: Range<Vec<u8>>) -> Self {
        Self { sources, unread: keys, page_keys: FIRST_PAGE_KEYS, read: [VecDeque::new(), VecDeque::new()] }
    }

    /// [`EngineView::scan`](super::EngineView::scan) for an engine that consists of `sources`.
    pub(super) fn scan(
        sources: Vec<&'a dyn Source>,
        scan: Scan<'_>,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let mut cursor = Self::new(sources, scan.start.into()..scan.end.into());
        while cursor.next(scan.is_reverse)?.is_some_and(|(key, value)| visit(&key, &value)) {}
        Ok(())
    }

    pub(super) fn next(&mut self, is_reverse: bool) -> io::Result<Option<(Bytes, Bytes)>> {
        let near = usize::from(is_reverse);
        while self.read[near].is_empty() && !self.unread.is_empty() {
            self.read_page(is_reverse)?;
        }
        Ok(self.read[near].pop_front().or_else(|| self.read[1 - near].pop_back()))
    }

    /// The page ends where the first source has filled it.
    fn read_page(&mut self, is_reverse: bool) -> io::Result<()> {
        let mut covered = self.unread.clone();
        let mut page = Vec::new();
        for source in &self.sources {
            let mut keys = 0;
            let mut bytes = 0;
            let mut last = None;
            source.changes(
                Scan { start: &covered.start, end: &covered.end, is_reverse },
                &mut |key, value| {
                    keys += 1;
                    bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                    last = (keys >= self.page_keys || bytes >= MAX_PAGE_BYTES).then(|| key.to_vec());
                    page.push((key, value));
                    last.is_none()
                },
            )?;
            match last {
                Some(last) if is_reverse => covered.start = last,
                Some(last) => covered.end = successor(last),
                None => {}
            }
        }
        // The sort is stable, so the newest change of a key comes last.
        page.sort_by(|(one, _), (other, _)| if is_reverse { other.cmp(one) } else { one.cmp(other) });
        page.truncate(page.partition_point(|(key, _)| (&*covered.start..&*covered.end).contains(&&**key)));
        page.dedup_by(|newer, older| {
            let is_same = newer.0 == older.0;
            if is_same {
                mem::swap(newer, older);
            }
            is_same
        });
        self.read[usize::from(is_reverse)]
            .extend(page.into_iter().filter_map(|(key, value)| Some((key, value?))));
        if is_reverse {
            self.unread.end = covered.start;
        } else {
            self.unread.start = covered.end;
        }
        self.page_keys = (self.page_keys * 4).min(MAX_PAGE_KEYS);
        Ok(())
    }
}

/// The lowest key above `key`.
pub(super) fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}
