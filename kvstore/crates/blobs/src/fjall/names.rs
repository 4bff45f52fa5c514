//! Makes the names of blob files durable before fjall uses them.
//!
//! Up to 3.1.13, fjall syncs a new blob file and lists it in a version, but does not sync its directory. After a power failure
//! that version may list a missing file, and the store cannot be opened. Nothing can be run between those two steps of a flush.
//!
//! But fjall numbers the files consecutively, and reuses one that exists. So empty files with the next numbers are created and
//! synced in advance. Everything that can make fjall start a file first [reserves](Names::reserve) enough of them. fjall
//! deletes the unused ones when it opens the store.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use paxos::internal::directory::{self, with_descriptors};

/// fjall starts the next blob file once one has this size.
pub(super) const FILE_BYTES: u64 = 32 << 20;
/// A compaction starts at most one file per item, and reserves names after this many.
const ITEMS_PER_RESERVATION: u64 = 16;
/// Each queued flush, and each compaction that follows it, also takes one name regardless of its size.
const MIN_UNUSED: u64 = ITEMS_PER_RESERVATION + 16;
/// A file that is being written may still be empty. This is more than the threads that can write at once, so not all of this
/// many consecutive files are empty once fjall has passed them.
const PROBED: u64 = 4;
/// The names that are added beyond the need, so that not every flush syncs the directory.
const STEP: u64 = 8;

/// The reserved names in the directory `blobs` of a keyspace.
pub(super) struct Names {
    keyspaces: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` before the first reservation.
    reserved: Option<Reserved>,
    /// The most bytes that flushes have had to write. Compactions leave their names unused too.
    unflushed: u64,
    /// A failed sync is never repeated, because a second one may succeed without persisting anything.
    has_failed: bool,
}

struct Reserved {
    directory: PathBuf,
    /// The first number that has no durable name.
    end: u64,
}

impl Names {
    pub(super) fn new(keyspaces: PathBuf) -> Arc<Self> {
        Arc::new(Self { keyspaces, state: Mutex::default() })
    }

    /// Ensures that there are names for flushing `unflushed` bytes, and for a compaction until its next call.
    pub(super) fn reserve(&self, unflushed: u64) -> io::Result<()> {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.check()?;
        state.unflushed = state.unflushed.max(unflushed);
        let needed = MIN_UNUSED + 2 * state.unflushed / FILE_BYTES;
        let reserved = match &mut state.reserved {
            Some(reserved) if reserved.has_unused(needed) => return Ok(()),
            Some(reserved) => reserved,
            none => none.insert(self.find()?),
        };
        let end = reserved.end.max(reserved.next_number()? + needed + PROBED + STEP);
        for number in reserved.end..end {
            // Never truncates, because fjall may have started that file meanwhile.
            let path = reserved.directory.join(number.to_string());
            with_descriptors(|| File::options().append(true).create(true).open(&path))?;
        }
        directory::sync(&reserved.directory).inspect_err(|_| state.has_failed = true)?;
        reserved.end = end;
        Ok(())
    }

    /// Also covers a file that fjall has created without a reserved name, as after the deletion of an empty one.
    pub(super) fn sync(&self) -> io::Result<()> {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.check()?;
        let Some(reserved) = &state.reserved else { return Ok(()) };
        directory::sync(&reserved.directory).inspect_err(|_| state.has_failed = true)
    }

    /// A compaction may begin before fjall has returned the keyspace. Only ours separates keys from values.
    fn find(&self) -> io::Result<Reserved> {
        let keyspaces =
            with_descriptors(|| fs::read_dir(&self.keyspaces))?.collect::<io::Result<Vec<_>>>()?;
        let mut directories = keyspaces.iter().map(|keyspace| keyspace.path().join("blobs"));
        let missing = || io::Error::other(format!("{} has no blob files", self.keyspaces.display()));
        let directory = directories.find(|directory| directory.is_dir()).ok_or_else(missing)?;
        let mut reserved = Reserved { directory, end: 0 };
        reserved.end = reserved.next_number()?;
        Ok(reserved)
    }
}

impl State {
    fn check(&self) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("an earlier sync of the blob files' directory has failed"));
        }
        Ok(())
    }
}

impl Reserved {
    fn is_unused(&self, number: u64) -> bool {
        self.directory.join(number.to_string()).metadata().is_ok_and(|file| file.len() == 0)
    }

    fn has_unused(&self, count: u64) -> bool {
        let first = self.end.checked_sub(count + PROBED);
        first.is_some_and(|first| (first..first + PROBED).all(|number| self.is_unused(number)))
    }

    /// The number of fjall's next file, or up to [`PROBED`] less.
    fn next_number(&self) -> io::Result<u64> {
        if self.end > 0 {
            // fjall has deleted the files that it did not fill.
            let unused = (0..self.end).rev().take_while(|number| self.is_unused(*number)).count();
            return Ok(self.end - unused as u64);
        }
        let mut next = 0;
        for entry in with_descriptors(|| fs::read_dir(&self.directory))? {
            let number = entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok());
            next = next.max(number.filter(|it| !self.is_unused(*it)).map_or(0, |it| it.saturating_add(1)));
        }
        Ok(next)
    }
}

/// A compaction filter that keeps all items, and reserves names for the blobs that are rewritten.
pub(super) struct Reserving {
    names: Arc<Names>,
    items: u64,
}

impl Reserving {
    pub(super) const fn new(names: Arc<Names>) -> Self {
        Self { names, items: 0 }
    }
}

impl Factory for Reserving {
    fn name(&self) -> &'static str {
        "reserves the names of blob files"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Self::new(Arc::clone(&self.names)))
    }
}

impl CompactionFilter for Reserving {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        if self.items.is_multiple_of(ITEMS_PER_RESERVATION) {
            self.names.reserve(0)?;
        }
        self.items += 1;
        Ok(Verdict::Keep)
    }
}
