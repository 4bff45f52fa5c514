//! The scrub, which slowly and repeatedly reads all of the node's logs. It finds damage while peers can still
//! repair it, rather than when an entry is needed.

use std::sync::Arc;

use tokio::time::{sleep, sleep_until};

use super::{environment::Environment, event::Event, load::Range, shared::Shared, storage::Job};
use crate::{
    host::{
        self,
        scrub::{self, Scan},
    },
    metrics::NodeMetrics,
    types::Slot,
};

/// Reads all logs once per [`scrub_interval`](super::Config::scrub_interval), until aborted. The first pass
/// waits a full interval, since recovery has just verified everything.
pub(super) async fn run(environment: Arc<Environment>, metrics: Arc<NodeMetrics>) {
    let interval = environment.config.scrub_interval;
    let mut due = environment.clock.after(interval);
    loop {
        sleep_until(due).await;
        due = environment.clock.after(interval);
        for group in environment.routes.all() {
            read_log(&environment, &metrics, &group).await;
        }
        metrics.scrubs.increment();
    }
}

/// Reads a group's log up to its current end, and reports damage to the group.
async fn read_log(environment: &Environment, metrics: &NodeMetrics, group: &Arc<Shared>) {
    let first = || Slot(group.metrics.log_first_index.get());
    let mut scan = Scan::new(first(), Slot(group.metrics.log_last_index.get()));
    while let Some((next, last)) = scan.range() {
        let range = Range { group: group.id, first: next, last, max_bytes: scrub::CHUNK_BYTES };
        let Some(loaded) = environment.storage.read(Job::Scrub, range).await else { return };
        scan.advance(&loaded, first());
        let pause = scrub::pause_after(&loaded, environment.config.scrub_bytes_per_second);
        metrics.scrubbed_bytes.add(loaded.bytes() as u64);
        if !loaded.damaged.is_empty() {
            metrics.scrub_damaged_slots.add(loaded.damaged.len() as u64);
            group.notify(Event::Host(host::Event::Damaged(loaded)));
        }
        sleep(pause).await;
    }
}
