//! Uploads a group's base snapshots, and deletes the objects that have expired.
//!
//! Every 40 s, it checks that the store still has what the newest point needs. With more than 1,000 segments since
//! the last base, it checks the base and the first segment that often, and lists the rest once in 40 s per 1,000.

use std::{
    convert::Infallible,
    io::{self, BufWriter, Write},
    mem,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use paxos::{Slot, internal::GroupExt as _};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{digests::FrozenDigest, disputes, progress::Progress, source::Source, timeline::Point};
use crate::archive::{
    Catalog, Error, History, Object, disputes::Mark, history::BaseHeader, object::Kind, segment::Skips,
};

/// A new base is due when the log after the newest one is this many times its size, which limits the duration of a
/// restore.
const LOG_PER_BASE: u64 = 4;
const MIN_LOG_BYTES: u64 = 1 << 30;
/// How often the leader checks that the store still has what the newest point needs.
const CHECK_INTERVAL: Duration = Duration::from_secs(40);
/// The segments that one request lists. The more requests a listing takes, the more checks make do with a probe.
const SEGMENTS_PER_CHECK: usize = 1_000;
/// How often the retention is applied without a new base.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

pub(super) async fn run(source: &Source, history: &History) -> Infallible {
    let (listed, listings) =
        watch::channel(Catalog::new(source.group.id(), Vec::new(), Vec::new(), Vec::new()));
    let upload = async {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            if let Err(error) = check(source, history, &listed).await {
                if source.progress.borrow().base_error.is_none() {
                    delay = MIN_RETRY_DELAY;
                }
                source.fail(|progress| &mut progress.base_error, &error);
                sleep(delay).await;
                delay = MAX_RETRY_DELAY.min(delay * 2);
            }
        }
    };
    // Verifying a large base must not delay a new one.
    tokio::join!(upload, expire(source, history, listings)).0
}

/// Compares the store with this node's progress. Then uploads a base if one is due, or waits until one may be.
async fn check(source: &Source, history: &History, listed: &watch::Sender<Catalog>) -> Result<()> {
    let config = &source.shared.config;
    let mut progress = source.progress.subscribe();
    // A base is written only where the log has been accepted, with this key and these entries.
    let before = progress.wait_for(|it| it.uploaded.is_some() && it.log_error.is_none()).await?.clone();
    source.call(history, |history| history.create()).await?;
    disputes::download(source, history).await?;
    let mut changes = source.trust.subscribe();
    let trust = changes.borrow_and_update().clone();
    // A leader whose own state is suspect has nothing better to upload.
    let is_suspect = trust.disputes.open(source.group.node()).is_some();
    let mut bases = source.list(history, Kind::Base, Slot::ZERO).await?;
    let newest_listed = bases.last().copied();
    bases.retain(|base| is_suspect || !trust.disputes.is_suspect(Mark::of(base)));
    let is_newest_suspect = bases.last().copied() != newest_listed;
    let skips = Skips(source.group.skipped());
    let mut bases = source.call(history, move |history| history.without_overruled(&bases, &skips)).await?;
    while !are_readable(source, history, bases.last().copied()).await? {
        bases.pop();
    }
    source.note(|trust| trust.on_bases(&bases));
    let newest = bases.last().copied();
    let mut segments =
        source.list(history, Kind::Segment, newest.map_or(Slot::MAX, |base| base.last.next())).await?;
    if !are_readable(source, history, segments.first().copied()).await? {
        segments.clear();
    }
    // Lifecycle rules and bulk deletions reach these first.
    let oldest = [newest, segments.first().copied()];
    let checks = segments.len().div_ceil(SEGMENTS_PER_CHECK);
    let listed_bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
    let mut catalog = Catalog::new(source.group.id(), bases, segments, Vec::new());
    let end = catalog.ranges().pop().map(|range| Point { slot: range.last, time: range.to });
    source.progress.send_modify(|progress| progress.confirm(end, before.uploaded.unwrap_or_default().slot));
    if !is_newest_suspect && before.restorable.is_some_and(|had| had.slot > end.unwrap_or_default().slot) {
        let error =
            anyhow!("objects that a restore needs are gone or unreadable; uploading a new base snapshot");
        source.fail(|progress| &mut progress.base_error, &error);
    }
    catalog.segments = Vec::new();
    let members = source.group.membership().borrow().clone();
    catalog.bases.retain(|base| trust.is_confirmed(base, &members));
    listed.send_if_modified(|known| mem::replace(known, catalog).bases != known.bases);

    let is_due = |now: &Progress| {
        let Some((base, end)) = newest.zip(now.restorable).filter(|_| now.has_base()) else { return true };
        if is_suspect {
            return false;
        }
        let is_unvouched = base.last < trust.checks.renew_from && trust.checks.renew_from <= end.slot;
        if is_unvouched || !trust.disputes.are_settled_by(&base) {
            return true;
        }
        let log_bytes = listed_bytes + now.log_bytes - before.log_bytes;
        // An uploader's clock may have been far ahead.
        let is_old = Duration::from_millis(end.time.abs_diff(base.time)) >= config.base_interval;
        // No one program can replay the commands of two versions of SQLite.
        let is_old = is_old || base.last < source.group.interpreter_since();
        end.slot > base.last && (is_old || log_bytes >= MIN_LOG_BYTES.max(LOG_PER_BASE * base.bytes))
    };
    if is_due(&progress.borrow()) {
        return upload(source, history).await.context("cannot upload a base snapshot");
    }
    source.progress.send_modify(|progress| progress.base_error = None);
    for check in 1.. {
        let has_changed = async {
            tokio::select! {
                biased;
                _ = progress.wait_for(is_due) => {}
                _ = changes.changed() => {}
            }
        };
        let is_time = timeout(CHECK_INTERVAL, has_changed).await.is_ok() || check >= checks;
        if is_time || !are_readable(source, history, oldest.into_iter().flatten()).await? {
            break;
        }
    }
    Ok(())
}

async fn are_readable(
    source: &Source,
    history: &History,
    objects: impl IntoIterator<Item = Object>,
) -> Result<bool> {
    for object in objects {
        if !source.call(history, move |history| history.is_readable(&object)).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn upload(source: &Source, history: &History) -> Result<()> {
    let permit = Arc::clone(&source.shared.bases).acquire_owned().await?;
    let disputes = source.trust.borrow().disputes.clone();
    source.group.wait_applied(disputes.end().max(Slot(1))).await?;
    let frozen = source.group.inspect_any(|machine| {
        ensure!(machine.applied() == machine.reaches(), "the state machine is still recovering");
        Ok((machine.applied(), machine.snapshot()?, FrozenDigest::of(machine)))
    });
    let (slot, snapshot, digest) = frozen.await??;
    source.note(|trust| trust.lacks_digest = digest.is_none());
    let mut base = source.object(Kind::Base, slot, source.point(slot));
    // In an idle group, only the time shows that this state is from after the dispute.
    if let Some(cleared) = disputes.last_cleared(base.node).filter(|cleared| cleared.slot == slot) {
        base.time = base.time.max(cleared.time.saturating_add(1));
    }
    let cancel = CancellationToken::new();
    let skips = Some(Skips(source.group.skipped()));
    let _guard = cancel.clone().drop_guard();
    let write = move |history: History| {
        let _permit = permit;
        let header = BaseHeader {
            manifest: history.manifest.clone(),
            digest: digest.and_then(|it| it.compute(&cancel)),
            skips,
        };
        history.write(&base, &header, |to| {
            let mut to = BufWriter::with_capacity(64 << 10, Cancellable(to, cancel));
            snapshot.write_to(&mut to).and_then(|()| to.flush())
        })
    };
    let bytes = source.call(history, write).await?;
    source.shared.counters.bytes.add(bytes);
    source.shared.counters.bases.increment();
    tracing::info!(group = %base.group, %slot, bytes, "archived a base snapshot");
    // Otherwise the next check would upload another one at once, and so on.
    ensure!(!source.list(history, Kind::Base, slot).await?.is_empty(), "the store does not list it");
    Ok(())
}

struct Cancellable<W>(W, CancellationToken);

impl<W: Write> Write for Cancellable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.is_cancelled() {
            Err(io::Error::other("this node no longer leads"))
        } else {
            self.0.write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Applies the retention whenever the confirmed bases have changed.
async fn expire(source: &Source, history: &History, mut listings: watch::Receiver<Catalog>) {
    let retention = u64::try_from(source.shared.config.retention.as_millis()).unwrap_or(u64::MAX);
    let mut oldest = None;
    while retention > 0 && !matches!(timeout(EXPIRY_INTERVAL, listings.changed()).await, Ok(Err(_))) {
        let bases = listings.borrow().clone();
        let now = source.shared.confirmed_now();
        let delete = move |history: History| {
            let needed = oldest_needed(&history, &bases, now, retention)?;
            if let Some(base) = needed.filter(|_| needed != oldest) {
                delete_before(&history, &base)?;
            }
            anyhow::Ok(needed)
        };
        match source.call(history, delete).await {
            Ok(needed) => {
                oldest = needed;
                source.progress.send_modify(|progress| progress.retention_error = None);
            }
            // Another uploader has already deleted more.
            Err(error) if matches!(error.downcast_ref(), Some(Error::Missing(_))) => {}
            Err(error) => source.fail(|progress| &mut progress.retention_error, &error),
        }
    }
}

/// The newest base that is older than `retention`. The store's clock has to agree, so that one wrong clock deletes
/// nothing.
fn oldest_needed(history: &History, catalog: &Catalog, now: u64, retention: u64) -> Result<Option<Object>> {
    let modified = |base| history.store.modified(&history.name(base));
    let Some(newest) = catalog.bases.last() else { return Ok(None) };
    for base in catalog.bases_until(now.saturating_sub(retention)).iter().rev() {
        if modified(newest)?.saturating_sub(modified(base)?) >= retention {
            return Ok(Some(*base));
        }
    }
    Ok(None)
}

/// Safe with any number of uploaders: whoever deletes `base` has verified a later one.
fn delete_before(history: &History, base: &Object) -> Result<()> {
    let expired = history.catalog(base.group)?.superseded_by(base);
    if expired.is_empty() {
        return Ok(());
    }
    // If this base is damaged, the older objects are the only way to the slots after it.
    history.base(base)?.finish()?;
    history.store.delete(&expired.iter().map(|object| history.name(object)).collect::<Vec<_>>())?;
    tracing::info!(group = %base.group, objects = expired.len(), before = %base.last, "deleted expired archive objects");
    Ok(())
}
