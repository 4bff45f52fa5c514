//! Handles the events of a running import, and prints its progress.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use paxos_server::internal::Signals;
use tokio::{
    signal::unix::SignalKind,
    sync::mpsc,
    time::{Interval, MissedTickBehavior},
};

use super::{event::Event, failover::Observations, progress::Progress, source::Source};
use crate::{
    admin::backup::keys,
    cli::lines::{eprint_line, print_line},
};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Supervisor<'a> {
    pub(super) progress: Progress,
    /// One for each shard.
    pub(super) observations: Vec<Observations>,
    /// The source has items that the target cannot store.
    pub(super) has_skipped: bool,
    /// The cutover must compare the target with the source, even with `--no-verify`.
    pub(super) is_uncertain: bool,
    source: &'a Source,
    events: mpsc::Receiver<(usize, Event)>,
    signals: Signals,
    ticks: Interval,
    last_status: String,
    /// The warnings that have been printed.
    warnings: BTreeSet<String>,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(source: &'a Source, events: mpsc::Receiver<(usize, Event)>) -> Result<Self> {
        let mut ticks = tokio::time::interval(STATUS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            progress: Progress::new(source.shards.len()),
            observations: vec![Observations::default(); source.shards.len()],
            has_skipped: false,
            is_uncertain: false,
            source,
            events,
            signals: Signals::new()?,
            ticks,
            last_status: String::new(),
            warnings: BTreeSet::new(),
        })
    }

    /// Runs until the cutover has been requested, the writes have stopped, and the target has them all.
    pub(super) async fn wait_until_quiet(&mut self) -> Result<()> {
        while !self.progress.is_complete(Instant::now()) {
            self.step().await?;
        }
        Ok(())
    }

    /// Runs until `work` is done.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                outcome = &mut work => return outcome,
                outcome = self.step() => outcome?,
            }
        }
    }

    /// Cancel safe.
    async fn step(&mut self) -> Result<()> {
        tokio::select! {
            Some((shard, event)) = self.events.recv() => self.handle(shard, event)?,
            signal = self.signals.next() => {
                // A closed terminal neither ends the import nor starts the cutover.
                if signal != SignalKind::hangup() {
                    ensure!(!self.progress.is_cutting_over(), "it was aborted");
                    self.progress.request_cutover(Instant::now());
                    eprint_line!("cutting over once all writes are applied; a second signal aborts the import");
                }
            }
            _ = self.ticks.tick() => {
                let status = self.progress.status(Instant::now());
                if status != self.last_status {
                    eprint_line!("{status}");
                    self.last_status = status;
                }
            }
        }
        Ok(())
    }

    fn handle(&mut self, shard: usize, event: Event) -> Result<()> {
        let url = &self.source.shards[shard].url;
        match event {
            Event::Connected(id) => self.progress.set_link(shard, Some(id)),
            Event::Disconnected(cause) => {
                eprint_line!("warning: the link to {url} dropped ({cause:#}); reconnecting");
                self.progress.set_link(shard, None);
            }
            Event::Decoded(report) => {
                print_line!("the snapshot of {url} has {}", keys(report.imported));
                report.print_problems();
                self.has_skipped |= !report.is_complete();
            }
            Event::Applied(batch) => self.progress.record_applied(shard, batch),
            Event::Sampled(sample, topology) => {
                self.observations[shard].record(topology, sample.at);
                self.observations[shard].warnings().for_each(|warning| self.warn(warning));
                self.progress.record_sample(shard, sample);
            }
            Event::SentinelMessage => self.observations[shard].record_sentinel(),
            Event::Uncertain(reason) => {
                self.is_uncertain = true;
                self.warn(&format!("{reason}; the cutover will compare all keys"));
            }
            Event::Warning(warning) => self.warn(&warning),
            Event::Failed(error) if self.source.layout.is_none() => return Err(error),
            Event::Failed(error) => return Err(error.context(format!("shard {url}"))),
        }
        Ok(())
    }

    /// Prints a warning unless it has been printed before.
    fn warn(&mut self, warning: &str) {
        if self.warnings.insert(warning.to_owned()) {
            eprint_line!("warning: {warning}");
        }
    }
}
