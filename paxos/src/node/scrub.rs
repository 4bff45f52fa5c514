//! The scrub, which slowly and repeatedly reads all of the node's logs. It finds damage while peers can still
//! repair it, rather than when an entry is needed.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, sleep_until};

use super::{Environment, event::Event, load::Range, shared::Shared, storage::Job};
use crate::{metrics::NodeMetrics, types::Slot};

/// The bytes of entries per read. The store handles one job at a time, so this bounds how long a write is
/// delayed.
const CHUNK_BYTES: usize = 64 << 10;

/// The minimum cost charged for a read, so that many small logs are rate-limited too.
const MIN_COST_BYTES: usize = 4 << 10;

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
    let last = Slot(group.metrics.log_last_index.get());
    let mut next = first();
    while next <= last {
        let range = Range { group: group.id, first: next, last, max_bytes: CHUNK_BYTES };
        let Some(read) = environment.storage.read(Job::Scrub, range).await else { return };
        let upto = read.last();
        let bytes: usize = read.entries.iter().map(|(_, accepted)| accepted.entry.size()).sum();
        metrics.scrubbed_bytes.add(bytes as u64);
        if !read.damaged.is_empty() {
            metrics.scrub_damaged_slots.add(read.damaged.len() as u64);
            group.notify(Event::Damaged(read));
        }
        match upto {
            Some(upto) => next = upto.next().max(first()),
            // The log was trimmed in the meantime, so continue at its new start.
            None if next < first() => next = first(),
            None => return,
        }
        let per_second = environment.config.scrub_bytes_per_second as f64;
        sleep(Duration::from_secs_f64(bytes.max(MIN_COST_BYTES) as f64 / per_second)).await;
    }
}
