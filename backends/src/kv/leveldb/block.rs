//! A block of a table in memory, decoded for binary search. [`scan`](crate::log::leveldb::scan) has the format.

use crate::log::leveldb::scan::entries;

const DELETION: u8 = 0;
const VALUE: u8 = 1;

/// One version of a key.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    /// The kind, and then the sequence number.
    pub(super) tag: [u8; 8],
    pub(super) stored: &'a [u8],
}

impl<'a> Entry<'a> {
    /// `None` deletes the key.
    pub(super) fn new(key: &'a [u8], sequence: u64, value: Option<&'a [u8]>) -> Self {
        let kind = if value.is_some() { VALUE } else { DELETION };
        Self { key, tag: (sequence << 8 | u64::from(kind)).to_le_bytes(), stored: value.unwrap_or_default() }
    }

    pub(super) fn value(self) -> Option<&'a [u8]> {
        (self.tag[0] != DELETION).then_some(self.stored)
    }

    /// The key with its tag, as files have it.
    pub(super) fn internal_key(self) -> Vec<u8> {
        [self.key, &self.tag].concat()
    }
}

#[derive(Default)]
pub(super) struct Block {
    contents: Vec<u8>,
    /// Each key is followed by its tag.
    keys: Vec<u8>,
    places: Vec<Place>,
}

/// Where an entry's key is in `keys`, and its value in `contents`.
struct Place {
    key: [u32; 2],
    value: [u32; 2],
}

impl Block {
    pub(super) fn decode(contents: Vec<u8>) -> Option<Self> {
        let span =
            |start: usize, length: usize| Some([start.try_into().ok()?, (start + length).try_into().ok()?]);
        let mut keys = Vec::new();
        let mut places = Vec::new();
        entries(&contents, |key, offset, value| {
            places.push(Place {
                key: span(keys.len(), key.len().checked_sub(8)?)?,
                value: span(offset, value.len())?,
            });
            keys.extend_from_slice(key);
            Some(())
        })?;
        Some(Self { contents, keys, places })
    }

    pub(super) const fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) const fn memory(&self) -> usize {
        self.contents.capacity() + self.keys.capacity() + self.places.capacity() * size_of::<Place>()
    }

    /// The index of the first entry that is not below `key`.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        self.places.partition_point(|place| part(&self.keys, place.key) < key)
    }

    pub(super) fn get(&self, index: usize) -> Option<Entry<'_>> {
        let place = self.places.get(index)?;
        let tag = *self.keys.get(place.key[1] as usize..)?.first_chunk()?;
        Some(Entry { key: part(&self.keys, place.key), tag, stored: part(&self.contents, place.value) })
    }
}

/// [`Block::decode`] has taken the span from these bytes.
fn part(bytes: &[u8], [start, end]: [u32; 2]) -> &[u8] {
    &bytes[start as usize..end as usize]
}
