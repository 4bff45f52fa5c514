//! The header of the file of checksums: its fields and their hash, all little-endian.

use std::io;

use xxhash_rust::xxh64::xxh64;

use crate::page_checksums::{Page, Table};

/// Seeds the hash of the header, so that a file in any other format is computed again.
const FORMAT: u64 = 1;

/// In the word of the damaged page's number, of which releases up to 0.2.6 read only the lower half.
const UNVERIFIED: u64 = 1 << 32;

/// Identifies a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::sql) struct Commit {
    pub(in crate::sql) applied: u64,
    pub(in crate::sql) digest: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    /// The entries describe the database as it was when the WAL got this salt. Zero for an empty WAL.
    pub(super) salt: u64,
    /// A durable commit whose pages a checkpoint may have copied into the database.
    pub(super) copied: Commit,
    pub(super) checkpoint: Checkpoint,
    /// The last damaged page. It outlives the entries, which are lost if an operator inspects the database.
    pub(super) damaged: Page,
    /// The entries were discarded, and no peer has confirmed the rows since.
    pub(super) is_unverified: bool,
}

/// How far checkpoints have got since the WAL was reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Checkpoint {
    #[default]
    None,
    /// Without its WAL, the database is consistent only if it has the [copied](Header::copied) commit.
    Started,
    /// Without its WAL, the database may have only some pages of a commit.
    Writing,
}

impl Header {
    pub(super) fn read(table: &Table) -> Option<Self> {
        let words: [[u8; 8]; 7] = table.header().ok()?.as_chunks().0.try_into().ok()?;
        let [salt, applied, digest, checkpoint, number, checksum, hash] = words.map(u64::from_le_bytes);
        (hash == xxh64(words[..6].as_flattened(), FORMAT)).then_some(Self {
            salt,
            copied: Commit { applied, digest },
            checkpoint: *[Checkpoint::None, Checkpoint::Started, Checkpoint::Writing]
                .get(checkpoint as usize)?,
            damaged: Page { number: number as u32, checksum: checksum as u32 },
            is_unverified: number & UNVERIFIED != 0,
        })
    }

    pub(super) fn write(self, table: &Table) -> io::Result<()> {
        let Self { salt, copied, checkpoint, damaged: Page { number, checksum }, is_unverified } = self;
        let number = u64::from(number) | if is_unverified { UNVERIFIED } else { 0 };
        let mut words = [salt, copied.applied, copied.digest, checkpoint as u64, number, checksum.into(), 0]
            .map(u64::to_le_bytes);
        words[6] = xxh64(words[..6].as_flattened(), FORMAT).to_le_bytes();
        table.set_header(words.as_flattened())
    }
}
