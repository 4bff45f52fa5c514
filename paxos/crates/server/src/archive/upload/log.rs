//! Uploads a group's entries in order, one segment at a time.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use paxos::{
    Slot,
    internal::{GroupExt as _, subscription},
    node::{AppliedEntry, SubscribeError, Subscription},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    source::Source,
    timeline::{Point, Stamp},
};
use crate::archive::{
    History, Object,
    object::Kind,
    segment::{Builder, Header, Skips},
};

/// The size of a full segment before compression, shared by the groups.
const SEGMENT_BYTES: usize = 8 << 20;
const MIN_SEGMENT_BYTES: usize = 1 << 20;
/// Entries are fetched in batches, but while they are still in the replica's cache.
const FETCH_INTERVAL: Duration = Duration::from_millis(40);
const DIGEST_TIMEOUT: Duration = Duration::from_millis(500);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How far before the applied slot the end of the archive is expected.
const NEAR_SLOTS: u64 = 256;

const DIVERGED: &str = "the archive has entries that this cluster has not chosen, so its disks were copied or rolled \
    back; use another --archive URL";

/// Runs until `stop` is cancelled and the applied entries have been uploaded.
pub(super) async fn run(source: &Source, history: &History, stop: &CancellationToken) {
    let mut delay = MIN_RETRY_DELAY;
    while let Err(error) = upload(source, history, stop).await {
        if source.progress.borrow().log_error.is_none() {
            delay = MIN_RETRY_DELAY;
        }
        source.fail(|progress| &mut progress.log_error, &error);
        if stop.is_cancelled() {
            return;
        }
        stop.run_until_cancelled(sleep(delay)).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

async fn upload(source: &Source, history: &History, stop: &CancellationToken) -> Result<()> {
    let mut cursor = find_start(source, history).await?;
    source.progress.send_modify(|progress| {
        progress.continue_after(cursor.done);
        // Otherwise only an upload shows that the store works again.
        progress.log_error.take_if(|_| cursor.fetched.is_empty());
    });
    let (sender, mut segments) = mpsc::channel(1);
    let collect = async move {
        // The permit limits the segments in memory to this one and the one that is being uploaded.
        while let Ok(permit) = sender.reserve().await {
            stop.run_until_cancelled(source.wait_applied(cursor.done.slot.next())).await;
            if source.applied().await? <= cursor.done.slot {
                break;
            }
            permit.send(cursor.collect(source, stop).await?);
            // A deposed leader keeps applying entries, which its successor uploads.
            if cursor.end.is_some_and(|end| cursor.done.slot >= end) {
                break;
            }
        }
        Ok(())
    };
    let send = async {
        while let Some(segment) = segments.recv().await {
            let object = segment.0;
            let bytes = write(source, history, segment).await?;
            source.progress.send_modify(|progress| progress.add_segment(end_of(&object), bytes));
        }
        anyhow::Ok(())
    };
    // What has been collected is uploaded even if the next entry cannot be read.
    tokio::try_join!(async { Ok(collect.await) }, send)?.0
}

/// Returns the stored size.
async fn write(
    source: &Source,
    history: &History,
    (object, header, content): (Object, Header, Builder),
) -> Result<u64> {
    let write = move |history: History| history.write(&object, &header, |to| to.write_all(&content.bytes));
    let bytes = source.call(history, write).await?;
    source.shared.counters.bytes.add(bytes);
    source.shared.counters.segments.increment();
    Ok(bytes)
}

/// Uploads the entries after `done` up to `last`, which the leader lacked, unless this node lacks them too.
pub(super) async fn fill(source: &Source, history: &History, done: Slot, last: Slot) -> Result<()> {
    let group = &source.group;
    source.wait_applied(last).await;
    let tail = source.list(history, Kind::Segment, done).await?.into_iter().find(|it| it.last == done);
    let (done, subscription) = if let Some(tail) = tail {
        continue_after(source, history, tail).await?
    } else {
        let Some(base) = source.list(history, Kind::Base, done).await?.pop() else { return Ok(()) };
        check_key(source, history, base).await?;
        (source.point(done), group.subscribe(done.next()))
    };
    let Some(mut cursor) = Cursor::open(source, done, subscription).await? else { return Ok(()) };
    while cursor.done.slot < last {
        write(source, history, cursor.collect(source, &CancellationToken::new()).await?).await?;
    }
    tracing::info!(group = %group.id(), first = %done.slot.next(), %last, "filled a gap in the archive");
    Ok(())
}

/// Subscribes to the entries after `tail`, or to its own if it is lost.
async fn continue_after(source: &Source, history: &History, tail: Object) -> Result<(Point, Subscription)> {
    let group = &source.group;
    ensure_applied(source, tail.last).await?;
    Ok(match source.call(history, move |it| anyhow::Ok(it.segment(&tail))).await? {
        Err(error) if error.is_loss() => {
            tracing::warn!(group = %group.id(), "{error}; archiving its entries again");
            (source.point(tail.first.previous()), group.subscribe(tail.first))
        }
        segment => {
            let header = segment?.header;
            source.inherit(&header, &tail);
            (end_of(&tail), subscription::resume(group, header.position).await?.context(DIVERGED)?)
        }
    })
}

/// Fails if this node has the wrong key for `base`.
async fn check_key(source: &Source, history: &History, base: Object) -> Result<()> {
    let check = move |it: History| it.base(&base).err().filter(|error| !error.is_loss()).map_or(Ok(()), Err);
    source.call(history, check).await
}

const fn end_of(object: &Object) -> Point {
    Point { slot: object.last, time: object.time }
}

/// Finds the end of the archived log, and records a gap if this node cannot continue it.
async fn find_start(source: &Source, history: &History) -> Result<Cursor> {
    let group = &source.group;
    source.call(history, |history| history.create()).await?;
    let mut end = None;
    if let Some(tail) = last_segment(source, history).await? {
        let (done, subscription) = continue_after(source, history, tail).await?;
        if let Some(cursor) = Cursor::open(source, done, subscription).await? {
            return Ok(cursor);
        }
        end = Some(done.slot);
    }
    let base = source.list(history, Kind::Base, end.unwrap_or_default()).await?.pop();
    if let Some(base) = base {
        ensure_applied(source, base.last).await?;
        check_key(source, history, base).await?;
    }
    let base = base.map(|base| base.last);
    let applied = source.applied().await?;
    // A new archive starts a little early, since the previous leader may be completing the first base.
    let early = end.or(base).is_none().then(|| Slot(applied.0.saturating_sub(NEAR_SLOTS)));
    for slot in base.or(early).into_iter().chain([applied]) {
        if let Some(cursor) = Cursor::open(source, source.point(slot), group.subscribe(slot.next())).await? {
            if let Some(end) = end.or(base).filter(|end| *end < slot) {
                record_gap(source, history, source.object(Kind::Gap, end.next(), cursor.done)).await?;
            }
            return Ok(cursor);
        }
    }
    anyhow::bail!("the log is trimmed faster than it can be read; raise --archive-log-bytes")
}

/// Searches backwards from the applied slot, because listing a week of segments takes minutes.
pub(super) async fn last_segment(source: &Source, history: &History) -> Result<Option<Object>> {
    let applied = source.applied().await?;
    let mut distance = NEAR_SLOTS;
    loop {
        let from = Slot(applied.0.saturating_sub(distance));
        let last = source.list(history, Kind::Segment, from).await?.pop();
        if last.is_some() || from == Slot::ZERO {
            return Ok(last);
        }
        distance = distance.saturating_mul(16);
    }
}

async fn ensure_applied(source: &Source, archived: Slot) -> Result<()> {
    ensure!(archived <= source.applied().await? || archived <= source.group.read_barrier().await?, DIVERGED);
    Ok(())
}

async fn record_gap(source: &Source, history: &History, gap: Object) -> Result<()> {
    if source.list(history, Kind::Gap, gap.last).await?.iter().any(|known| known.contains(gap.first)) {
        return Ok(());
    }
    source.call(history, move |history| history.write(&gap, &(), |_| Ok(()))).await?;
    source.shared.counters.gaps.increment();
    source.shared.last_gap.send_replace(Some((Instant::now(), gap.group, gap.first, gap.last)));
    Ok(())
}

struct Cursor {
    subscription: Subscription,
    /// The last entry that is in a segment.
    done: Point,
    /// The time of that entry.
    stamp: Stamp,
    /// The entries after `done` that the subscription has already returned.
    fetched: Vec<AppliedEntry>,
    /// The slot that was applied when the uploader was asked to stop.
    end: Option<Slot>,
}

impl Cursor {
    /// `None` if the entry after `done` has been trimmed.
    async fn open(source: &Source, done: Point, mut subscription: Subscription) -> Result<Option<Self>> {
        let fetched =
            if done.slot < source.applied().await? { subscription.next().await } else { Ok(Vec::new()) };
        match fetched {
            Err(SubscribeError::Truncated { .. }) => Ok(None),
            fetched => Ok(Some(Self {
                subscription,
                done,
                stamp: Stamp { time: done.time, is_late: true },
                fetched: fetched?,
                end: None,
            })),
        }
    }

    /// Collects entries until the first one, which must have been applied, is an interval old, or the segment is
    /// full.
    async fn collect(
        &mut self,
        source: &Source,
        stop: &CancellationToken,
    ) -> Result<(Object, Header, Builder)> {
        let first = self.done.slot.next();
        let shared = &source.shared;
        let mut content = Builder::default();
        let deadline = Instant::now() + shared.config.interval.saturating_sub(source.age(first));
        let full = MIN_SEGMENT_BYTES.max(SEGMENT_BYTES / shared.groups);
        let mut is_current = self.fetch(source, source.applied().await?, &mut content, full).await?;
        while content.bytes.len() < full && Instant::now() < deadline && !stop.is_cancelled() {
            sleep_until(deadline.min(Instant::now() + FETCH_INTERVAL)).await;
            is_current = self.fetch(source, source.applied().await?, &mut content, full).await?;
        }
        if stop.is_cancelled() && self.end.is_none() {
            self.end = Some(source.applied().await?);
        }
        let mut header = Header::default();
        if is_current
            && let Ok(Some((slot, digest))) =
                timeout(DIGEST_TIMEOUT, source.digests.take(&source.group, &shared.platform)).await
            && self.fetch(source, slot, &mut content, full + MIN_SEGMENT_BYTES).await?
        {
            header.digests.insert(slot, digest);
        }
        header.chosen = shared.chosen().await;
        header.chosen_at = shared.confirmed_now();
        header.interval = shared.config.interval.as_millis() as u64;
        header.skips = Skips(source.group.skipped());
        header.checks = Some(source.trust.borrow().to_pass_on());
        header.position = subscription::position(&self.subscription);
        Ok((source.object(Kind::Segment, first, self.done), header, content))
    }

    /// Appends entries until `content` has `max_bytes`. Returns whether it has reached `upto`.
    async fn fetch(
        &mut self,
        source: &Source,
        upto: Slot,
        content: &mut Builder,
        max_bytes: usize,
    ) -> Result<bool> {
        while self.done.slot < upto && content.bytes.len() < max_bytes {
            if self.fetched.is_empty() {
                self.fetched = self.subscription.next().await?;
            }
            let end = self.fetched.last().map_or(self.done, |entry| source.point(entry.slot));
            let timeline = source.timeline();
            for entry in self.fetched.drain(..) {
                let noted = Stamp {
                    time: timeline.time_of(entry.slot).unwrap_or(end.time),
                    is_late: timeline.is_late(entry.slot),
                };
                self.stamp = noted
                    .refined(self.stamp, entry.commands.iter().map(|command| source.shared.date_of(command)));
                content.push(&entry, self.stamp.time, self.stamp.is_late);
            }
            self.done = end;
        }
        Ok(self.done.slot >= upto)
    }
}
