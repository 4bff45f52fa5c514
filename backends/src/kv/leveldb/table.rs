//! Reads ranges of LevelDB's tables, on any thread. Every block is verified.

use std::{
    fs::File,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use crate::{
    kv::{
        Scan,
        layers::{Source, VisitChange},
    },
    log::{
        files::read_exact_at,
        leveldb::{
            manifest::TableFile,
            scan::{FOOTER_BYTES, contents, entries, take_handle},
        },
    },
};

/// Each data block, with a key from its last one up to the next block's first.
type Index = Vec<(Box<[u8]>, Range<u64>)>;

/// It is opened for each read, because a large state has thousands.
pub(super) struct Table {
    path: PathBuf,
    listed: TableFile,
    index: OnceLock<Index>,
}

/// Tables in ascending order that do not overlap.
#[derive(Clone)]
pub(super) struct Level(pub(super) Vec<Arc<Table>>);

impl Source for Level {
    fn changes(&self, scan: Scan<'_>, visit: &mut VisitChange<'_>) -> io::Result<()> {
        let first = self.0.partition_point(|table| user_key(&table.listed.bounds[1]) < scan.start);
        let end = self.0.partition_point(|table| table.listed.first_key() < scan.end);
        for table in scan.order(self.0.get(first..end).unwrap_or_default().iter()) {
            if !table.changes(scan, visit)? {
                break;
            }
        }
        Ok(())
    }
}

impl Table {
    pub(super) fn check_file(&self) -> io::Result<()> {
        paxos::directory::check_file(&self.path, self.listed.bytes).map(drop)
    }

    pub(super) fn new(directory: &Path, listed: TableFile) -> Self {
        Self { path: directory.join(listed.name()), listed, index: OnceLock::new() }
    }

    /// Returns whether to continue. Without snapshots, a table has one version of each key.
    fn changes(&self, scan: Scan<'_>, visit: &mut VisitChange<'_>) -> io::Result<bool> {
        let file = Blocks::open(&self.path)?;
        let index = match self.index.get() {
            Some(index) => index,
            None => file.index().map(|index| self.index.get_or_init(|| index))?,
        };
        let [first, last] =
            [scan.start, scan.end].map(|key| index.partition_point(|(bound, _)| **bound < *key));
        for (_, block) in scan.order(index.iter().take(last + 1).skip(first)) {
            let mut found = Vec::new();
            file.read(block.clone(), |key, value| {
                let (key, [kind, ..]) = key.split_last_chunk::<8>()?;
                if (scan.start..scan.end).contains(&key) {
                    found.push((
                        Bytes::copy_from_slice(key),
                        (*kind != 0).then(|| Bytes::copy_from_slice(value)),
                    ));
                }
                Some(())
            })?;
            if !scan.order(found.into_iter()).all(|(key, value)| visit(key, value)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Reads a whole table.
pub(super) fn verify(path: &Path) -> io::Result<()> {
    let file = Blocks::open(path)?;
    file.index()?.into_iter().try_for_each(|(_, block)| file.read(block, |_, _| Some(())))
}

fn user_key(key: &[u8]) -> &[u8] {
    key.split_last_chunk::<8>().map_or(&[], |(key, _)| key)
}

struct Blocks<'a>(File, &'a Path);

impl<'a> Blocks<'a> {
    fn open(path: &'a Path) -> io::Result<Self> {
        let file = File::open(path)
            .map_err(|error| if error.kind() == io::ErrorKind::NotFound { damaged(path) } else { error })?;
        Ok(Self(file, path))
    }

    fn index(&self) -> io::Result<Index> {
        let bytes = self.0.metadata()?.len();
        let footer = self.bytes(bytes.saturating_sub(FOOTER_BYTES)..bytes)?;
        let from = &mut &footer[..];
        let [meta, block] = [(); 2].map(|()| take_handle(from, bytes).ok_or_else(|| damaged(self.1)));
        let mut filters = Vec::new();
        self.read(meta?, |_, mut handle| take_handle(&mut handle, bytes).map(|it| filters.push(it)))?;
        for filter in filters {
            contents(&self.bytes(filter)?).ok_or_else(|| damaged(self.1))?;
        }
        let mut index = Index::new();
        self.read(block?, |key, mut handle| {
            take_handle(&mut handle, bytes).map(|it| index.push((user_key(key).into(), it)))
        })?;
        Ok(index)
    }

    fn read(&self, block: Range<u64>, mut visit: impl FnMut(&[u8], &[u8]) -> Option<()>) -> io::Result<()> {
        let stored = self.bytes(block)?;
        contents(&stored)
            .and_then(|block| entries(&block, |key, _, value| visit(key, value)))
            .ok_or_else(|| damaged(self.1))
    }

    fn bytes(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        read_exact_at(&self.0, &mut bytes, range.start).map(|()| bytes)
    }
}

fn damaged(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged or missing", path.display()))
}
