//! The servers to follow.

use std::{collections::BTreeSet, path::Path, sync::Arc, thread, time::Duration};

use anyhow::{Result, anyhow, bail};
use kvstore_engine::ClusterVersion;
use paxos::internal::tasks::spawn_blocking;
use tokio::sync::mpsc;

use super::{
    decoder::{Decoder, Step},
    event::Events,
    link::Link,
    monitor::Monitor,
    spool,
};
use crate::cli::import::{cluster::Layout, server, url::Url};

/// How often a Redis Cluster is checked for resharding.
const LAYOUT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Source {
    pub(super) shards: Vec<Shard>,
    /// `None` for a single server.
    pub(super) layout: Option<Layout>,
    pub(super) seed: Url,
    pub(super) timeout: Duration,
}

#[derive(Clone)]
pub(super) struct Shard {
    pub(super) url: Url,
    foreign_slots: BTreeSet<u16>,
}

/// Returns as soon as a Redis Cluster is resharded, so that the operator learns of it before the cutover.
pub(super) async fn watch_layout(source: &Arc<Source>) -> anyhow::Error {
    loop {
        tokio::time::sleep(LAYOUT_INTERVAL).await;
        let source = source.clone();
        if let Ok(Ok(Some(gap))) = spawn_blocking(move || source.find_gap()).await {
            return gap;
        }
    }
}

impl Source {
    pub(super) fn discover(seed: Url, timeout: Duration) -> Result<Self> {
        let shard = |url: &Url, foreign_slots| Shard { url: url.clone(), foreign_slots };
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
        shards.iter().try_for_each(|shard| Monitor::new(&shard.url, timeout).sample().map(drop))?;
        Ok(Self { shards, layout, seed, timeout })
    }

    /// Describes the data that the target is missing because the source's hash slots have moved, if any.
    /// Fails if the source cannot be queried.
    pub(super) fn find_gap(&self) -> Result<Option<anyhow::Error>> {
        let Some(layout) = &self.layout else { return Ok(None) };
        let gaps = layout.gaps(&Layout::discover(&self.seed, self.timeout)?);
        Ok(gaps.first().map(|gap| anyhow!("the Redis Cluster has changed; missing: {gap}")))
    }
}

impl Shard {
    /// Starts the shard's threads. They exit once the channels are closed.
    pub(super) fn start(
        self,
        spool_dir: &Path,
        timeout: Duration,
        version: ClusterVersion,
        steps: mpsc::Sender<(usize, Step)>,
        events: Events,
    ) -> Result<()> {
        let Self { url, foreign_slots } = self;
        let (mut writer, spool) = spool::create(spool_dir)?;
        let decoder = Decoder { spool, foreign_slots, steps, events: events.clone(), version };
        let monitor = Monitor::new(&url, timeout);
        let monitor_events = events.clone();
        thread::spawn(move || monitor_events.finish(monitor.run(&monitor_events)));
        thread::spawn(move || {
            // Report the link's error before `writer` is dropped. Otherwise the decoder could first report
            // truncated input, which would hide the cause.
            events.finish(Link::open(&url, timeout).and_then(|mut link| {
                let framing = link.framing().clone();
                let offset = link.offset();
                let decoder_events = events.clone();
                thread::spawn(move || decoder_events.finish(decoder.run(&framing, offset)));
                link.run(&mut writer, &events)
            }));
        });
        Ok(())
    }
}
