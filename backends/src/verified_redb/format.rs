//! Version 3 of redb's file format, as far as it links pages. Numbers are little-endian.
//!
//! ```text
//! header     = magic [9], flags u8, [2], page size u32, header pages and data pages per region u32 u32, [40], slot, slot
//! slot       = version u8, has tables u8, has system tables u8, [5], root, root, [40], checksum u128
//! root       = page u64, checksum u128, length u64
//! branch     = 2, [1], count of keys u16, [4], checksum u128 per child, page u64 per child, [end u32 per key], keys
//! leaf       = 1, [1], count u16, [end u32 per key], [end u32 per value], keys, values
//! definition = kind u8, length u64, has root u8, root, has width u8, key width u32, has width u8, value width u32, ...
//! ```
//!
//! The ends are absent for items of a fixed width. A slot's roots are trees whose values are the definitions of tables. A checksum
//! is the XXH3-128 of the page up to the end of its last item.

use xxhash_rust::xxh3::xxh3_128;

pub(super) const HEADER_BYTES: usize = 320;
pub(super) const PAGE_BYTES: u64 = 4096;

const MAGIC: &[u8] = b"redb";
pub(super) const VERSION: u8 = 3;
const SECOND_IS_PRIMARY: u8 = 1;
const TWO_PHASE_COMMIT: u8 = 4;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
const ORDINARY_TABLE: u8 = 3;

/// What the pages of a tree do not say about themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tree {
    key_width: Option<usize>,
    value_width: Option<usize>,
    pub(super) has_definitions: bool,
}

const DEFINITIONS: Tree = Tree { key_width: None, value_width: None, has_definitions: true };

/// A page as its parent describes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) offset: u64,
    pub(super) bytes: usize,
    pub(super) checksum: u128,
    pub(super) tree: Tree,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header(pub(super) [u8; HEADER_BYTES]);

/// A link, with the greatest key that its page may hold.
type Child<'a> = (Link, Option<&'a [u8]>);

impl Header {
    fn slot(&self, is_second: bool) -> &[u8] {
        if is_second { &self.0[192..] } else { &self.0[64..192] }
    }

    /// redb would report that as another format. An upgrade writes an intact slot, and soon the other one.
    pub(super) fn has_damaged_version(&self) -> bool {
        let slots = [self.slot(false), self.slot(true)];
        slots[0][0] != slots[1][0] && slots.iter().any(|slot| slot[0] != VERSION && !is_intact(slot))
    }

    /// The version of a file whose pages this module cannot parse. A file without the magic number has no pages yet.
    pub(super) fn unknown_version(&self) -> Option<u8> {
        let mut versions = [false, true].into_iter().map(|is_second| self.slot(is_second)[0]);
        versions.find(|version| *version != VERSION && self.0.starts_with(MAGIC))
    }

    /// Those of the tables and of the system tables. After a commit in one phase there are none, because that may be torn. redb then
    /// verifies all pages when it opens the file.
    pub(super) fn roots(&self) -> [Option<Link>; 2] {
        let flags = self.0[9];
        let slot = self.slot(flags & SECOND_IS_PRIMARY != 0);
        let is_known = flags & TWO_PHASE_COMMIT != 0 && is_intact(slot);
        [(1, 8), (2, 40)].map(|(flag, at)| {
            self.link(slot, at, at + 8, DEFINITIONS).filter(|_| is_known && slot[flag] != 0)
        })
    }

    /// The pages that an intact page links. Each child of a branch but the last has the greatest key that it may hold.
    pub(super) fn children<'a>(&self, page: &'a [u8], tree: Tree) -> Option<Vec<Child<'a>>> {
        let node = Node::new(page, tree)?;
        if node.is_branch {
            let pages = 8 + 16 * (node.count + 1);
            let child =
                |index| Some((self.link(page, pages + 8 * index, 8 + 16 * index, tree)?, node.key(index)));
            return (0..=node.count).map(child).collect();
        }
        let definitions =
            (0..if tree.has_definitions { node.count } else { 0 }).filter_map(|it| node.value(it));
        Some(definitions.filter_map(|definition| Some((self.table(definition)?, None))).collect())
    }

    fn table(&self, definition: &[u8]) -> Option<Link> {
        let width = |at: usize| number(definition, at + 1, 4).filter(|_| definition.get(at) != Some(&0));
        let tree = Tree { key_width: width(42), value_width: width(47), has_definitions: false };
        let has_root = *definition.first()? == ORDINARY_TABLE && *definition.get(9)? != 0;
        self.link(definition, 10, 18, tree).filter(|_| has_root)
    }

    fn link(&self, bytes: &[u8], page_at: usize, checksum_at: usize, tree: Tree) -> Option<Link> {
        let page = u64::from_le_bytes(*bytes.get(page_at..)?.first_chunk()?);
        let order = page >> 59;
        let region = page >> 20 & 0xf_ffff;
        let header_pages = number(&self.0, 16, 4)? as u64;
        let data_pages = number(&self.0, 20, 4)? as u64;
        let pages =
            1 + region * (header_pages + data_pages) + header_pages + ((page & 0xf_ffff >> order) << order);
        Some(Link {
            offset: pages.checked_mul(PAGE_BYTES)?,
            bytes: (PAGE_BYTES << order).try_into().ok()?,
            checksum: u128::from_le_bytes(*bytes.get(checksum_at..)?.first_chunk()?),
            tree,
        })
    }
}

fn is_intact(slot: &[u8]) -> bool {
    slot.split_last_chunk().is_some_and(|(checked, stored)| xxh3_128(checked).to_le_bytes() == *stored)
}

/// `None` if the page is malformed.
pub(super) fn checksum(page: &[u8], tree: Tree) -> Option<u128> {
    let node = Node::new(page, tree)?;
    let end = if node.is_branch { node.end_of_keys(node.count) } else { node.end_of_values(node.count) };
    page.get(..end?).map(xxh3_128)
}

struct Node<'a> {
    page: &'a [u8],
    tree: Tree,
    is_branch: bool,
    count: usize,
    /// The offsets of the ends of the keys, of those of the values, and of the first key.
    key_ends: usize,
    value_ends: usize,
    keys: usize,
}

impl<'a> Node<'a> {
    fn new(page: &'a [u8], tree: Tree) -> Option<Self> {
        let is_branch = *page.first().filter(|kind| [LEAF, BRANCH].contains(kind))? == BRANCH;
        let count = number(page, 2, 2)?;
        let key_ends = if is_branch { 8 + 24 * (count + 1) } else { 4 };
        let value_ends = key_ends + if tree.key_width.is_none() { 4 * count } else { 0 };
        let keys = value_ends + if tree.value_width.is_none() && !is_branch { 4 * count } else { 0 };
        Some(Self { page, tree, is_branch, count, key_ends, value_ends, keys })
    }

    /// Where the first `count` keys end.
    fn end_of_keys(&self, count: usize) -> Option<usize> {
        self.end(self.keys, self.tree.key_width, self.key_ends, count)
    }

    fn end_of_values(&self, count: usize) -> Option<usize> {
        self.end(self.end_of_keys(self.count)?, self.tree.value_width, self.value_ends, count)
    }

    fn end(&self, start: usize, width: Option<usize>, ends: usize, count: usize) -> Option<usize> {
        match width {
            Some(width) => start.checked_add(width.checked_mul(count)?),
            None if count == 0 => Some(start),
            None => number(self.page, ends + 4 * (count - 1), 4),
        }
    }

    fn key(&self, index: usize) -> Option<&'a [u8]> {
        self.page.get(self.end_of_keys(index)?..self.end_of_keys(index + 1)?).filter(|_| index < self.count)
    }

    fn value(&self, index: usize) -> Option<&'a [u8]> {
        self.page.get(self.end_of_values(index)?..self.end_of_values(index + 1)?)
    }
}

fn number(bytes: &[u8], at: usize, width: usize) -> Option<usize> {
    Some(bytes.get(at..at + width)?.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}
