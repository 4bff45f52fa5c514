//! Reads of the whole database on background threads: the periodic scrub, and fingerprints.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use sqlx::SqliteConnection;

use super::{
    error::checksum_mismatch,
    ffi::{self, lock},
    findings::Progress,
    fingerprint,
    integrity::{self, Depth},
    readers::{Readers, View},
};

/// The first scrub starts within this time, so that a node that is restarted often is scrubbed too.
const MAX_FIRST_DELAY: Duration = Duration::from_hours(1);

/// A thread that is stopped and joined on drop.
pub(super) struct Scan {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Scan {
    fn spawn(scan: impl FnOnce(&AtomicBool) + Send + 'static) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stop);
        let thread = thread::Builder::new().name("paxos-sql-scan".into()).spawn(move || scan(&flag))?;
        Ok(Self { stop, thread: Some(thread) })
    }

    /// Verifies the database at every `Options::scrub_interval`.
    pub(super) fn scrub(readers: &Arc<Readers>) -> io::Result<Option<Self>> {
        let Some(interval) = readers.options.scrub_interval else { return Ok(None) };
        let readers = Arc::clone(readers);
        let scrub = move |stop: &AtomicBool| {
            // Random, so that the replicas do not all scrub at once.
            let mut delay = interval.min(MAX_FIRST_DELAY).mul_f64(fastrand::f64());
            while sleep(delay, stop) {
                if let Err(error) = verify(&readers, stop)
                    && !integrity::is_damage(&error)
                    && !stop.load(Ordering::Relaxed)
                {
                    tracing::warn!(path = %readers.path.display(), %error, "the SQLite scrub did not finish");
                }
                delay = interval;
            }
        };
        Self::spawn(scrub).map(Some)
    }

    /// Computes the fingerprint of what has been committed so far.
    pub(super) fn fingerprint(readers: &Arc<Readers>) -> sqlx::Result<Self> {
        let view = readers.view()?;
        let shared = Arc::clone(readers);
        // Held until the progress is set, which must precede the thread's result.
        let mut progress = lock(&readers.findings.fingerprint);
        let scan = Self::spawn(move |stop| {
            let result = view.scan(stop, fingerprint::compute);
            let path = shared.path.display();
            match &result {
                Ok(fingerprint) => tracing::info!(%path, %fingerprint, "SQLite fingerprint"),
                Err(error) => tracing::warn!(%path, %error, "cannot compute the SQLite fingerprint"),
            }
            *lock(&shared.findings.fingerprint) = Progress::Done(result.map_err(|error| error.to_string()));
        })?;
        *progress = Progress::Running;
        Ok(scan)
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

/// Returns `false` as soon as `stop` is set.
fn sleep(duration: Duration, stop: &AtomicBool) -> bool {
    let began = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let Some(left) = duration.checked_sub(began.elapsed()) else { return true };
        thread::park_timeout(left);
    }
    false
}

/// Checks the whole file, and records the verdict.
pub(super) fn verify(readers: &Arc<Readers>, stop: &AtomicBool) -> sqlx::Result<()> {
    let scan = |view: View| {
        view.scan(stop, async |db| {
            integrity::verify(db, Depth::Indexes).await?;
            read_pages(db, readers, stop).await
        })
    };
    let result = readers
        .view()
        .and_then(scan)
        .and_then(|()| readers.mismatch().map_or(Ok(()), |_| Err(checksum_mismatch().into())));
    match &result {
        Ok(()) => *lock(&readers.findings.damage) = None,
        Err(error) => readers.note_damage(error),
    }
    result
}

/// SQLite's check skips free pages, but a snapshot reads them. The checksums record any mismatch.
async fn read_pages(
    connection: &mut SqliteConnection,
    readers: &Readers,
    stop: &AtomicBool,
) -> sqlx::Result<()> {
    let counts = sqlx::query_as("SELECT * FROM pragma_page_count, pragma_freelist_count").persistent(false);
    let (pages, free): (u32, u32) = counts.fetch_one(&mut *connection).await?;
    let Some(checksums) = lock(&readers.checksums).clone().filter(|_| free > 0) else { return Ok(()) };
    let mut locked = connection.lock_handle().await?;
    let mut page = vec![0; checksums.page_bytes()];
    for offset in checksums.settled(pages)?.take_while(|_| !stop.load(Ordering::Relaxed)) {
        ffi::read_page(&mut locked, offset, &mut page);
    }
    Ok(())
}
