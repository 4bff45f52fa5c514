//! The hash slots of a keyspace, in copy-on-write pages.

use std::{array, hint::black_box};

use triomphe::Arc;

use crate::spec::{HASH_SLOTS, hash_slot};
use crate::store::{prefetch::PREFETCH_BATCH, record::Record, slot::HashSlot};

const PAGE_SLOTS: usize = 128;

type Page = [HashSlot; PAGE_SLOTS];

#[derive(Clone, Debug)]
pub(super) struct Slots {
    pages: Vec<Arc<Page>>,
}

impl Default for Slots {
    fn default() -> Self {
        let empty = HashSlot::default();
        let empty: Arc<Page> = Arc::new(array::from_fn(|_| empty.clone()));
        Self { pages: vec![empty; usize::from(HASH_SLOTS).div_ceil(PAGE_SLOTS)] }
    }
}

impl Slots {
    #[inline]
    pub(super) fn get(&self, slot: u16) -> &HashSlot {
        let slot = usize::from(slot % HASH_SLOTS);
        &self.pages[slot / PAGE_SLOTS][slot % PAGE_SLOTS]
    }

    /// The hash slot of `key`. Copies its page first if a snapshot shares it.
    #[inline]
    pub(super) fn of_mut(&mut self, key: &[u8]) -> &mut HashSlot {
        let slot = usize::from(hash_slot(key));
        &mut Arc::make_mut(&mut self.pages[slot / PAGE_SLOTS])[slot % PAGE_SLOTS]
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.pages.iter().flat_map(|page| page.iter()).flat_map(HashSlot::iter)
    }

    /// Visits all records, and releases each page after its last one.
    pub(super) fn drain<E>(self, mut visit: impl FnMut(&Record) -> Result<(), E>) -> Result<(), E> {
        for page in self.pages {
            let records: Vec<&Record> = page.iter().flat_map(HashSlot::iter).collect();
            for batch in records.chunks(PREFETCH_BATCH) {
                // Records are scattered in memory. Touching a batch first overlaps their cache misses.
                black_box(batch.iter().fold(0, |sum, record| sum ^ record.first_bytes()));
                batch.iter().try_for_each(|record| visit(record))?;
            }
        }
        Ok(())
    }
}
