//! Starts the parts of the import, prints their progress, and performs the cutover.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::{signal::unix::SignalKind, sync::mpsc, task::spawn_blocking, time::MissedTickBehavior};

use super::{
    applier::Applier,
    decoder::{Decoder, Step},
    event::{Event, Events},
    link::Link,
    monitor,
    progress::Progress,
    spool,
};
use crate::cli::{
    backup::keys,
    import::{cluster::Layout, server, url::Url},
    options::ClientOptions,
    runtime::Signals,
    terminal::{eprint_line, print_line},
};

/// Kept small, so that commands accumulate in the spool and form large batches.
const MAX_QUEUED_STEPS: usize = 2;
const MAX_QUEUED_EVENTS: usize = 256;
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a Redis Cluster is checked for resharding.
const LAYOUT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a failed import tries to resume expiry in the target.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The servers to follow.
struct Source {
    shards: Vec<Shard>,
    /// `None` for a single server.
    layout: Option<Layout>,
    seed: Url,
    timeout: Duration,
}

#[derive(Clone)]
struct Shard {
    url: Url,
    foreign_slots: BTreeSet<u16>,
    /// The offset that the link acknowledges to the source.
    applied: Arc<AtomicU64>,
}

/// Follows `url` until the operator cuts over. Succeeds only if the target then has all data of the source.
pub(in crate::cli::import) async fn run(url: Url, spool_dir: &Path, options: &ClientOptions) -> Result<()> {
    let (name, timeout, mut applier) = (url.to_string(), options.timeout, Applier::new(options));
    let cannot_start = || format!("cannot import {name}");
    let source = spawn_blocking(move || Source::discover(url, timeout)).await?;
    let source = Arc::new(source.with_context(cannot_start)?);
    applier.begin().await.with_context(cannot_start)?;
    let followed = follow(&source, spool_dir, &mut applier).await;
    if followed.is_err() {
        // If this fails too, expiry resumes when the import's lease runs out.
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, applier.end()).await;
    }
    let (progress, has_skipped) = followed.with_context(|| format!("the import of {name} is incomplete"))?;
    applier.end().await?;
    print_line!("applied {} changes after the snapshot", progress.changes());
    for (index, shard) in source.shards.iter().enumerate() {
        print_line!("reached offset {} of {}", progress.offset(index), shard.url);
    }
    ensure!(!has_skipped, "the import of {name} is complete except for the items listed as 'not imported'");
    print_line!("the import is complete: point the clients at the cluster");
    Ok(())
}

/// Returns the final progress, and whether the snapshots had items that were skipped.
async fn follow(
    source: &Arc<Source>,
    spool_dir: &Path,
    applier: &mut Applier<'_>,
) -> Result<(Progress, bool)> {
    let signals = Signals::new()?;
    let (step_sender, mut steps) = mpsc::channel(MAX_QUEUED_STEPS);
    let (sender, mut events) = mpsc::channel(MAX_QUEUED_EVENTS);
    for (index, shard) in source.shards.iter().enumerate() {
        let events = Events { shard: index, sender: sender.clone() };
        shard.clone().start(spool_dir, source.timeout, step_sender.clone(), events)?;
    }
    let outcome = tokio::select! {
        Err(error) = applier.run(&mut steps, &sender) => return Err(error),
        error = watch_layout(source) => return Err(error),
        outcome = supervise(source, &mut events, signals) => outcome?,
    };
    // While the source is idle, nothing else reveals that the target has lost or ended this import.
    applier.renew().await?;
    let source = source.clone();
    let gap = spawn_blocking(move || source.find_gap()).await?;
    gap.context("cannot check that no slot moved during the import")?.map_or(Ok(outcome), Err)
}

/// Handles events and signals until the cutover is complete.
async fn supervise(
    source: &Source,
    events: &mut mpsc::Receiver<(usize, Event)>,
    mut signals: Signals,
) -> Result<(Progress, bool)> {
    let (mut progress, mut has_skipped) = (Progress::new(source.shards.len()), false);
    let (mut ticks, mut last_status) = (tokio::time::interval(STATUS_INTERVAL), String::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    eprint_line!(
        "following {}. To cut over, stop its writers, then press Ctrl-C or send SIGTERM to process {}",
        source.seed,
        std::process::id()
    );
    while !progress.is_complete(Instant::now()) {
        tokio::select! {
            Some((index, event)) = events.recv() => {
                let Shard { url, applied, .. } = &source.shards[index];
                match event {
                    Event::Connected(id) => progress.set_link(index, Some(id)),
                    Event::Disconnected(cause) => {
                        eprint_line!("warning: the link to {url} dropped ({cause:#}); reconnecting");
                        progress.set_link(index, None);
                    }
                    Event::Decoded(report) => {
                        print_line!("the snapshot of {url} has {}", keys(report.imported));
                        report.print_problems();
                        has_skipped |= !report.is_complete();
                    }
                    Event::Applied(batch) => {
                        progress.record_applied(index, batch);
                        applied.store(progress.offset(index), Relaxed);
                    }
                    Event::Sampled(sample) => progress.record_sample(index, sample),
                    Event::Failed(error) if source.layout.is_none() => return Err(error),
                    Event::Failed(error) => return Err(error.context(format!("shard {url}"))),
                }
            }
            signal = signals.next() => {
                // A closed terminal neither ends the import nor starts the cutover.
                if signal != SignalKind::hangup() {
                    ensure!(!progress.is_cutting_over(), "it was aborted");
                    progress.request_cutover(Instant::now());
                    eprint_line!("cutting over once all writes are applied; a second signal aborts the import");
                }
            }
            _ = ticks.tick() => {
                let status = progress.status(Instant::now());
                if status != last_status {
                    eprint_line!("{status}");
                    last_status = status;
                }
            }
        }
    }
    Ok((progress, has_skipped))
}

/// Returns as soon as a Redis Cluster is resharded, so that the operator learns of it before the cutover.
async fn watch_layout(source: &Arc<Source>) -> anyhow::Error {
    loop {
        tokio::time::sleep(LAYOUT_INTERVAL).await;
        let source = source.clone();
        if let Ok(Ok(Some(gap))) = spawn_blocking(move || source.find_gap()).await {
            return gap;
        }
    }
}

impl Source {
    fn discover(seed: Url, timeout: Duration) -> Result<Self> {
        let shard =
            |url: &Url, foreign_slots| Shard { url: url.clone(), foreign_slots, applied: Arc::default() };
        let layout =
            server::is_cluster(&seed, timeout)?.then(|| Layout::discover(&seed, timeout)).transpose()?;
        let shards = match &layout {
            None => vec![shard(&seed, BTreeSet::new())],
            Some(layout) => {
                if let Some(gap) = layout.gaps(layout).first() {
                    bail!("the Redis Cluster is not stable; missing: {gap}");
                }
                layout.shards().map(|(url, foreign_slots)| shard(url, foreign_slots)).collect()
            }
        };
        shards.iter().try_for_each(|shard| monitor::check(&shard.url, timeout))?;
        Ok(Self { shards, layout, seed, timeout })
    }

    /// Describes the data that the target is missing because the source's hash slots have moved, if any.
    /// Fails if the source cannot be queried.
    fn find_gap(&self) -> Result<Option<anyhow::Error>> {
        let Some(layout) = &self.layout else { return Ok(None) };
        let gaps = layout.gaps(&Layout::discover(&self.seed, self.timeout)?);
        Ok(gaps.first().map(|gap| anyhow!("the Redis Cluster has changed; missing: {gap}")))
    }
}

impl Shard {
    /// Starts the shard's threads. They exit once the channels are closed.
    fn start(
        self,
        spool_dir: &Path,
        timeout: Duration,
        steps: mpsc::Sender<(usize, Step)>,
        events: Events,
    ) -> Result<()> {
        let Self { url, foreign_slots, applied } = self;
        let (mut writer, spool) = spool::create(spool_dir)?;
        let decoder = Decoder { spool, foreign_slots, steps, events: events.clone() };
        let (monitored, monitor_events) = (url.clone(), events.clone());
        thread::spawn(move || monitor_events.finish(monitor::run(&monitored, timeout, &monitor_events)));
        thread::spawn(move || {
            // Report the link's error before `writer` is dropped. Otherwise the decoder could first report
            // truncated input, which would hide the cause.
            events.finish(Link::open(&url, timeout).and_then(|mut link| {
                let (framing, offset, decoder_events) =
                    (link.framing().clone(), link.offset(), events.clone());
                thread::spawn(move || decoder_events.finish(decoder.run(&framing, offset)));
                link.run(&mut writer, &applied, &events)
            }));
        });
        Ok(())
    }
}
