//! What a key-value engine implements.

use std::{io, mem, ops::Bound, path::Path};

use paxos::plugins::{Plugin, checked_name};

use super::record;

/// An ordered map of bytes. All methods may block.
///
/// An error of the kind [`InvalidData`](io::ErrorKind::InvalidData), a media error or a panic means that the files are damaged,
/// and the replica takes a peer's state. After any other error, the engine is dropped and opened again.
pub trait Engine: Send + Sync {
    /// The state after the last commit, which later ones do not change. It is dropped before the engine.
    fn view(&self) -> io::Result<Box<dyn EngineView>>;

    /// Stores each value, or deletes its key for `None`, and syncs. A crash leaves all of the batch or nothing.
    ///
    /// The keys ascend, and have 1 to 17,000 bytes. Commits do not overlap, but views are read meanwhile.
    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()>;

    /// Checks quickly that the files which a restart needs are in place, also during a commit. An error names the file, and
    /// [raises an alarm](paxos::Persistent::file_check). Without this, the library notices only that all files are gone.
    fn check_files(&self) -> io::Result<()> {
        Ok(())
    }

    /// One step of the node's scrub, which may run during a commit: verifies a small part of the files, and returns the bytes that it
    /// has read, or `None` at the end. `position` is empty at first, and belongs to the engine.
    ///
    /// By default it scans a view. An engine with a cache should read its files instead.
    fn scrub(&self, position: &mut Vec<u8>) -> io::Result<Option<u64>> {
        let start = mem::take(position);
        let mut bytes = 0;
        let mut verdict = Ok(());
        self.view()?.scan(
            Scan { start: &start, end: &[u8::MAX; 2], is_reverse: false },
            &mut |key, stored| {
                verdict = record::unseal(key, stored).map(drop);
                bytes += (key.len() + stored.len()) as u64;
                if bytes >= SCRUB_BYTES {
                    *position = [key, &[0]].concat();
                }
                verdict.is_ok() && position.is_empty()
            },
        )?;
        verdict?;
        Ok((!position.is_empty()).then_some(bytes))
    }
}

/// A consistent view of an [`Engine`].
pub trait EngineView: Send + Sync {
    /// The value of `key`.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Passes the keys of `scan` with their values to `visit`, until that returns `false`.
    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()>;
}

/// Receives a key and its value, and returns whether to continue.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// The keys from `start` up to, but without, `end`, in the order of their bytes. `start < end`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Scan<'a> {
    /// The lowest key.
    pub start: &'a [u8],
    /// All keys are below it.
    pub end: &'a [u8],
    /// Whether the highest key comes first.
    pub is_reverse: bool,
}

impl<'a> Scan<'a> {
    pub(super) const fn bounds(self) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        (Bound::Included(self.start), Bound::Excluded(self.end))
    }

    /// Reverses ascending `items` if this scan does.
    pub fn order<I: DoubleEndedIterator>(self, mut items: I) -> impl Iterator<Item = I::Item> + use<I> {
        let is_reverse = self.is_reverse;
        std::iter::from_fn(move || if is_reverse { items.next_back() } else { items.next() })
    }
}

/// The write buffer is committed at this size.
pub(super) const BATCH_BYTES: usize = 4 << 20;
pub(super) const SCRUB_BYTES: u64 = 256 << 10;

/// An [`Engine`] by name. Register it in [`Plugins`](paxos::plugins::Plugins), and `--state-engine` selects it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct EnginePlugin {
    /// Its [name](checked_name), which the data directory records.
    pub name: &'static str,
    /// Opens or creates the engine in a directory that exists, is locked, and holds nothing else. The directory may have been
    /// renamed or copied. One whose first commit has not returned is never opened again.
    pub open: fn(&Path) -> io::Result<Box<dyn Engine>>,
    pub(super) is_durable: bool,
    pub(super) has_checksums: bool,
}

impl EnginePlugin {
    /// An engine on disk.
    pub const fn new(name: &'static str, open: fn(&Path) -> io::Result<Box<dyn Engine>>) -> Self {
        Self { name: checked_name(name), open, is_durable: true, has_checksums: true }
    }

    /// For a B-tree that does not verify the pages that it reads, in which a damaged key would pass for a missing one. The library
    /// then verifies the entries around each key that is not found, and around each range. It cannot detect an intact page in the wrong
    /// place, or an old version of one.
    #[must_use]
    pub const fn without_checksums(self) -> Self {
        Self { has_checksums: false, ..self }
    }
}

impl Plugin for EnginePlugin {}
