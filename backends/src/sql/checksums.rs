//! Page checksums, which SQLite lacks. They are in a separate file, so the database remains an ordinary one.
//!
//! A page of the database is intact if it matches its stored checksum, or a committed frame in the WAL. It therefore
//! does not matter how far a checkpoint got, or which program ran it. The checksums of the frames are stored before
//! SQLite resets the WAL. If another program has reset it, all checksums are computed again. They may
//! then cover damage, so the database is *unverified* until a peer has confirmed its rows.

mod frames;
mod header;
mod pending;
mod rejected;

use std::{
    collections::HashSet,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

pub(super) use self::{frames::Frames, header::Commit};
use self::{
    header::{Checkpoint, Header},
    pending::Pending,
    rejected::Rejected,
};
use super::files;
use crate::page_checksums::{Page, Table};

/// Shared by all connections to one database.
#[derive(Debug)]
pub(super) struct Checksums {
    database: PathBuf,
    page_bytes: usize,
    /// Written only while `state` is locked.
    table: Table,
    /// Written only under SQLite's checkpoint lock.
    pending: Pending,
    state: Mutex<State>,
    damage: OnceLock<String>,
    /// The kernel may have dropped the data, and a later sync would succeed nevertheless.
    has_sync_failed: AtomicBool,
    /// The database has become unverified, and the node does not know that yet.
    has_unreported_loss: AtomicBool,
}

#[derive(Debug)]
struct State {
    header: Header,
    frames: Frames,
    last: Commit,
    rejected: Rejected,
    /// Whether the checksums must still be discarded.
    is_outdated: bool,
    /// A read may outlast the machine, and the files may belong to another one by then.
    is_closed: bool,
}

impl Checksums {
    /// Whether a checkpoint was writing pages when the database was last in use.
    pub(super) fn was_writing(database: &Path) -> bool {
        let header = Table::open(&files::checksums(database)).ok().and_then(|table| Header::read(&table));
        header.is_some_and(|header| header.checkpoint == Checkpoint::Writing)
    }

    /// `found` is the last commit that SQLite has recovered. `read` reads the page at an offset of the database.
    pub(super) fn open(
        database: &Path,
        frames: Frames,
        found: Commit,
        mut read: impl FnMut(u64, &mut [u8]) -> bool,
    ) -> io::Result<Self> {
        let path = files::checksums(database);
        let table = Table::open(&path)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        let pending = Pending::open(&files::pending_pages(database))?;
        let mut content = vec![0; frames.page_bytes];
        let mut read = |number: u32| {
            let offset = u64::from(number - 1) * frames.page_bytes as u64;
            read(offset, &mut content).then(|| Page::new(number, &content))
        };
        let stored = Header::read(&table);
        let mut header = stored.unwrap_or_default();
        let has_commits = frames.count() > 0;
        let lacks_commits = match header.checkpoint {
            Checkpoint::None if !has_commits => false,
            _ if found.applied < header.copied.applied => true,
            Checkpoint::Writing if !has_commits => {
                pending.is_unfinished(header.salt, &table, frames.page_bytes, &mut read)
            }
            _ => false,
        };
        if lacks_commits {
            let why = format!("its -wal file is missing, damaged or outdated; {}", remedy(database));
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let mut changed_pages = (1..=table.pages()? as u32)
            .filter(|&number| read(number).is_none_or(|page| table.get(number) != Some(page)));
        // Another copy of the database has another state and other rows. A flipped bit or a lost write changes one page.
        let is_replaced = !has_commits
            && found.applied != header.copied.applied
            && found.digest != header.copied.digest
            && changed_pages.nth(1).is_some();
        let is_outdated = stored.is_none() || header.salt != frames.salt || is_replaced;
        if is_outdated && !has_commits {
            header = Header { copied: found, checkpoint: Checkpoint::None, ..header };
        }
        if stored.is_none() {
            // The database is new, or an operator has vouched for it by deleting the checksums.
            files::ignore_missing(fs::remove_file(files::rejected_pages(database)))?;
        }
        let rejected = Rejected::read(files::rejected_pages(database));
        let this = Self {
            database: database.into(),
            page_bytes: frames.page_bytes,
            table,
            pending,
            state: Mutex::new(State { header, frames, last: found, rejected, is_outdated, is_closed: false }),
            damage: OnceLock::new(),
            has_sync_failed: AtomicBool::new(false),
            has_unreported_loss: AtomicBool::new(header.is_unverified),
        };
        if is_outdated {
            this.discard(&mut this.lock())?;
        }
        Ok(this)
    }

    /// The bytes of the database after its last checksum. Reading them computes theirs.
    pub(super) fn uncovered(&self) -> io::Result<Range<u64>> {
        Ok(self.table.pages()? * self.page_bytes as u64..self.database.metadata()?.len())
    }

    /// The offsets of those among the first `pages` that no checkpoint writes during the caller's read transaction.
    pub(super) fn settled(&self, pages: u32) -> io::Result<impl Iterator<Item = u64>> {
        let mut state = self.lock();
        self.follow(&mut state)?;
        let in_wal: HashSet<u32> = state.frames.pages().iter().map(|page| page.number).collect();
        Ok((1..=pages)
            .filter(move |number| !in_wal.contains(number))
            .map(|number| u64::from(number - 1) * self.page_bytes as u64))
    }

    pub(super) const fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// The first mismatch.
    pub(super) fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    pub(super) fn take_loss(&self) -> bool {
        self.has_unreported_loss.swap(false, Ordering::Relaxed)
    }

    /// After a failure, the next start compares the rows again.
    pub(super) fn note_verified(&self) {
        let mut state = self.lock();
        if !state.is_closed && !self.has_unreported_loss.load(Ordering::Relaxed) {
            state.header.is_unverified = false;
            let _ = state.header.write(&self.table);
        }
    }

    pub(super) fn has_sync_failed(&self) -> bool {
        self.has_sync_failed.load(Ordering::Relaxed)
    }

    pub(super) fn note_failed_sync(&self) {
        self.has_sync_failed.store(true, Ordering::Relaxed);
    }

    /// Makes all commits durable.
    pub(super) fn sync_wal(&self) -> io::Result<()> {
        let wal = Arc::clone(&self.lock().frames.file);
        self.sync(|| wal.sync_data())
    }

    /// Always fails after a failed sync, which prevents checkpoints and resets: the WAL may have the only good copy.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.has_sync_failed() {
            return Err(io::Error::other("an earlier sync has failed; check the disk, and restart"));
        }
        sync().inspect_err(|_| self.note_failed_sync())
    }

    /// Whether a page that was read from the database is intact. SQLite does not overwrite a page that a transaction
    /// may read, so `content` is still current.
    pub(super) fn verify_page(&self, offset: u64, content: &[u8]) -> io::Result<bool> {
        let page = Page::new((offset / self.page_bytes as u64 + 1) as u32, content);
        if self.table.get(page.number) == Some(page) {
            return Ok(true);
        }
        let mut state = self.lock();
        if self.accept(&state, page) {
            return Ok(true);
        }
        self.follow(&mut state)?;
        Ok(self.accept(&state, page) || self.reject(&mut state, page, "the database"))
    }

    /// The same for the WAL, whose own checksums SQLite verifies only after a crash.
    pub(super) fn verify_frame(&self, offset: u64, content: &[u8]) -> io::Result<bool> {
        let mismatch = |known: Page| Some(Page::new(known.number, content)).filter(|page| *page != known);
        let (salt, known) = {
            let frames = &self.lock().frames;
            (frames.salt, frames.at(offset))
        };
        // A frame in a WAL that was empty is another program's.
        if salt != 0 && known.and_then(mismatch).is_none() {
            return Ok(true);
        }
        let mut state = self.lock();
        self.follow(&mut state)?;
        let damaged = state.frames.at(offset).and_then(mismatch);
        Ok(damaged.is_none_or(|page| self.reject(&mut state, page, "the -wal file")))
    }

    /// A page without a checksum gets one.
    fn accept(&self, state: &State, page: Page) -> bool {
        if state.frames.contains(page) {
            return true;
        }
        if let Some(stored) = self.table.get(page.number) {
            return stored == page;
        }
        let is_intact = page != state.header.damaged && !state.rejected.contains(page);
        if is_intact && !state.is_closed {
            // Reads must work on a full disk. The next one tries again.
            let _ = self.table.set(&[page]);
        }
        is_intact
    }

    /// Records the damage, and returns `false`.
    fn reject(&self, state: &mut State, page: Page, file: &str) -> bool {
        if !state.is_closed {
            // The read fails in any case.
            let _ = state.rejected.add(page);
        }
        self.damage.get_or_init(|| {
            let path = self.database.display();
            let remedy = remedy(&self.database);
            let why = format!("page {} in {file} does not match its checksum; {remedy}", page.number);
            tracing::error!(%path, %why, "the SQLite file is damaged");
            if !state.is_closed {
                state.header.damaged = page;
                let _ = state.header.write(&self.table);
            }
            why
        });
        false
    }

    /// Reads the new frames while they are still in the kernel's cache.
    pub(super) fn after_commit(&self, commit: Commit) -> io::Result<()> {
        let mut state = self.lock();
        state.last = commit;
        self.follow(&mut state)
    }

    /// Removes what follows the last commit in the WAL. A replayed command could rewrite a torn frame exactly, and the old
    /// frames after it would then look committed. The caller holds SQLite's write lock.
    pub(super) fn trim_wal(&self) -> io::Result<()> {
        let mut state = self.lock();
        self.follow(&mut state)?;
        state.frames.file.set_len(state.frames.end())?;
        // The new modification time is not the work of another program.
        state.frames.catch_up()
    }

    /// Call it when the `-shm` file cannot grow beyond `regions`. SQLite then fails a commit that it has already written
    /// to the WAL, where it would pass for a successful one. The caller holds SQLite's write lock.
    pub(super) fn drop_unindexed(&self, regions: usize) -> io::Result<()> {
        let frames = &mut self.lock().frames;
        frames.file.set_len(frames.end_of_index(regions))?;
        frames.start_over()
    }

    /// Records the last commit, so that a start can refuse a WAL that ends before it.
    pub(super) fn before_checkpoint(&self) -> io::Result<()> {
        let last = self.lock().last;
        self.sync_wal()?;
        let mut state = self.lock();
        state.header.copied = state.header.copied.max(last);
        state.header.checkpoint = state.header.checkpoint.max(Checkpoint::Started);
        state.header.write(&self.table)
    }

    /// Records that a checkpoint is about to write pages, and which.
    pub(super) fn start_writing(&self) -> io::Result<()> {
        self.set_checkpoint(Checkpoint::Writing)?;
        let mut state = self.lock();
        self.follow(&mut state)?;
        let salt = state.frames.salt;
        let mut pages = state.frames.pages().to_vec();
        pages.retain(|page| page.number <= state.frames.database_pages);
        drop(state);
        // A start must not expect a commit that a power failure has undone.
        self.sync_wal()?;
        self.pending.set(salt, &pages)
    }

    pub(super) fn finish_writing(&self) -> io::Result<()> {
        self.set_checkpoint(Checkpoint::Started)
    }

    fn set_checkpoint(&self, checkpoint: Checkpoint) -> io::Result<()> {
        let mut state = self.lock();
        state.header.checkpoint = checkpoint;
        state.header.write(&self.table)
    }

    /// Runs `reset`, with which SQLite overwrites the header of the WAL or empties it. All frames have been copied.
    pub(super) fn reset_wal<T>(&self, reset: impl FnOnce() -> T) -> io::Result<T> {
        let mut state = self.lock();
        self.store_frames(&mut state)?;
        let result = reset();
        state.frames.start_over()?;
        state.header = Header {
            salt: state.frames.salt,
            copied: state.last,
            checkpoint: Checkpoint::None,
            ..state.header
        };
        self.store_header(state.header).map(|()| result)
    }

    /// Call it after the write connection has been closed.
    pub(super) fn close(&self) -> io::Result<()> {
        let mut state = self.lock();
        let followed = self.follow(&mut state);
        state.is_closed = true;
        followed?;
        // SQLite deletes the WAL only when all of it has been copied.
        if files::with_suffix(&self.database, "-wal").try_exists()? {
            return Ok(());
        }
        self.store_frames(&mut state)?;
        self.store_header(Header {
            salt: 0,
            copied: state.last,
            checkpoint: Checkpoint::None,
            ..state.header
        })
    }

    fn follow(&self, state: &mut State) -> io::Result<()> {
        if state.is_closed {
            return Ok(());
        }
        let known = (state.header.salt, state.frames.emptied);
        state.frames.catch_up()?;
        state.is_outdated |= (state.frames.salt, state.frames.emptied) != known;
        if state.is_outdated { self.discard(state) } else { Ok(()) }
    }

    fn store_frames(&self, state: &mut State) -> io::Result<()> {
        self.follow(state)?;
        if state.frames.count() == 0 {
            return Ok(());
        }
        self.table.set(state.frames.pages())?;
        self.table.truncate(state.frames.database_pages)?;
        self.sync(|| self.table.sync())
    }

    fn discard(&self, state: &mut State) -> io::Result<()> {
        if self.table.pages()? > 0 {
            let path = self.database.display();
            tracing::warn!(%path, "the SQLite files were changed from outside: computing their checksums again");
            self.table.truncate(0)?;
            self.sync(|| self.table.sync())?;
        }
        if state.last.applied > 0 {
            state.header.is_unverified = true;
            self.has_unreported_loss.store(true, Ordering::Relaxed);
        }
        state.header.salt = state.frames.salt;
        self.store_header(state.header)?;
        state.is_outdated = false;
        Ok(())
    }

    fn store_header(&self, header: Header) -> io::Result<()> {
        header.write(&self.table).and_then(|()| self.sync(|| self.table.sync()))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn remedy(database: &Path) -> String {
    format!(
        "unless a peer repairs it, put the file back or rebuild this node. If you made the change through SQLite, delete {} and restart",
        files::checksums(database).display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_checkpoint_starts_after_a_failed_sync() {
        let directory = tempfile::tempdir().unwrap();
        let frames = Frames::read(Arc::new(tempfile::tempfile().unwrap()), 512).unwrap();
        let checksums =
            Checksums::open(&directory.path().join("db"), frames, Commit::default(), |_, _| false).unwrap();
        checksums.before_checkpoint().unwrap();
        assert!(!checksums.has_sync_failed());
        checksums.sync(|| Err(io::Error::other("injected"))).unwrap_err();
        assert!(checksums.before_checkpoint().unwrap_err().to_string().contains("an earlier sync"));
        assert!(checksums.has_sync_failed());
    }
}
